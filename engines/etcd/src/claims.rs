//! The registry of this client's claims and their keys, and local handoff between them.
//!
//! When this client deletes a contender that another of its contenders waits for, the same request reads the
//! new head of the queue, and the answer admits the successor. A claim that waits behind a local one
//! therefore needs no watch on the server.
//!
//! A key is reused by the next claim of the same lock and session. etcd keeps every deleted key until its
//! history is compacted and scans all of them whenever it reads a queue, so a new key per claim would make a
//! lock slower with every use.

use std::sync::{Mutex, MutexGuard, PoisonError};

use hashbrown::HashMap;
use leasehold_core::kit::ordered::Key;
use leasehold_core::{ClaimId, Moment};
use tokio::sync::oneshot;

use crate::messages::KeyValue;

/// Of how many locks the keys are remembered that can be used again.
const LOCKS_MAX: usize = 10_000;

/// From this position on, a claim uses markers. In a shorter queue, etcd's scan costs less than writing one.
pub(crate) const LONG_QUEUE: usize = 32;

/// What is directly ahead of a claim that has joined a long queue.
#[derive(Debug)]
enum Ahead {
    Nothing,
    Contender(KeyValue),
}

/// Who waits for what, and what has been seen.
#[derive(Debug, Default)]
pub(crate) struct LocalClaims(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// Our contenders by their keys.
    ours: HashMap<Key, LocalClaim>,
    /// The keys of our claims.
    keys: HashMap<ClaimId, Key>,
    /// Keys of ours that are free, by what the keys of that lock and session begin with.
    free: HashMap<String, Vec<Key>>,
    /// Contenders of ours that were seen to be the first of their line, and at which revision.
    first: HashMap<Key, (KeyValue, u64)>,
}

#[derive(Debug)]
struct LocalClaim {
    claim: ClaimId,
    /// What its key begins with.
    start: String,
    /// The revision that made it, once we have heard of that.
    made: Option<i64>,
    /// Nobody knows what became of a request for it. It may be made again until then, and come late.
    doubt: Option<Moment>,
    /// `None` in a short queue.
    ahead: Option<Ahead>,
    /// Who waits for its end.
    waiting: Vec<oneshot::Sender<()>>,
}

/// Waits for us to end a contender.
#[derive(Debug)]
pub(crate) struct Waiting<'a> {
    claims: &'a LocalClaims,
    key: Key,
    end: oneshot::Receiver<()>,
}

impl Table {
    /// This contender, if it is still the one of this claim.
    fn of(&mut self, key: &str, claim: ClaimId) -> Option<&mut LocalClaim> {
        self.ours.get_mut(key).filter(|ours| ours.claim == claim)
    }

    fn remove(&mut self, key: &str) -> Option<(Key, LocalClaim)> {
        let (key, ours) = self.ours.remove_entry(key)?;
        self.keys.remove(&ours.claim);
        self.first.remove(&key);
        Some((key, ours))
    }

    /// Forgets a contender, which wakes its waiters. Its key is reused unless a late request may still create it.
    fn recycle(&mut self, key: &str) {
        let Some((key, ours)) = self.remove(key).filter(|(_, ours)| ours.doubt.is_none()) else { return };
        if self.free.len() >= LOCKS_MAX {
            self.free.clear();
        }
        self.free.entry(ours.start).or_default().push(key);
    }
}

impl LocalClaims {
    fn table(&self) -> MutexGuard<'_, Table> {
        // Nothing in here panics half-way.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This claim is about to have a contender: its key, which begins with `start` and is the same however often this is asked.
    pub(crate) fn begin(&self, start: &str, claim: ClaimId) -> Key {
        let table = &mut *self.table();
        if let Some(key) = table.keys.get(&claim).cloned() {
            if key.starts_with(start) {
                return key;
            }
            // That of another session: under this one nobody would take it for a contender.
            table.remove(&key);
        }
        let free = table.free.get_mut(start).and_then(Vec::pop);
        let key = free.unwrap_or_else(|| {
            // Of a claim that comes a second time, late, another one may have the key.
            let names = (0..).map(|nth| Key::from(format!("{start}{}", ClaimId(claim.0.wrapping_add(nth)))));
            let mut unused = names.filter(|key| !table.ours.contains_key(key));
            unused.next().expect("there are more names than claims")
        });
        let ours = LocalClaim {
            claim,
            start: start.to_owned(),
            made: None,
            doubt: None,
            ahead: None,
            waiting: Vec::new(),
        };
        table.ours.insert(Key::clone(&key), ours);
        table.keys.insert(claim, Key::clone(&key));
        key
    }

