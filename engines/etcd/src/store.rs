//! The store: sessions are leases, and queues are the keys of a lock in the order of their create revisions.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use hashbrown::{HashMap, HashSet};
use leasehold_core::engine::{EngineInfo, Left, Swap};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::ordered::store::{Key, Owned, Queue, Session, SessionId, Store};
use leasehold_core::{Claim, ClaimId, ClaimRef, ErrorKind, Name, Result, Token};

use crate::batch::{self, Done, Item};
use crate::claims::LocalClaims;
use crate::connection::SharedConnection;
use crate::enter::is_exclusive;
use crate::keys::{KeyKind, called, hex, key_of};
use crate::messages::{
    KeyValue, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    PutRequest, RangeRequest, RangeResponse, Response, WatchCreateRequest, revision,
};
use crate::watch::WatchEvent;
use crate::wire::{self, Record};
use crate::{error, setting};

/// How many keys are read at once when names are looked for.
const PAGE: i64 = 2000;
/// Before a watch is tried again that the server does not give.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);
/// How many contenders a sweep looks at at a time, of those that may have been made anew.
const LOOKS_AT_A_TIME: usize = 64;

/// The [`Store`] of the etcd engine: sessions are leases, and queues are keys ordered by create revision.
#[derive(Clone, Debug)]
pub struct Leases(Arc<Inner>);

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) connection: Arc<SharedConnection>,
    info: EngineInfo,
    /// Joins and releases are batched separately, so that a release never waits for a join.
    pub(crate) enters: Batcher<Item, Result<Done>>,
    pub(crate) exits: Batcher<Item, Result<Done>>,
    pub(crate) claims: LocalClaims,
    /// The sessions of this client.
    sessions: Mutex<HashMap<i64, Known>>,
}

/// What is known of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known {
    pub(crate) ttl: Duration,
    /// Up to which revision it has been told what happened to it.
    told: u64,
}

impl Leases {
    pub(crate) fn new(connection: Arc<SharedConnection>, info: EngineInfo) -> Self {
        let (enters, exits) =
            (batch::batcher(Arc::clone(&connection)), batch::batcher(Arc::clone(&connection)));
        let (claims, sessions) = (LocalClaims::default(), Mutex::default());
        Self(Arc::new(Inner { connection, info, enters, exits, claims, sessions }))
    }

    fn work<T, F>(&self, work: impl FnOnce(Arc<Inner>) -> F) -> Work<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        Box::pin(work(Arc::clone(&self.0)))
    }
}

impl Store for Leases {
    fn info(&self) -> &EngineInfo {
        &self.0.info
    }

    fn open(&self, ttl: Duration) -> Work<Result<Session>> {
        self.work(|inner| async move { inner.open(ttl).await })
    }

    fn beat(&self, session: &SessionId) -> Work<Result<Session>> {
        let session = SessionId::clone(session);
        self.work(|inner| async move { inner.beat(session).await })
    }

    fn reconnect(&self) -> Work<bool> {
        self.work(|inner| async move { inner.connection.reconnect().await })
    }

    fn close(&self, session: &SessionId) -> Work<Result<()>> {
        let lease = lease(session);
        self.work(|inner| async move { inner.close(lease).await })
    }

