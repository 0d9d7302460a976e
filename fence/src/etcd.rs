//! etcd: every access is a transaction that fails unless the lock, in the same cluster, is still held.
//!
//! ```no_run
//! # async fn example(guard: &leasehold_core::Guard) -> Result<(), Box<dyn std::error::Error>> {
//! let channel = tonic::transport::Channel::from_static("http://localhost:2379").connect().await?;
//! let mut stock = leasehold_fence::etcd::Locks::new().enter(guard, channel).await?;
//! let left = stock.get("stock/42").await?;
//! stock.put("stock/42", "6").await?;
//! # Ok(()) }
//! ```
//! The token is the create revision of the holder's key in the lock's queue, and that key exists as long as the lock is
//! held. Each transaction checks that the key still has this create revision. No mark is needed: the next holder is
//! granted only after the key is gone, and so sees every write that passed the check.
//!
//! If the lock's route has moved from another engine, the token is that revision plus an offset. The fence reads the offset from
//! the key `%setting` under the prefix.
//!
//! If authentication is enabled, the user must be allowed to read the lock's keys, and on a moved route also `%setting`.
//!
//! With another client, such as etcd-client, fence a transaction of any size with the values of [`Entered::contender`]:
//! `Compare::create_revision(key, CompareOp::Equal, revision)`.
//!
//! # Cost
//! Entering is one linearizable read, or three on a moved route. Each access is a transaction with one comparison instead
//! of a plain request. Each ancestor of a node in a hierarchy adds those reads and one comparison.
//!
//! # What the fence detects
//! Every end of the hold: a release, an expired lease, `unlock --force`, a deleted key, or a cluster restored from a
//! backup. It does not depend on a later holder.
//!
//! # What the fence cannot detect
//! * Locks in another cluster or on another engine. Use a fence with marks for those.
//! * Writes that are sent without the fence, and other clients' `serializable` reads.
//! * That a lock was revoked without `--force`. It stays held until its lease expires.

mod messages;

use leasehold_core::{Name, Token};
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::{self, Bytes, StdError, http::uri::PathAndQuery};
use tonic::{Request as Asked, Status};
use tonic_prost::ProstCodec;

use self::messages::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RangeResponse, Request, RequestOp,
    Response, TxnRequest, TxnResponse,
};
use crate::{Error, Sequencer, offset};

/// The engine's default key prefix.
const PREFIX: &str = "lock/";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
/// The values of etcd's `CompareResult::EQUAL` and `CompareTarget::CREATE`.
const EQUAL: i32 = 0;
const CREATE_REVISION: i32 = 1;

/// The location of the engine's locks.
#[derive(Clone, Debug)]
pub struct Locks {
    prefix: String,
}

/// A handle for reads and writes that succeed only while the lock is held.
#[derive(Debug)]
pub struct Entered<C> {
    grpc: Grpc<C>,
    who: Sequencer,
    /// The holder's keys and their create revisions: one for each ancestor of a node in a hierarchy, root first, and then the one
    /// for the lock itself.
    contenders: Vec<(Vec<u8>, i64)>,
}

/// A connection to etcd: tonic's `Channel`, or one with an interceptor that adds the user's `token` for authentication.
pub trait Connection:
    GrpcService<Body, ResponseBody: codegen::Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static>
{
}

impl<C> Connection for C where
    C: GrpcService<
            Body,
            ResponseBody: codegen::Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
        >
{
}

impl Locks {
    /// Uses the engine's default location.
    pub fn new() -> Self {
        Self::under(PREFIX)
    }

    /// Uses this key prefix, which must be the `prefix` of the engine's URL.
    pub fn under(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned() }
    }

    /// Finds the holder's entry in the lock's queue, and returns a handle for fenced reads and writes.
    ///
    /// # Errors
    /// [`Error::Gone`] if the lock is no longer held; otherwise the server's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn enter<C: Connection>(
        &self,
        who: impl Into<Sequencer>,
        connection: C,
    ) -> Result<Entered<C>, Error<Status>> {
        let who = who.into();
        let mut grpc = Grpc::new(connection);
        let mut contenders = Vec::new();
        for hold in who.path() {
            contenders.push(self.locate(&mut grpc, hold).await?.ok_or_else(|| who.gone())?);
        }
        Ok(Entered { grpc, who, contenders })
    }

    /// The key of this hold and its create revision; `None` if the hold has ended.
    async fn locate<C: Connection>(
        &self,
        grpc: &mut Grpc<C>,
        hold: &Sequencer,
    ) -> Result<Option<(Vec<u8>, i64)>, Error<Status>> {
        if let Some(found) = first(grpc, self.lookup(hold.name(), hold.token())).await? {
            return Ok(Some((found.key, revision(hold.token()))));
        }
        let setting =
            RangeRequest { key: format!("{}%setting", self.prefix).into(), ..RangeRequest::default() };
        let setting = first(grpc, setting).await.map(|found| found.map(|found| found.value));
        let Some(token) = offset::revision(hold, setting)? else { return Ok(None) };
        Ok(first(grpc, self.lookup(hold.name(), token)).await?.map(|found| (found.key, revision(token))))
    }

    /// The request for the key in this lock's queue whose create revision is `token`.
    fn lookup(&self, name: &Name, token: Token) -> RangeRequest {
        let line = self.line(name);
        RangeRequest {
            // The character `0` follows `/` in ASCII, so this range covers exactly the keys with the prefix `line`.
            range_end: [&line[..line.len() - 1], b"0"].concat(),
            key: line,
            keys_only: true,
            min_create_revision: revision(token),
            max_create_revision: revision(token),
        }
    }

    /// The prefix of a lock's keys, escaped as the engine does, so that no lock's prefix contains another's.
    fn line(&self, name: &Name) -> Vec<u8> {
        let name = name.as_str().replace('%', "%25").replace('/', "%2F");
        format!("{}{name}/", self.prefix).into_bytes()
    }
}