    /// It stands, since this revision.
    pub(crate) fn came(&self, key: &str, made: i64) {
        if let Some(ours) = self.table().ours.get_mut(key) {
            ours.made = Some(made);
        }
    }

    /// A request did not report the key as created. Unless it certainly did `nothing`, it may still create the key until `until`.
    pub(crate) fn failed(&self, key: &str, nothing: bool, until: Moment) {
        let mut table = self.table();
        match table.ours.get_mut(key) {
            Some(ours) if !nothing || ours.doubt.is_some() => ours.doubt = Some(until),
            _ => table.recycle(key),
        }
    }

    /// The claim of this contender of ours, unless what stands there now may be something that came late.
    pub(crate) fn claim(&self, key: &str, now: Moment) -> Option<ClaimId> {
        let certain = |ours: &&LocalClaim| ours.doubt.is_none_or(|until| until <= now);
        self.table().ours.get(key).filter(certain).map(|ours| ours.claim)
    }

    /// The revision that made this contender, if it is ours and that is known, and whether somebody waits for its end.
    pub(crate) fn standing(&self, key: &str, claim: ClaimId) -> Option<(i64, bool)> {
        let mut table = self.table();
        let ours = table.of(key, claim)?;
        Some((ours.made?, !ours.waiting.is_empty()))
    }

    /// The create revision of this claim's key, unless a late request may have created the key again.
    pub(crate) fn created(&self, claim: ClaimId) -> Option<i64> {
        let table = self.table();
        table.ours.get(table.keys.get(&claim)?).filter(|ours| ours.doubt.is_none())?.made
    }

    /// Records what is ahead of this client's claims in a part of a queue, which starts behind `unread` other keys.
    pub(crate) fn observe(&self, unread: usize, queue: &[KeyValue]) {
        let mut table = self.table();
        for (at, kv) in queue.iter().enumerate().skip(usize::from(unread > 0)) {
            if let Ok(key) = std::str::from_utf8(&kv.key)
                && let Some(ours) = table.ours.get_mut(key)
                && ours.made == Some(kv.create_revision)
                && (unread + at >= LONG_QUEUE || ours.ahead.is_some())
            {
                ours.ahead = Some(queue[..at].last().cloned().map_or(Ahead::Nothing, Ahead::Contender));
            }
        }
    }

    /// The key of a claim in a long queue, and the contender that was directly ahead of it.
    pub(crate) fn predecessor(&self, claim: ClaimId) -> Option<(Key, KeyValue)> {
        let table = self.table();
        let key = table.keys.get(&claim)?;
        let Some(Ahead::Contender(predecessor)) = &table.ours.get(key)?.ahead else { return None };
        Some((Key::clone(key), predecessor.clone()))
    }

    /// Whether this contender has reached the head of a long queue. It says so only once, because etcd refuses a marker when its
    /// database is full, and the retry must then do without.
    pub(crate) fn take_head(&self, key: &str, claim: ClaimId) -> bool {
        let mut table = self.table();
        let ours = table.of(key, claim).filter(|ours| ours.doubt.is_none());
        matches!(ours.and_then(|ours| ours.ahead.take()), Some(Ahead::Nothing))
    }