    fn enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        let (lease, claim) = (lease(session), claim.clone());
        self.work(|inner| async move { inner.enter(lease, &claim, false).await })
    }

    fn peek(&self, claim: &Claim) -> Work<Result<Queue>> {
        let claim = claim.clone();
        self.work(|inner| async move { inner.peek(&claim).await })
    }

    /// A transaction cannot add up weights, so a reader or permit enters without a condition.
    fn try_enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        let (lease, claim) = (lease(session), claim.clone());
        self.work(|inner| async move { inner.enter(lease, &claim, is_exclusive(&claim)).await })
    }

    fn withdraw(
        &self,
        _session: &SessionId,
        claim: &Claim,
        key: &Key,
        blockers: Vec<Key>,
    ) -> Work<Result<Option<Queue>>> {
        let (claim, key) = (claim.clone(), Key::clone(key));
        self.work(|inner| async move { inner.withdraw(&claim, &key, &blockers).await })
    }

    fn line(&self, name: &Name) -> Work<Result<Queue>> {
        let name = name.clone();
        self.work(|inner| async move { inner.line_of_all(&name).await })
    }

    fn line_of(&self, _session: &SessionId, name: &Name) -> Work<Result<Queue>> {
        let name = name.clone();
        self.work(|inner| async move { inner.line(&name, None).await })
    }

    fn line_up_to(&self, _session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        let claim = claim.clone();
        self.work(|inner| async move { inner.line_up_to(&claim).await })
    }

    fn contains(&self, name: &Name, keys: Vec<Key>) -> Work<Result<bool>> {
        let name = name.clone();
        self.work(|inner| async move { inner.contains(&name, &keys).await })
    }

    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        Box::pin(self.exit_checked(name, key).map_ok(drop))
    }

    fn exit_checked(&self, name: &Name, key: &Key) -> Work<Result<Left>> {
        let (name, key) = (name.clone(), Key::clone(key));
        self.work(|inner| async move { inner.exit(&name, &key).await })
    }

    fn revoke(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        let (name, key) = (name.clone(), Key::clone(key));
        self.work(|inner| async move { inner.revoke(&name, &key).await })
    }

    fn gone(&self, _name: &Name, key: &Key, _own: &Key, stamp: u64) -> Work<()> {
        let key = Key::clone(key);
        self.work(|inner| async move { inner.gone(&key, stamp).await })
    }

    fn any_gone(&self, name: &Name, keys: &[Key], own: &Key, stamp: u64) -> Work<()> {
        let (name, keys, own) = (name.clone(), keys.to_vec(), Key::clone(own));
        self.work(|inner| async move { inner.any_gone(&name, &keys, &own, stamp).await })
    }

    fn moved(&self, _name: &Name, key: &Key, _own: &Key, stamp: u64) -> Work<()> {
        let key = Key::clone(key);
        self.work(|inner| async move { inner.changed(key_of(&key).0, stamp).await })
    }

    fn announce(&self, _session: &SessionId, claim: &Claim, key: &Key) -> Work<()> {
        let (claim, key) = (claim.id, Key::clone(key));
        self.work(|inner| async move { inner.announce(key_of(&key).0, claim).await })
    }

    fn owned(&self, session: &SessionId) -> Work<Result<Vec<Owned>>> {
        let lease = lease(session);
        self.work(|inner| async move { inner.owned(lease).await })
    }

    fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Work<Result<Vec<Name>>> {
        let (prefix, after) = (prefix.to_owned(), after.cloned());
        self.work(|inner| async move { inner.names(&prefix, after.as_ref(), limit).await })
    }

    fn upset(&self, session: &SessionId) -> Work<()> {
        let lease = lease(session);
        self.work(|inner| async move { inner.upset(lease).await })
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        self.work(|inner| async move { setting::setting(&inner.connection, change).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.0.connection.clone())
    }

    fn name_warning(&self, name: &Name) -> Option<String> {
        self.0.connection.keys.name_warning(name)
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        self.work(|inner| async move { inner.connection.examine().await })
    }
}

/// The lease of a session of ours.
fn lease(session: &SessionId) -> i64 {
    hex(session).expect("sessions are named after their leases")
}

impl Inner {
    pub(crate) fn sessions(&self) -> MutexGuard<'_, HashMap<i64, Known>> {
        // Nothing in here panics half-way.
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn open(&self, ttl: Duration) -> Result<Session> {
        let grant = LeaseGrantRequest { ttl: seconds(ttl) };
        let granted = self.connection.ask("open a session", grant).await?;
        // By its key, whoever watches it learns of its end.
        let key = self.connection.keys.session(granted.id);
        let put = PutRequest { key: key.into(), lease: granted.id, ..PutRequest::default() };
        let answer = match self.connection.ask("open a session", put).await {
            Ok(answer) => answer,
            Err(error) => {
                // If that fails too, the lease ends by itself.
                let _ = self.close(granted.id).await;
                return Err(error);
            }
        };
        let ttl = Duration::from_secs(granted.ttl.unsigned_abs());
        self.sessions().insert(granted.id, Known { ttl, told: self.connection.see(revision(answer.header)) });
        Ok(Session { id: format!("{:x}", granted.id).into(), ttl })
    }

    async fn beat(&self, session: SessionId) -> Result<Session> {
        let lease = lease(&session);
        let answer = self.connection.ask("heartbeat", LeaseKeepAliveRequest { id: lease }).await?;
        self.connection.see(revision(answer.header));
        match u64::try_from(answer.ttl) {
            Ok(seconds @ 1..) => Ok(Session { id: session, ttl: Duration::from_secs(seconds) }),
            _ => {
                self.forget(lease);
                Err(error::lease_ended("heartbeat", lease))
            }
        }
    }

    async fn close(&self, lease: i64) -> Result<()> {
        match self.connection.ask("close a session", LeaseRevokeRequest { id: lease }).await {
            Err(error) if error.kind() != ErrorKind::Lost => return Err(error),
            _ => {}
        }
        self.forget(lease);
        Ok(())
    }

    /// A session is over.
    pub(crate) fn forget(&self, lease: i64) {
        self.sessions().remove(&lease);
        self.claims.forget(|key| self.is_of(key, lease));
    }

