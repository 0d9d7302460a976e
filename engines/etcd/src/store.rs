//! Implements [`Store`]: a session is a lease, and a queue is the keys of a lock ordered by create revision.
//!
//! A new key always sorts behind all existing ones, so the set of contenders ahead of a claim can only shrink. A stale
//! snapshot that contains the claim's key may therefore delay its grant, but never grants it early. This is why waiters
//! may use serializable reads, which a member answers from its local data.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use hashbrown::{HashMap, HashSet};
use leasehold_core::engine::{EngineInfo, Left, Swap, TimesLeft};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::ordered::store::{Key, Owned, Queue, Session, SessionId, Store};
use leasehold_core::{Claim, ClaimId, ClaimRef, ErrorKind, Name, Result, Token};

use crate::connection::client::SharedConnection;
use crate::connection::watch::WatchEvent;
use crate::error;
use crate::queue::batch::{self, Done, Item};
use crate::queue::claims::LocalClaims;
use crate::queue::join::is_exclusive;
use crate::records::setting;
use crate::schema::keys::{KeyKind, contender_id, hex, split_id};
use crate::wire::messages::{
    KeyValue, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    PutRequest, RangeRequest, RangeResponse, Response, WatchCreateRequest, revision,
};
use crate::wire::{self, Record};