    /// Somebody waits for the end of this contender; `None` if it is not one of ours, or has ended.
    pub(crate) fn wait(&self, key: &str, claim: ClaimId) -> Option<Waiting<'_>> {
        let (tell, end) = oneshot::channel();
        self.table().of(key, claim)?.waiting.push(tell);
        Some(Waiting { claims: self, key: key.into(), end })
    }

    /// This contender of ours is gone, the one that was made at this revision if that was known; then this one of ours was the
    /// first, at this revision.
    pub(crate) fn ended(&self, key: &str, claim: ClaimId, made: Option<i64>, first: Option<(KeyValue, u64)>) {
        let table = &mut *self.table();
        if let Some((kv, at)) = first
            && let Ok(key) = std::str::from_utf8(&kv.key)
            && table.ours.contains_key(key)
        {
            table.first.insert(key.into(), (kv, at));
        }
        // If it had ended before, its key may be that of another one now, or its claim has come a second time. And of one
        // whose request is under way, whoever sent that hears what comes of it: were its key given on, two could meet there.
        let is_it = |ours: &mut LocalClaim| ours.made == made && (made.is_some() || ours.doubt.is_some());
        if table.of(key, claim).is_some_and(is_it) {
            table.recycle(key);
        }
    }

    /// None of our contenders stands of which this is so. One of which that is not yet certain is kept, but whoever waits for
    /// it looks again.
    pub(crate) fn missed(&self, now: Moment, so: impl Fn(&str) -> bool) {
        let table = &mut *self.table();
        let missed: Vec<_> = table.ours.keys().filter(|key| so(key)).map(Key::clone).collect();
        for key in missed {
            let Some(ours) = table.ours.get_mut(&key) else { continue };
            ours.waiting.clear();
            if ours.made.is_some() || ours.doubt.is_some_and(|until| until <= now) {
                table.remove(&key);
            }
        }
    }

    /// A session is over, whose keys are those of which this is so.
    pub(crate) fn forget(&self, so: impl Fn(&str) -> bool) {
        let table = &mut *self.table();
        // Whoever waits is told by that.
        table.ours.retain(|key, _| !so(key));
        table.keys.retain(|_, key| !so(key));
        table.first.retain(|key, _| !so(key));
        table.free.retain(|_, keys| keys.first().is_some_and(|key| !so(key)));
    }

    /// What was seen of the contender of this claim, if it is the first of its line.
    pub(crate) fn take_first(&self, claim: ClaimId) -> Option<(KeyValue, u64)> {
        let table = &mut *self.table();
        let key = table.keys.get(&claim)?;
        let (kv, at) = table.first.remove(key)?;
        // It may have been told late, of the one that had the key before.
        (table.ours.get(key)?.made == Some(kv.create_revision)).then_some((kv, at))
    }
}