    /// Whether this is the key of a contender of this session.
    fn is_of(&self, key: &str, lease: i64) -> bool {
        matches!(self.connection.keys.read(key), Some((_, KeyKind::Claim(of, _))) if of == lease)
    }

    /// The line as all members have agreed on it, for whoever looks at others: the member that we are connected to may not
    /// have heard yet of somebody who has been let in through another one.
    async fn line_of_all(&self, name: &Name) -> Result<Queue> {
        let answer = self.connection.ask("look", wire::line(self.connection.keys.line(name))).await?;
        let stamp = self.connection.see(revision(answer.header));
        let contenders = wire::inspected(name, &self.connection.keys.lock(name), &answer.kvs)?;
        Ok(Queue { contenders, stamp })
    }

    /// The queue, up to the key that was created at `last` if that is given. It is no older than any revision that this client knows.
    pub(crate) async fn line(&self, name: &Name, last: Option<i64>) -> Result<Queue> {
        let all = wire::line(self.connection.keys.line(name));
        let request = RangeRequest { max_create_revision: last.unwrap_or(0), ..all };
        let answer = self.read(request, self.connection.seen()).await?;
        self.queue(name, &answer.kvs, self.connection.see(revision(answer.header)))
    }

    /// The queue of these keys, which start at its head.
    pub(crate) fn queue(&self, name: &Name, kvs: &[KeyValue], stamp: u64) -> Result<Queue> {
        let contenders = wire::contenders(name, &self.connection.keys.lock(name), kvs)?;
        self.claims.observe(0, kvs);
        Ok(Queue { contenders, stamp })
    }

    /// The release of the claim's predecessor may prove that it is the head, which spares etcd a scan of the queue.
    async fn line_up_to(&self, claim: &ClaimRef) -> Result<Queue> {
        let head = match self.claims.take_first(claim.id) {
            None => self.head_by_marker(claim.id).await?,
            head => head,
        };
        match head {
            Some((kv, stamp)) => self.queue(&claim.name, &[kv], stamp),
            None => self.line(&claim.name, self.claims.created(claim.id)).await,
        }
    }

    /// The claim's key and the revision of the read, if its predecessor's marker shows that it has left as the head of the queue.
    async fn head_by_marker(&self, claim: ClaimId) -> Result<Option<(KeyValue, u64)>> {
        let (Some((key, ahead)), Some(made)) = (self.claims.predecessor(claim), self.claims.created(claim))
        else {
            return Ok(None);
        };
        let (found, stamp) = self.read_keys(&[&self.connection.keys.marker(ahead.lease), &*key]).await?;
        let Ok([marker, own]) = <[KeyValue; 2]>::try_from(found) else { return Ok(None) };
        let released = marker.value == wire::marker_value(&ahead.key, ahead.create_revision);
        Ok((released && own.create_revision == made).then_some((own, stamp)))
    }

    async fn contains(&self, name: &Name, contenders: &[Key]) -> Result<bool> {
        let keys: Vec<&str> = contenders.iter().map(|contender| key_of(contender).0).collect();
        let found =
            wire::contenders(name, &self.connection.keys.lock(name), &self.read_keys(&keys).await?.0)?;
        Ok(found.iter().map(|found| &found.key).eq(contenders))
    }

    /// Those of the keys that exist, in their order, and the revision. It finds none if the member lags behind this client.
    async fn read_keys(&self, keys: &[&str]) -> Result<(Vec<KeyValue>, u64)> {
        let at_least = self.connection.seen();
        let answer = self.connection.ask("look", wire::several(keys)).await?;
        let at = revision(answer.header);
        self.connection.see(at);
        let found = answer.responses.into_iter().flat_map(|read| match read.response {
            Some(Response::Range(range)) if at >= at_least => range.kvs,
            _ => Vec::new(),
        });
        Ok((found.collect(), at))
    }