impl Default for Locks {
    fn default() -> Self {
        Self::new()
    }
}

impl<C> Entered<C> {
    /// The holder's key and its create revision, for the comparison in your own transaction. If the lock's route has moved from
    /// another engine, that revision differs from the token.
    pub fn contender(&self) -> (&[u8], i64) {
        let (key, revision) = &self.contenders[self.who.ancestors().len()];
        (key, *revision)
    }

    /// Like [`contender`](Self::contender), for the ancestors of a node in a hierarchy, root first. Your own
    /// transaction must compare these too.
    pub fn ancestors(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.contenders[..self.who.ancestors().len()].iter().map(|(key, revision)| (&key[..], *revision))
    }
}

impl<C: Connection> Entered<C> {
    /// Returns the key's value, or `None` if the key does not exist.
    ///
    /// # Errors
    /// [`Error::Gone`] if the lock is no longer held; otherwise the server's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn get(&mut self, key: impl Into<Vec<u8>>) -> Result<Option<Vec<u8>>, Error<Status>> {
        let get = RangeRequest { key: key.into(), ..RangeRequest::default() };
        match self.transact(Request::Range(get)).await? {
            Response::Range(found) => Ok(found.kvs.into_iter().next().map(|kv| kv.value)),
            _ => Err(Error::Storage(odd())),
        }
    }

    /// Writes the key.
    ///
    /// # Errors
    /// [`Error::Gone`] if the lock is no longer held; otherwise the error of the server or the connection, after which
    /// the outcome may be unknown.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not take effect.
    pub async fn put(
        &mut self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> Result<(), Error<Status>> {
        let put = PutRequest { key: key.into(), value: value.into() };
        self.transact(Request::Put(put)).await.map(drop)
    }

    /// Deletes the key. Returns whether it existed.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    /// If the future is dropped, the key may or may not be deleted.
    pub async fn delete(&mut self, key: impl Into<Vec<u8>>) -> Result<bool, Error<Status>> {
        match self.transact(Request::Delete(DeleteRangeRequest { key: key.into() })).await? {
            Response::Delete(done) => Ok(done.deleted > 0),
            _ => Err(Error::Storage(odd())),
        }
    }

    /// Runs the request if the lock is still held.
    async fn transact(&mut self, request: Request) -> Result<Response, Error<Status>> {
        let still_held = |(key, create_revision): (&[u8], i64)| Compare {
            result: EQUAL,
            target: CREATE_REVISION,
            key: key.to_vec(),
            create_revision,
        };
        let compare = self.ancestors().chain([self.contender()]).map(still_held).collect();
        let txn = TxnRequest { compare, success: vec![RequestOp { request: Some(request) }] };
        let mut answer: TxnResponse = ask(&mut self.grpc, TXN, txn).await.map_err(Error::Storage)?;
        if !answer.succeeded {
            return Err(self.who.gone());
        }
        answer.responses.pop().and_then(|op| op.response).ok_or_else(|| Error::Storage(odd()))
    }
}

async fn first<C: Connection>(
    grpc: &mut Grpc<C>,
    range: RangeRequest,
) -> Result<Option<KeyValue>, Error<Status>> {
    let found: RangeResponse = ask(grpc, RANGE, range).await.map_err(Error::Storage)?;
    Ok(found.kvs.into_iter().next())
}

async fn ask<C, Q, A>(grpc: &mut Grpc<C>, path: &'static str, request: Q) -> Result<A, Status>
where
    C: Connection,
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let codec = ProstCodec::<Q, A>::default();
    Ok(grpc.unary(Asked::new(request), PathAndQuery::from_static(path), codec).await?.into_inner())
}

/// The token as a revision. It fits, because it is below 2^53.
fn revision(token: Token) -> i64 {
    token.get().cast_signed()
}

fn odd() -> Status {
    Status::internal("etcd's reply does not match the request")
}