/// The page size, in keys, for listing lock names.
const PAGE: i64 = 2000;
/// The delay before a failed watch is retried.
pub(crate) const WATCH_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The most concurrent reads in a sweep (the periodic check of a session's keys). A sweep reads a key only if this
/// client is unsure which claim owns it.
const SWEEP_READS_MAX: usize = 64;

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
    /// This client's sessions, by lease id.
    sessions: Mutex<HashMap<i64, SessionState>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionState {
    pub(crate) ttl: Duration,
    /// The revision up to which `watch_session` has reported changes. Its next watch starts after this revision.
    reported_up_to: u64,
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

    /// Only an exclusive claim joins conditionally, if the queue is empty. A reader or permit always joins, because an
    /// etcd transaction cannot add up the weights ahead of it.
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
        self.work(|inner| async move { inner.inspect_queue(&name).await })
    }

    fn times_left(&self, name: &Name) -> Work<Result<TimesLeft>> {
        let name = name.clone();
        self.work(|inner| async move { inner.times_left(&name).await })
    }

    fn line_of(&self, _session: &SessionId, name: &Name) -> Work<Result<Queue>> {
        let name = name.clone();
        self.work(|inner| async move { inner.read_queue(&name, None).await })
    }

    fn line_up_to(&self, _session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        let claim = claim.clone();
        self.work(|inner| async move { inner.queue_up_to(&claim).await })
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
        self.work(|inner| async move { inner.changed(split_id(&key).0, stamp).await })
    }

    fn announce(&self, _session: &SessionId, claim: &Claim, key: &Key) -> Work<()> {
        let (claim, key) = (claim.id, Key::clone(key));
        self.work(|inner| async move { inner.announce(split_id(&key).0, claim).await })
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
        self.work(|inner| async move { inner.watch_session(lease).await })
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

fn lease(session: &SessionId) -> i64 {
    hex(session).expect("sessions are named after their leases")
}

impl Inner {
    pub(crate) fn sessions(&self) -> MutexGuard<'_, HashMap<i64, SessionState>> {
        // No critical section can panic between two related updates, so poisoning is harmless.
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn open(&self, ttl: Duration) -> Result<Session> {
        let grant = LeaseGrantRequest { ttl: seconds(ttl) };
        let granted = self.connection.call("open a session", grant).await?;
        // etcd cannot watch a lease, but it can watch a key that is deleted with the lease.
        let key = self.connection.keys.session(granted.id);
        let put = PutRequest { key: key.into(), lease: granted.id, ..PutRequest::default() };
        let answer = match self.connection.call("open a session", put).await {
            Ok(answer) => answer,
            Err(error) => {
                // If the revocation fails too, the lease expires.
                let _ = self.close(granted.id).await;
                return Err(error);
            }
        };
        let ttl = Duration::from_secs(granted.ttl.unsigned_abs());
        self.sessions().insert(
            granted.id,
            SessionState { ttl, reported_up_to: self.connection.observe_revision(revision(answer.header)) },
        );
        Ok(Session { id: format!("{:x}", granted.id).into(), ttl })
    }

    async fn beat(&self, session: SessionId) -> Result<Session> {
        let lease = lease(&session);
        let answer = self.connection.call("heartbeat", LeaseKeepAliveRequest { id: lease }).await?;
        self.connection.observe_revision(revision(answer.header));
        match u64::try_from(answer.ttl) {
            Ok(seconds @ 1..) => Ok(Session { id: session, ttl: Duration::from_secs(seconds) }),
            _ => {
                self.forget(lease);
                Err(error::lease_ended("heartbeat", lease))
            }
        }
    }

    async fn close(&self, lease: i64) -> Result<()> {
        match self.connection.call("close a session", LeaseRevokeRequest { id: lease }).await {
            Err(error) if error.kind() != ErrorKind::Lost => return Err(error),
            _ => {}
        }
        self.forget(lease);
        Ok(())
    }

    /// Drops the local state of a session that has ended.
    pub(crate) fn forget(&self, lease: i64) {
        self.sessions().remove(&lease);
        self.claims.forget(|key| self.is_contender_of(key, lease));
    }

    fn is_contender_of(&self, key: &str, lease: i64) -> bool {
        matches!(self.connection.keys.read(key), Some((_, KeyKind::Claim(of, _))) if of == lease)
    }

    /// Reads a queue for inspection. The read is linearizable, because this member may not yet have applied a join that
    /// another member has confirmed.
    async fn inspect_queue(&self, name: &Name) -> Result<Queue> {
        let answer = self.connection.call("look", wire::queue(self.connection.keys.queue(name))).await?;
        let stamp = self.connection.observe_revision(revision(answer.header));
        let contenders = wire::inspected(name, &self.connection.keys.lock(name), &answer.kvs)?;
        Ok(Queue { contenders, stamp })
    }

    async fn times_left(&self, name: &Name) -> Result<TimesLeft> {
        let ask = |key: Key| async move {
            let Some((_, id, claim)) = self.parse_contender(&key) else { return Ok(None) };
            let answer = self.connection.call("look", LeaseTimeToLiveRequest { id, keys: false }).await?;
            // etcd rounds down to seconds, and answers -1 for a lease that has ended since.
            Ok(Some((claim, Duration::from_secs(answer.ttl.max(0).unsigned_abs() + 1))))
        };
        let asked = stream::iter(self.inspect_queue(name).await?.contenders).map(|each| ask(each.key));
        asked.buffer_unordered(SWEEP_READS_MAX).try_filter_map(async |time| Ok(time)).try_collect().await
    }

    /// Reads the queue, up to the create revision `last` if given. The result is at least as recent as every revision
    /// that this client has observed.
    pub(crate) async fn read_queue(&self, name: &Name, last: Option<i64>) -> Result<Queue> {
        let all = wire::queue(self.connection.keys.queue(name));
        let request = RangeRequest { max_create_revision: last.unwrap_or(0), ..all };
        let answer = self.read(request, self.connection.latest_revision()).await?;
        self.queue(name, &answer.kvs, self.connection.observe_revision(revision(answer.header)))
    }

    /// Decodes keys that start at the head of a queue, and records the predecessors of local claims.
    pub(crate) fn queue(&self, name: &Name, kvs: &[KeyValue], stamp: u64) -> Result<Queue> {
        let contenders = wire::contenders(name, &self.connection.keys.lock(name), kvs)?;
        self.claims.observe(0, kvs);
        Ok(Queue { contenders, stamp })
    }

    /// Reads the queue up to `claim`. Skips the scan if the predecessor's release proves that `claim` is the head.
    async fn queue_up_to(&self, claim: &ClaimRef) -> Result<Queue> {
        let head = match self.claims.take_handoff(claim.id) {
            None => self.head_by_marker(claim.id).await?,
            head => head,
        };
        match head {
            Some((kv, stamp)) => self.queue(&claim.name, &[kv], stamp),
            None => self.read_queue(&claim.name, self.claims.created(claim.id)).await,
        }
    }

    /// Returns the claim's key and the revision of the read, if the [marker key](crate::schema::keys::Keys::marker) of its
    /// predecessor's session proves that the claim is at the head of the queue.
    ///
    /// The marker shows that the claim's direct predecessor was deleted while it was the head. No key was between the
    /// two, and none can be inserted there, so none is ahead now. The same read confirms that the claim's key exists.
    async fn head_by_marker(&self, claim: ClaimId) -> Result<Option<(KeyValue, u64)>> {
        let (Some((key, ahead)), Some(created)) =
            (self.claims.predecessor(claim), self.claims.created(claim))
        else {
            return Ok(None);
        };
        let (found, stamp) = self.read_keys(&[&self.connection.keys.marker(ahead.lease), &*key]).await?;
        let Ok([marker, own]) = <[KeyValue; 2]>::try_from(found) else { return Ok(None) };
        let released = marker.value == wire::marker_value(&ahead.key, ahead.create_revision);
        Ok((released && own.create_revision == created).then_some((own, stamp)))
    }

    async fn contains(&self, name: &Name, contenders: &[Key]) -> Result<bool> {
        let keys: Vec<&str> = contenders.iter().map(|contender| split_id(contender).0).collect();
        let found =
            wire::contenders(name, &self.connection.keys.lock(name), &self.read_keys(&keys).await?.0)?;
        Ok(found.iter().map(|found| &found.key).eq(contenders))
    }

    /// Reads `keys` at one revision, and returns those that exist, in order, with that revision. Returns no keys if the
    /// member lags behind this client, which makes callers fall back to reading the queue.
    async fn read_keys(&self, keys: &[&str]) -> Result<(Vec<KeyValue>, u64)> {
        let at_least = self.connection.latest_revision();
        let answer = self.connection.call("look", wire::several(keys)).await?;
        let at = revision(answer.header);
        self.connection.observe_revision(at);
        let found = answer.responses.into_iter().flat_map(|read| match read.response {
            Some(Response::Range(range)) if at >= at_least => range.kvs,
            _ => Vec::new(),
        });
        Ok((found.collect(), at))
    }

    /// Splits a contender id into its key, lease and claim. `None` unless it belongs to a leasehold client.
    pub(crate) fn parse_contender<'a>(&self, contender: &'a str) -> Option<(&'a str, i64, ClaimId)> {
        let (key, reused_by) = split_id(contender);
        match self.connection.keys.read(key)? {
            (_, KeyKind::Claim(lease, first)) => Some((key, lease, reused_by.unwrap_or(first))),
            (_, KeyKind::Foreign(_)) => None,
        }
    }

    /// Reads at the revision `at_least` or later: from the member's local data if that is recent enough, and otherwise
    /// linearizably. An older snapshot could lack the caller's own key, or a deletion that a watch has reported.
    ///
    /// A gRPC proxy caches serializable reads indefinitely, so every revision that the client observes must raise
    /// `at_least`.
    pub(crate) async fn read(&self, request: RangeRequest, at_least: u64) -> Result<RangeResponse> {
        let own =
            self.connection.call("look", RangeRequest { serializable: true, ..request.clone() }).await?;
        if revision(own.header) >= at_least {
            return Ok(own);
        }
        self.connection.call("look", request).await
    }

    async fn owned(&self, lease: i64) -> Result<Vec<Owned>> {
        let answer = self.connection.call("sweep", LeaseTimeToLiveRequest { id: lease, keys: true }).await?;
        self.connection.observe_revision(revision(answer.header));
        if answer.ttl < 0 {
            self.forget(lease);
            return Err(error::lease_ended("sweep", lease));
        }
        let keys = answer.keys.into_iter().filter_map(|key| String::from_utf8(key).ok());
        let keys: HashSet<String> = keys.collect();
        // Wake this client's waiters behind any of the session's keys that have vanished. They wait for a release by
        // this client, which does not happen if another client deleted the key.
        self.claims.record_missing(self.connection.env.now(), |key| {
            self.is_contender_of(key, lease) && !keys.contains(key)
        });
        let notified: Vec<_> =
            keys.iter().filter_map(|key| self.connection.keys.notified_claim(lease, key)).collect();
        let owned = stream::iter(keys).map(|key| self.contender(lease, key, &notified));
        let owned = owned.buffer_unordered(SWEEP_READS_MAX).try_filter_map(async |owned| Ok(owned));
        owned.try_collect().await
    }

    /// Identifies the claim that owns `key`. `None` if the key is not a contender of this session. `notified` lists the
    /// claims that were revoked or evicted.
    async fn contender(&self, lease: i64, key: String, notified: &[ClaimId]) -> Result<Option<Owned>> {
        let Some((name, KeyKind::Claim(of, first))) = self.connection.keys.read(&key) else {
            return Ok(None);
        };
        if of != lease {
            return Ok(None);
        }
        let (id, token) = match self.claims.claim(&key, self.connection.env.now()) {
            Some(claim) => (claim, None),
            // A delayed join may have created the key, so read its claim and token from etcd.
            None => match self.connection.call("sweep", wire::one(&key)).await?.kvs.first() {
                Some(kv) => {
                    let id = Record::read(&kv.value).and_then(|record| record.reused_by()).unwrap_or(first);
                    self.claims.record_created(&key, id, kv.create_revision);
                    (id, u64::try_from(kv.create_revision).ok().and_then(Token::new))
                }
                None => return Ok(None),
            },
        };
        let key = contender_id(&key, Some(id).filter(|id| *id != first));
        Ok(Some(Owned { name, key, id, token, revoked: notified.contains(&id) }))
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
        // Keys sort differently from names, because of escaping and the `/` after the name. So scan all keys, and keep
        // the lowest `limit` names. Each page is read at the previous reply's revision, so the scan is no snapshot.
        let mut names = BTreeSet::new();
        loop {
            let answer = self.connection.call("look", request.clone()).await?;
            request.revision = answer.header.map_or(0, |header| header.revision);
            self.connection.observe_revision(revision(answer.header));
            let Some(last) = answer.kvs.last() else { break };
            let parse = |kv: &KeyValue| self.connection.keys.read(std::str::from_utf8(&kv.key).ok()?);
            // etcd 3.7 omits the lease from keys-only replies. The filter below needs it, so reread the page in full.
            if request.keys_only && answer.kvs.iter().any(|kv| kv.lease == 0 && parse(kv).is_some()) {
                request.keys_only = false;
                continue;
            }
            request.key = [&last.key[..], &[0]].concat();
            let found = answer.kvs.iter().filter_map(|kv| {
                let (name, kind) = parse(kv)?;
                // An unrelated key may have the same form. A real contender is attached to the lease that it names.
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

    /// Waits until the session may have ended, or one of its claims may have been revoked or evicted.
    async fn watch_session(&self, lease: i64) {
        let span = self.connection.keys.session_range(lease);
        loop {
            let Some(reported_up_to) = self.sessions().get(&lease).map(|state| state.reported_up_to) else {
                // The session is already known to have ended.
                return;
            };
            let request = WatchCreateRequest {
                key: span.from.clone(),
                range_end: span.to.clone(),
                start_revision: i64::try_from(reported_up_to + 1).unwrap_or(i64::MAX),
                ..WatchCreateRequest::default()
            };
            if let Ok(mut watching) = self.connection.watch(request).await {
                while let Some(event) = watching.next().await {
                    if let WatchEvent::Changed(at) = event {
                        self.connection.observe_revision(at);
                        if let Some(state) = self.sessions().get_mut(&lease) {
                            state.reported_up_to = at;
                        }
                        return;
                    }
                }
            }
            // The watch failed. The next one starts at the same revision, so no event is missed.
            self.connection.pause(WATCH_RETRY_DELAY).await;
        }
    }
}

/// Rounds up to whole seconds, the unit of etcd's leases.
fn seconds(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
}
