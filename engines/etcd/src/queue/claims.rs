//! The registry of this client's claims and their keys, and local handoff between them.
//!
//! When this client deletes a contender that another of its contenders waits for, the same transaction reads the new
//! head of the queue. The successor therefore needs no watch, but its grant still rests on a read from etcd.
//!
//! A key is reused by the next claim of the same lock and session. etcd keeps every deleted key until its history is
//! compacted and scans all of them whenever it reads a queue, so a new key per claim would make a lock slower with
//! every use.
//!
//! A delayed request of the previous claim cannot affect the next one. Each deletion is conditional on the key's create
//! revision, and a key is not reused while a join is in flight or after a join with an unknown outcome.

use std::sync::{Mutex, MutexGuard};

use hashbrown::HashMap;
use leasehold_core::kit::ordered::Key;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{ClaimId, Moment};
use tokio::sync::oneshot;

use crate::wire::messages::KeyValue;

/// The most pairs of lock and session for which reusable keys are remembered.
const LOCKS_MAX: usize = 10_000;

/// A queue counts as long for a claim that has at least this many keys ahead. If possible, such a claim learns that it
/// is first from its predecessor's [marker key](crate::schema::keys::Keys::marker), instead of scanning the queue. In a
/// shorter queue, the scan costs etcd less than writing a marker.
pub(crate) const LONG_QUEUE: usize = 32;

/// The direct predecessor of a claim that has joined a long queue.
#[derive(Debug)]
enum Ahead {
    Nothing,
    Contender(KeyValue),
}

#[derive(Debug, Default)]
pub(crate) struct LocalClaims(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    entries: HashMap<Key, LocalClaim>,
    /// The index of `entries` by claim.
    keys: HashMap<ClaimId, Key>,
    /// Reusable keys, by the key prefix of their lock and session.
    free: HashMap<String, Vec<Key>>,
    /// Local contenders that a release found at the head of their queue, with the revision of that read.
    heads: HashMap<Key, (KeyValue, u64)>,
}

#[derive(Debug)]
struct LocalClaim {
    claim: ClaimId,
    /// The key prefix of the claim's lock and session.
    prefix: String,
    /// The key's create revision, once a reply has reported it.
    created: Option<i64>,
    /// Set after a join with an unknown outcome: until this time, etcd may still apply it and create the key.
    in_doubt_until: Option<Moment>,
    /// The claim's direct predecessor. `None` unless the claim was seen with at least [`LONG_QUEUE`] keys ahead.
    ahead: Option<Ahead>,
    /// Local waiters for the removal of this contender. Dropping a sender wakes its waiter.
    waiting: Vec<oneshot::Sender<()>>,
}

/// A subscription to the removal of a local contender.
#[derive(Debug)]
pub(crate) struct Waiting<'a> {
    claims: &'a LocalClaims,
    key: Key,
    end: oneshot::Receiver<()>,
}

impl Table {
    /// The entry of `key`, unless the key now belongs to another claim.
    fn entry_of(&mut self, key: &str, claim: ClaimId) -> Option<&mut LocalClaim> {
        self.entries.get_mut(key).filter(|entry| entry.claim == claim)
    }

    fn remove(&mut self, key: &str) -> Option<(Key, LocalClaim)> {
        let (key, entry) = self.entries.remove_entry(key)?;
        self.keys.remove(&entry.claim);
        self.heads.remove(&key);
        Some((key, entry))
    }

    /// Forgets a contender, which wakes its waiters. Its key is reused unless a late request may still create it.
    fn recycle(&mut self, key: &str) {
        let Some((key, entry)) = self.remove(key).filter(|(_, entry)| entry.in_doubt_until.is_none()) else {
            return;
        };
        if self.free.len() >= LOCKS_MAX {
            self.free.clear();
        }
        self.free.entry(entry.prefix).or_default().push(key);
    }
}