    /// The key of a contender of ours or of another client's, its lease and its claim; `None` if it is another program's.
    pub(crate) fn who<'a>(&self, contender: &'a str) -> Option<(&'a str, i64, ClaimId)> {
        let (key, heir) = key_of(contender);
        match self.connection.keys.read(key)? {
            (_, KeyKind::Claim(lease, first)) => Some((key, lease, heir.unwrap_or(first))),
            (_, KeyKind::Foreign(_)) => None,
        }
    }

    /// Reads what is there at this revision or later: what the member has itself, if that is late enough. An older look
    /// at a line shows some who have gone; whoever is first in it is first.
    ///
    /// A gRPC proxy answers from its cache for ever, so every revision that the client learns of must raise `at_least`.
    pub(crate) async fn read(&self, request: RangeRequest, at_least: u64) -> Result<RangeResponse> {
        let own = self.connection.ask("look", RangeRequest { serializable: true, ..request.clone() }).await?;
        if revision(own.header) >= at_least {
            return Ok(own);
        }
        self.connection.ask("look", request).await
    }

    async fn owned(&self, lease: i64) -> Result<Vec<Owned>> {
        let answer = self.connection.ask("sweep", LeaseTimeToLiveRequest { id: lease, keys: true }).await?;
        self.connection.see(revision(answer.header));
        if answer.ttl < 0 {
            self.forget(lease);
            return Err(error::lease_ended("sweep", lease));
        }
        let keys = answer.keys.into_iter().filter_map(|key| String::from_utf8(key).ok());
        let keys: HashSet<String> = keys.collect();
        // What others have ended has left nobody of ours to tell of it.
        self.claims.missed(self.connection.env.now(), |key| self.is_of(key, lease) && !keys.contains(key));
        let rung: Vec<_> = keys.iter().filter_map(|key| self.connection.keys.rung(lease, key)).collect();
        let owned = stream::iter(keys).map(|key| self.contender(lease, key, &rung));
        let owned = owned.buffer_unordered(LOOKS_AT_A_TIME).try_filter_map(async |owned| Ok(owned));
        owned.try_collect().await
    }

    /// The contender of this session that stands at this key, if one does.
    async fn contender(&self, lease: i64, key: String, rung: &[ClaimId]) -> Result<Option<Owned>> {
        let Some((name, KeyKind::Claim(of, first))) = self.connection.keys.read(&key) else {
            return Ok(None);
        };
        if of != lease {
            return Ok(None);
        }
        let (id, token) = match self.claims.claim(&key, self.connection.env.now()) {
            Some(claim) => (claim, None),
            // It may have come late. Whose it is, it says itself.
            None => match self.connection.ask("sweep", wire::one(&key)).await?.kvs.first() {
                Some(kv) => {
                    self.claims.came(&key, kv.create_revision);
                    let id = Record::read(&kv.value).and_then(|note| note.heir()).unwrap_or(first);
                    (id, u64::try_from(kv.create_revision).ok().and_then(Token::new))
                }
                None => return Ok(None),
            },
        };
        let key = called(&key, Some(id).filter(|id| *id != first));
        Ok(Some(Owned { name, key, id, token, revoked: rung.contains(&id) }))
    }

    async fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Result<Vec<Name>> {
        let span = self.connection.keys.names(prefix);
        let mut request = RangeRequest {
            key: span.from,
            range_end: span.to,
            limit: PAGE,
            keys_only: true,
            ..RangeRequest::default()
        };
        // Keys come in another order than names, so all are read, and the first names kept.
        let mut names = BTreeSet::new();
        loop {
            let answer = self.connection.ask("look", request.clone()).await?;
            request.revision = answer.header.map_or(0, |header| header.revision);
            self.connection.see(revision(answer.header));
            let Some(last) = answer.kvs.last() else { break };
            let parse = |kv: &KeyValue| self.connection.keys.read(std::str::from_utf8(&kv.key).ok()?);
            // etcd 3.7 leaves the lease out of keys-only answers.
            if request.keys_only && answer.kvs.iter().any(|kv| kv.lease == 0 && parse(kv).is_some()) {
                request.keys_only = false;
                continue;
            }
            request.key = [&last.key[..], &[0]].concat();
            let found = answer.kvs.iter().filter_map(|kv| {
                let (name, kind) = parse(kv)?;
                // Others may have keys there that only look like it.
                (kind.lease() == kv.lease && after.is_none_or(|after| name > *after)).then_some(name)
            });
            names.extend(found);
            while names.len() > limit {
                names.pop_last();
            }
            if !answer.more {
                break;
            }
        }
        Ok(names.into_iter().collect())
    }

    async fn upset(&self, lease: i64) {
        let span = self.connection.keys.bells(lease);
        loop {
            let Some(told) = self.sessions().get(&lease).map(|known| known.told) else {
                // It has ended, and that is known.
                return;
            };
            let what = WatchCreateRequest {
                key: span.from.clone(),
                range_end: span.to.clone(),
                start_revision: i64::try_from(told + 1).unwrap_or(i64::MAX),
                ..WatchCreateRequest::default()
            };
            if let Ok(mut watching) = self.connection.watch(what).await {
                while let Some(news) = watching.next().await {
                    if let WatchEvent::Happened(at) = news {
                        self.connection.see(at);
                        if let Some(known) = self.sessions().get_mut(&lease) {
                            known.told = at;
                        }
                        return;
                    }
                }
            }
            // The connection is lost; another watch begins where this one ended.
            self.connection.pause(PAUSE).await;
        }
    }
}

/// Leases are counted in seconds.
fn seconds(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
}