impl Waiting<'_> {
    /// Returns when it has ended.
    pub(crate) async fn end(mut self) {
        // That nobody can tell any more is the news.
        let _ = (&mut self.end).await;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.end.close();
        let mut table = self.claims.table();
        if let Some(ours) = table.ours.get_mut(&self.key) {
            ours.waiting.retain(|tell| !tell.is_closed());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const START: &str = "lock/r/1-";
    const NOW: Moment = Moment::from_nanos(10);

    fn seen(key: &str, made: i64) -> Option<(KeyValue, u64)> {
        Some((KeyValue { key: key.into(), create_revision: made, lease: 1, ..KeyValue::default() }, 7))
    }

    /// A contender that stands.
    fn stand(claims: &LocalClaims, claim: u128, made: i64) -> Key {
        let key = claims.begin(START, ClaimId(claim));
        claims.came(&key, made);
        key
    }

    #[test]
    fn whoever_waits_is_told_and_finds_who_is_first() {
        let claims = LocalClaims::default();
        let (one, two) = (stand(&claims, 1, 3), stand(&claims, 2, 4));
        assert!(claims.wait(&one, ClaimId(9)).is_none(), "it is not ours");
        assert_eq!(claims.standing(&one, ClaimId(1)), Some((3, false)));
        let mut end = Box::pin(claims.wait(&one, ClaimId(1)).unwrap().end());
        assert_eq!(claims.standing(&one, ClaimId(1)), Some((3, true)));
        assert!(end.as_mut().now_or_never().is_none());
        claims.ended(&one, ClaimId(1), Some(3), seen(&two, 4));
        assert!(end.as_mut().now_or_never().is_some());
        assert!(claims.wait(&one, ClaimId(1)).is_none(), "it has ended");
        assert_eq!(claims.take_first(ClaimId(2)), seen(&two, 4));
        assert_eq!(claims.take_first(ClaimId(2)), None);
    }

    #[test]
    fn a_key_goes_on_to_the_next_claim_and_nothing_late_concerns_that() {
        let claims = LocalClaims::default();
        let key = stand(&claims, 1, 3);
        assert_eq!(claims.begin(START, ClaimId(1)), key, "however often it is asked");
        claims.ended(&key, ClaimId(1), Some(3), None);
        assert_ne!(claims.begin("lock/other/1-", ClaimId(5)), key);
        assert_eq!(stand(&claims, 2, 8), key);
        assert_ne!(claims.begin(START, ClaimId(3)), key, "it is in use");
        assert_ne!(claims.begin(START, ClaimId(1)), key, "also if it is named after this one");
        // What is heard late of the one before.
        claims.ended(&key, ClaimId(1), Some(3), seen(&key, 3));
        assert!(claims.wait(&key, ClaimId(1)).is_none() && claims.standing(&key, ClaimId(1)).is_none());
        assert_eq!(claims.take_first(ClaimId(2)), None);
        assert_eq!(
            (claims.claim(&key, NOW), claims.standing(&key, ClaimId(2))),
            (Some(ClaimId(2)), Some((8, false)))
        );
    }

    #[test]
    fn a_key_of_which_something_may_come_late_is_not_used_again() {
        let claims = LocalClaims::default();
        let key = claims.begin(START, ClaimId(1));
        claims.failed(&key, false, NOW);
        claims.failed(&key, true, NOW);
        assert_eq!(stand(&claims, 1, 3), key, "it is made again");
        let known = [Moment::BOOT, NOW].map(|now| claims.claim(&key, now));
        assert_eq!(known, [None, Some(ClaimId(1))], "it may have been made anew until then");
        claims.ended(&key, ClaimId(1), Some(3), None);
        assert_ne!(claims.begin(START, ClaimId(2)), key);
        let never = claims.begin(START, ClaimId(3));
        claims.failed(&never, true, NOW);
        assert_eq!(claims.claim(&never, NOW), None);
        assert_eq!(claims.begin(START, ClaimId(4)), never, "nothing was written, so it is reused");
    }

    #[test]
    fn the_key_of_one_that_is_on_its_way_is_not_given_on() {
        let claims = LocalClaims::default();
        let key = claims.begin(START, ClaimId(1));
        // By somebody who looked before it came, and found nothing there.
        claims.ended(&key, ClaimId(1), None, None);
        assert_ne!(claims.begin(START, ClaimId(2)), key);
        claims.came(&key, 3);
        assert_eq!(claims.standing(&key, ClaimId(1)), Some((3, false)));
    }

    #[test]
    fn what_is_heard_late_of_a_claim_that_came_a_second_time_ends_nothing() {
        let claims = LocalClaims::default();
        let key = stand(&claims, 1, 3);
        claims.ended(&key, ClaimId(1), Some(3), None);
        assert_eq!(stand(&claims, 1, 8), key);
        claims.ended(&key, ClaimId(1), Some(3), None);
        assert_eq!(claims.standing(&key, ClaimId(1)), Some((8, false)));
    }

    #[test]
    fn what_is_missed_is_forgotten_unless_it_may_still_come() {
        let claims = LocalClaims::default();
        let (stood, comes, doubtful) =
            (stand(&claims, 1, 3), claims.begin(START, ClaimId(2)), claims.begin(START, ClaimId(3)));
        claims.failed(&doubtful, false, NOW);
        let mut end = Box::pin(claims.wait(&comes, ClaimId(2)).unwrap().end());
        let known = || [&stood, &comes, &doubtful].map(|key| claims.table().ours.contains_key(key));
        claims.missed(Moment::BOOT, |_| true);
        assert!(end.as_mut().now_or_never().is_some(), "it looks again");
        assert_eq!(known(), [false, true, true]);
        claims.missed(NOW, |_| true);
        assert_eq!(known(), [false, true, false]);
        claims.forget(|_| true);
        assert_eq!(known(), [false; 3]);
    }

    #[test]
    fn nothing_is_kept_of_those_who_go_away() {
        let claims = LocalClaims::default();
        let one = stand(&claims, 1, 3);
        let (first, second) = (claims.wait(&one, ClaimId(1)), claims.wait(&one, ClaimId(1)));
        drop(first);
        assert_eq!(claims.standing(&one, ClaimId(1)), Some((3, true)));
        drop(second);
        assert_eq!(claims.standing(&one, ClaimId(1)), Some((3, false)));
        claims.forget(|_| true);
        let table = claims.table();
        assert!(
            table.ours.is_empty() && table.keys.is_empty() && table.first.is_empty() && table.free.is_empty()
        );
    }
}