impl LocalClaims {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unpoisoned()
    }

    /// Registers a claim before its join is sent, and returns its key, which begins with `prefix`. A retry in the same
    /// session gets the same key, so it cannot create a second contender.
    pub(crate) fn register(&self, prefix: &str, claim: ClaimId) -> Key {
        let table = &mut *self.table();
        if let Some(key) = table.keys.get(&claim).cloned() {
            if key.starts_with(prefix) {
                return key;
            }
            // Forget the old key: its name contains an earlier session's lease, so it is invalid in the new session.
            table.remove(&key);
        }
        let free = table.free.get_mut(prefix).and_then(Vec::pop);
        let key = free.unwrap_or_else(|| {
            // Name the key after the claim's id, or the next id whose key is unused. If this claim has joined and left
            // before, another claim may now have the key with its id.
            let names = (0..).map(|nth| Key::from(format!("{prefix}{}", ClaimId(claim.0.wrapping_add(nth)))));
            let mut unused = names.filter(|key| !table.entries.contains_key(key));
            unused.next().expect("there are more names than claims")
        });
        let entry = LocalClaim {
            claim,
            prefix: prefix.to_owned(),
            created: None,
            in_doubt_until: None,
            ahead: None,
            waiting: Vec::new(),
        };
        table.entries.insert(Key::clone(&key), entry);
        table.keys.insert(claim, Key::clone(&key));
        key
    }

    /// Records the create revision of a claim's key. A delayed reply about an earlier use of the key is ignored.
    pub(crate) fn record_created(&self, key: &str, claim: ClaimId, created: i64) {
        if let Some(entry) = self.table().entry_of(key, claim) {
            entry.created = entry.created.max(Some(created));
        }
    }

    /// Records a join that did not report its key as created. The key is recycled if this attempt is known to be
    /// `not_applied` and no earlier attempt had an unknown outcome. Otherwise etcd may still create the key up to the
    /// time `until`.
    pub(crate) fn record_failure(&self, key: &str, not_applied: bool, until: Moment) {
        let mut table = self.table();
        match table.entries.get_mut(key) {
            Some(entry) if !not_applied || entry.in_doubt_until.is_some() => {
                entry.in_doubt_until = Some(until)
            }
            _ => table.recycle(key),
        }
    }

    /// The claim that owns `key`. `None` if it is unknown, or while a delayed join may create the key again.
    pub(crate) fn claim(&self, key: &str, now: Moment) -> Option<ClaimId> {
        let certain = |entry: &&LocalClaim| entry.in_doubt_until.is_none_or(|until| until <= now);
        self.table().entries.get(key).filter(certain).map(|entry| entry.claim)
    }

    /// The create revision of a local contender, if known, and whether a local claim waits for its removal.
    pub(crate) fn status(&self, key: &str, claim: ClaimId) -> Option<(i64, bool)> {
        let mut table = self.table();
        let entry = table.entry_of(key, claim)?;
        Some((entry.created?, !entry.waiting.is_empty()))
    }

    /// The create revision of this claim's key. `None` if it is unknown, or if a delayed request may have created the
    /// key again.
    pub(crate) fn created(&self, claim: ClaimId) -> Option<i64> {
        let table = self.table();
        table.entries.get(table.keys.get(&claim)?).filter(|entry| entry.in_doubt_until.is_none())?.created
    }

    /// Records the predecessors of this client's claims in a long queue. `unread` is the number of keys at the head
    /// that were not fetched, and so are missing from `queue`.
    pub(crate) fn observe(&self, unread: usize, queue: &[KeyValue]) {
        let mut table = self.table();
        for (at, kv) in queue.iter().enumerate().skip(usize::from(unread > 0)) {
            if let Ok(key) = std::str::from_utf8(&kv.key)
                && let Some(entry) = table.entries.get_mut(key)
                && entry.created == Some(kv.create_revision)
                && (unread + at >= LONG_QUEUE || entry.ahead.is_some())
            {
                entry.ahead = Some(queue[..at].last().cloned().map_or(Ahead::Nothing, Ahead::Contender));
            }
        }
    }

    /// The key of a claim in a long queue, and the contender that was directly ahead of it.
    pub(crate) fn predecessor(&self, claim: ClaimId) -> Option<(Key, KeyValue)> {
        let table = self.table();
        let key = table.keys.get(&claim)?;
        let Some(Ahead::Contender(predecessor)) = &table.entries.get(key)?.ahead else { return None };
        Some((Key::clone(key), predecessor.clone()))
    }

    /// Whether this contender has reached the head of a long queue, so that its release should write the session's
    /// [marker key](crate::schema::keys::Keys::marker) for the next waiter. Returns true only once, so that a retried release
    /// is a plain deletion, which even a full database accepts.
    pub(crate) fn take_head(&self, key: &str, claim: ClaimId) -> bool {
        let mut table = self.table();
        let entry = table.entry_of(key, claim).filter(|entry| entry.in_doubt_until.is_none());
        matches!(entry.and_then(|entry| entry.ahead.take()), Some(Ahead::Nothing))
    }

    /// Subscribes to the removal of a contender. `None` if it is not local, or has already been removed.
    pub(crate) fn wait(&self, key: &str, claim: ClaimId) -> Option<Waiting<'_>> {
        let (sender, end) = oneshot::channel();
        self.table().entry_of(key, claim)?.waiting.push(sender);
        Some(Waiting { claims: self, key: key.into(), end })
    }

    /// Records that a contender was deleted, and wakes its waiters. `created` is its create revision, if known. `first`
    /// is the new head of the queue, with the revision at which it was read.
    pub(crate) fn record_removed(
        &self,
        key: &str,
        claim: ClaimId,
        created: Option<i64>,
        first: Option<(KeyValue, u64)>,
    ) {
        let table = &mut *self.table();
        if let Some((kv, at)) = first
            && let Ok(key) = std::str::from_utf8(&kv.key)
            && table.entries.contains_key(key)
        {
            table.heads.insert(key.into(), (kv, at));
        }
        // Ignore a stale report: the key may have been created again since, by this claim or another. Also keep an
        // entry whose first join is in flight, because recycling its key could give two claims the same key.
        let is_current = |entry: &mut LocalClaim| {
            entry.created == created && (created.is_some() || entry.in_doubt_until.is_some())
        };
        if table.entry_of(key, claim).is_some_and(is_current) {
            table.recycle(key);
        }
    }

    /// Forgets the keys that `matches` selects, because etcd no longer lists them for their lease, and wakes their
    /// waiters. An entry is kept if its key has not been seen yet and a pending join may still create it.
    pub(crate) fn record_missing(&self, now: Moment, matches: impl Fn(&str) -> bool) {
        let table = &mut *self.table();
        let missed: Vec<_> = table.entries.keys().filter(|key| matches(key)).map(Key::clone).collect();
        for key in missed {
            let Some(entry) = table.entries.get_mut(&key) else { continue };
            entry.waiting.clear();
            if entry.created.is_some() || entry.in_doubt_until.is_some_and(|until| until <= now) {
                table.remove(&key);
            }
        }
    }

    /// Forgets the keys of a session that has ended, which `matches` selects.
    pub(crate) fn forget(&self, matches: impl Fn(&str) -> bool) {
        let table = &mut *self.table();
        // Dropping the entries wakes their waiters.
        table.entries.retain(|key, _| !matches(key));
        table.keys.retain(|_, key| !matches(key));
        table.heads.retain(|key, _| !matches(key));
        table.free.retain(|_, keys| keys.first().is_some_and(|key| !matches(key)));
    }

    /// If a local release found this claim at the head of its queue, takes the claim's key and that read's revision.
    pub(crate) fn take_handoff(&self, claim: ClaimId) -> Option<(KeyValue, u64)> {
        let table = &mut *self.table();
        let key = table.keys.get(&claim)?;
        let (kv, at) = table.heads.remove(key)?;
        // A delayed reply may describe an earlier claim with the same key, and must not grant the lock to this one.
        (table.entries.get(key)?.created == Some(kv.create_revision)).then_some((kv, at))
    }
}

impl Waiting<'_> {
    /// Waits until the contender may have been removed.
    pub(crate) async fn end(mut self) {
        // Nothing is ever sent: dropping the sender is the signal.
        let _ = (&mut self.end).await;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.end.close();
        let mut table = self.claims.table();
        if let Some(entry) = table.entries.get_mut(&self.key) {
            entry.waiting.retain(|sender| !sender.is_closed());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const PREFIX: &str = "lock/r/1-";
    const NOW: Moment = Moment::from_nanos(10);

    fn seen(key: &str, created: i64) -> Option<(KeyValue, u64)> {
        Some((KeyValue { key: key.into(), create_revision: created, lease: 1, ..KeyValue::default() }, 7))
    }

    /// Registers a claim whose key has been created.
    fn join(claims: &LocalClaims, claim: u128, created: i64) -> Key {
        let key = claims.register(PREFIX, ClaimId(claim));
        claims.record_created(&key, ClaimId(claim), created);
        key
    }

    #[test]
    fn a_release_wakes_the_local_waiter_and_records_the_new_head() {
        let claims = LocalClaims::default();
        let (one, two) = (join(&claims, 1, 3), join(&claims, 2, 4));
        assert!(claims.wait(&one, ClaimId(9)).is_none(), "it is not ours");
        assert_eq!(claims.status(&one, ClaimId(1)), Some((3, false)));
        let mut end = Box::pin(claims.wait(&one, ClaimId(1)).unwrap().end());
        assert_eq!(claims.status(&one, ClaimId(1)), Some((3, true)));
        assert!(end.as_mut().now_or_never().is_none());
        claims.record_removed(&one, ClaimId(1), Some(3), seen(&two, 4));
        assert!(end.as_mut().now_or_never().is_some());
        assert!(claims.wait(&one, ClaimId(1)).is_none(), "it has ended");
        assert_eq!(claims.take_handoff(ClaimId(2)), seen(&two, 4));
        assert_eq!(claims.take_handoff(ClaimId(2)), None);
    }

    #[test]
    fn a_reused_key_ignores_delayed_replies_about_its_previous_claim() {
        let claims = LocalClaims::default();
        let key = join(&claims, 1, 3);
        assert_eq!(claims.register(PREFIX, ClaimId(1)), key, "however often it is asked");
        claims.record_removed(&key, ClaimId(1), Some(3), None);
        assert_ne!(claims.register("lock/other/1-", ClaimId(5)), key);
        assert_eq!(join(&claims, 2, 8), key);
        assert_ne!(claims.register(PREFIX, ClaimId(3)), key, "it is in use");
        assert_ne!(claims.register(PREFIX, ClaimId(1)), key, "also if it is named after this one");
        // A delayed reply about the key's previous claim.
        claims.record_removed(&key, ClaimId(1), Some(3), seen(&key, 3));
        assert!(claims.wait(&key, ClaimId(1)).is_none() && claims.status(&key, ClaimId(1)).is_none());
        assert_eq!(claims.take_handoff(ClaimId(2)), None);
        assert_eq!(
            (claims.claim(&key, NOW), claims.status(&key, ClaimId(2))),
            (Some(ClaimId(2)), Some((8, false)))
        );
    }

    #[test]
    fn a_key_is_not_reused_after_an_unknown_join_outcome() {
        let claims = LocalClaims::default();
        let key = claims.register(PREFIX, ClaimId(1));
        claims.record_failure(&key, false, NOW);
        claims.record_failure(&key, true, NOW);
        assert_eq!(join(&claims, 1, 3), key, "it is made again");
        let known = [Moment::BOOT, NOW].map(|now| claims.claim(&key, now));
        assert_eq!(known, [None, Some(ClaimId(1))], "it may have been made anew until then");
        claims.record_removed(&key, ClaimId(1), Some(3), None);
        assert_ne!(claims.register(PREFIX, ClaimId(2)), key);
        let never = claims.register(PREFIX, ClaimId(3));
        claims.record_failure(&never, true, NOW);
        assert_eq!(claims.claim(&never, NOW), None);
        assert_eq!(claims.register(PREFIX, ClaimId(4)), never, "nothing was written, so it is reused");
    }

    #[test]
    fn a_key_is_not_reused_while_its_join_is_in_flight() {
        let claims = LocalClaims::default();
        let key = claims.register(PREFIX, ClaimId(1));
        // A removal that read the key before the join created it, and found nothing.
        claims.record_removed(&key, ClaimId(1), None, None);
        assert_ne!(claims.register(PREFIX, ClaimId(2)), key);
        claims.record_created(&key, ClaimId(1), 3);
        assert_eq!(claims.status(&key, ClaimId(1)), Some((3, false)));
    }

    #[test]
    fn a_delayed_release_reply_does_not_remove_a_claim_that_rejoined() {
        let claims = LocalClaims::default();
        let key = join(&claims, 1, 3);
        claims.record_removed(&key, ClaimId(1), Some(3), None);
        assert_eq!(join(&claims, 1, 8), key);
        claims.record_removed(&key, ClaimId(1), Some(3), None);
        assert_eq!(claims.status(&key, ClaimId(1)), Some((8, false)));
    }

    #[test]
    fn a_missing_key_is_forgotten_unless_a_join_may_still_create_it() {
        let claims = LocalClaims::default();
        let (joined, in_flight, doubtful) =
            (join(&claims, 1, 3), claims.register(PREFIX, ClaimId(2)), claims.register(PREFIX, ClaimId(3)));
        claims.record_failure(&doubtful, false, NOW);
        let mut end = Box::pin(claims.wait(&in_flight, ClaimId(2)).unwrap().end());
        let known = || [&joined, &in_flight, &doubtful].map(|key| claims.table().entries.contains_key(key));
        claims.record_missing(Moment::BOOT, |_| true);
        assert!(end.as_mut().now_or_never().is_some(), "it looks again");
        assert_eq!(known(), [false, true, true]);
        claims.record_missing(NOW, |_| true);
        assert_eq!(known(), [false, true, false]);
        claims.forget(|_| true);
        assert_eq!(known(), [false; 3]);
    }

    #[test]
    fn dropped_waiters_and_ended_sessions_leave_no_state() {
        let claims = LocalClaims::default();
        let one = join(&claims, 1, 3);
        let (first, second) = (claims.wait(&one, ClaimId(1)), claims.wait(&one, ClaimId(1)));
        drop(first);
        assert_eq!(claims.status(&one, ClaimId(1)), Some((3, true)));
        drop(second);
        assert_eq!(claims.status(&one, ClaimId(1)), Some((3, false)));
        claims.forget(|_| true);
        let table = claims.table();
        assert!(
            table.entries.is_empty()
                && table.keys.is_empty()
                && table.heads.is_empty()
                && table.free.is_empty()
        );
    }

    #[test]
    fn a_delayed_read_keeps_a_reused_keys_create_revision() {
        let claims = LocalClaims::default();
        let key = join(&claims, 1, 3);
        claims.record_removed(&key, ClaimId(1), Some(3), None);
        assert_eq!(claims.register(PREFIX, ClaimId(2)), key);
        let after_read = |claim, created| {
            claims.record_created(&key, ClaimId(claim), created);
            claims.status(&key, ClaimId(2)).map(|(created, _)| created)
        };
        assert_eq!(after_read(1, 3), None, "the new claim's join is in flight");
        assert_eq!(after_read(2, 8), Some(8));
        assert_eq!(after_read(1, 3), Some(8));
        assert_eq!(after_read(2, 9), Some(9), "a delayed join has created the key again");
        assert_eq!(after_read(2, 8), Some(9));
    }
}
