//! What must be done for a line to be as the rule has it: pure, and done as one transaction or not at all.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_core::kit::ordered::Key;
use leasehold_core::{ClaimId, Name};

use crate::keys::Keys;
use crate::queue::{Lock, Position, Seen, key};
use crate::record::Record;
use crate::wire::{LOCK_FLAGS, Op};

/// The most claims that one transaction lets in beside the first, and the most sessions that it tells but one: all of it must
/// fit into one.
const AT_ONCE: usize = 12;

/// The most successors that a handoff passes on. They make each notification longer, and the queue is read once for all of them.
const SUCCESSORS_MAX: usize = 32;

/// A waiter's queue key, without the queue's prefix, and the index that created it.
pub(crate) type Successor = (String, u64);

/// The notifications to send, by session: the contenders that are gone or should recheck their standing.
pub(crate) type Notifications = BTreeMap<Arc<str>, Vec<Key>>;

/// What is to be done.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) ops: Vec<Op>,
    pub(crate) notifications: Notifications,
    /// Whose claims are let in, or given the lock's own key.
    pub(crate) admits: Vec<Arc<str>>,
    /// Who is let in; the token of all of them is the index of the transaction.
    pub(crate) let_in: Vec<Key>,
    /// What is seen once it is done, where that is known: then the lock's own key has the index of the transaction.
    pub(crate) then: Option<Seen>,
    /// In a handoff between exclusive claims, the exclusive claims that wait directly behind the new holder, in order.
    pub(crate) successors: Vec<Successor>,
}

/// Who goes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Leaving<'a> {
    pub(crate) session: &'a str,
    pub(crate) claim: ClaimId,
}

impl Leaving<'_> {
    pub(crate) fn is(&self, stand: &Position<'_>) -> bool {
        **stand.session == *self.session && stand.record.claim == self.claim
    }
}

/// How many of the first fit together. One that names another capacity than the first will be refused; nobody behind it
/// is let in before it has gone.
fn fitting(stands: &[Position<'_>]) -> usize {
    let Some(capacity) = stands.first().map(|first| first.record.capacity) else { return 0 };
    let mut taken = 0;
    stands
        .iter()
        .take_while(|stand| {
            taken += u64::from(stand.record.weight);
            stand.record.capacity == capacity && taken <= u64::from(capacity)
        })
        .count()
}

/// Those behind, for whom it matters that this one goes: who waits, up to the next that takes everything or a permit. Whoever
/// is behind that watches only that. One that has taken the lock's own key too early waits, too.
fn concerned<'a, 's>(behind: &'a [Position<'s>]) -> impl Iterator<Item = &'a Position<'s>> {
    let last =
        behind.iter().position(|stand| stand.takes_all() || stand.token.is_none() && stand.is_permit());
    behind[..last.map_or(behind.len(), |at| at + 1)]
        .iter()
        .filter(|stand| stand.token.is_none() || stand.queue_key.is_none())
}

/// What must be done, with or without somebody who goes; whoever is not there any more was the first.
pub(crate) fn plan(seen: &Seen, keys: &Keys, name: &Name, leaving: Option<Leaving<'_>>) -> Plan {
    let all = seen.stands();
    let goes = all.iter().position(|stand| leaving.is_some_and(|leaving| leaving.is(stand)));
    let staying: Vec<Position<'_>> =
        all.iter().enumerate().filter(|(at, _)| Some(*at) != goes).map(|(_, stand)| *stand).collect();
    let gone = goes.map(|at| all[at]);
    let heir = leaving.and_then(|leaving| seen.heir(leaving));
    let mut plan = Plan { then: heir.map(|heir| seen.handed_on(&heir)), ..Plan::default() };
    if heir.is_some() {
        let line = keys.line(name);
        let successors = staying[1..].iter().take(SUCCESSORS_MAX).map_while(|stand| {
            let queue_key = stand.queue_key.filter(|_| stand.takes_all())?;
            Some((queue_key.key.strip_prefix(&line)?.to_owned(), queue_key.created))
        });
        plan.successors = successors.collect();
    }
    if seen.foreign().is_none() {
        let first = plan.hand_on(seen, keys, name, &staying, gone.as_ref());
        plan.let_in(&staying[..fitting(&staying)], first);
        plan.move_up(&staying);
        if !plan.ops.is_empty()
            && first.is_none()
            && seen.holder().is_some()
            && gone.is_none_or(|g| g.queue_key.is_some())
        {
            // Nobody is let in beside a lock that has gone to somebody else meanwhile.
            plan.ops.extend(seen.lock.as_ref().map(|lock| Op::unchanged(&keys.lock(name), lock.index)));
        }
    }
    if let Some(leaving) = leaving {
        plan.see_off(seen, gone.as_ref(), leaving, &staying[goes.unwrap_or(0)..]);
    }
    plan
}

/// What must be done if this one goes while Consul gives the lock to nobody: the first in line takes it when it can.
pub(crate) fn without_heir(seen: &Seen, keys: &Keys, name: &Name, leaving: Leaving<'_>) -> Plan {
    let all = seen.stands();
    let goes = all.iter().position(|stand| leaving.is(stand));
    let gone = goes.map(|at| all[at]);
    let mut plan = Plan::default();
    if let (Some(holder), Some(lock)) = (gone.filter(|gone| gone.queue_key.is_none()), &seen.lock) {
        plan.leave_alone(&keys.lock(name), &holder, lock);
    }
    plan.see_off(seen, gone.as_ref(), leaving, &all[goes.map_or(0, |at| at + 1)..]);
    plan
}

impl Plan {
    /// The keys of one who goes go too, but for the lock's own, and those behind are told.
    fn see_off(
        &mut self,
        seen: &Seen,
        gone: Option<&Position<'_>>,
        leaving: Leaving<'_>,
        behind: &[Position<'_>],
    ) {
        if let Some(stand) = gone {
            let doubles = seen.doubles.iter().filter(|_| stand.queue_key.is_none());
            let queue_keys = stand.queue_key.into_iter().chain(doubles);
            self.ops.extend(queue_keys.flat_map(|queue_key| Op::remove(&queue_key.key, queue_key.index)));
        }
        for told in concerned(behind) {
            self.notify(told, key(leaving.session, leaving.claim));
        }
    }

    /// Whoever stands right behind the last permit that is let in is the first who waits now, and must watch the holders.
    fn move_up(&mut self, staying: &[Position<'_>]) {
        let Some(last) = self.let_in.last() else { return };
        let moved =
            |two: &&[Position<'_>]| two[0].is_permit() && two[0].token.is_none() && two[0].key() == *last;
        if let Some([permit, next]) = staying.windows(2).find(moved)
            && permit.session != next.session
        {
            // Beyond the sessions that are told anyway, for nobody would tell it later.
            self.notifications.entry(Arc::clone(next.session)).or_default().push(permit.key());
        }
    }

    /// Whether there may be more to let in than fits into one transaction.
    pub(crate) fn is_full(&self) -> bool {
        self.admits.len() >= AT_ONCE
    }

    fn notify(&mut self, told: &Position<'_>, key: Key) {
        if self.notifications.len() < AT_ONCE || self.notifications.contains_key(told.session) {
            let news = self.notifications.entry(Arc::clone(told.session)).or_default();
            // Thousands of a session's claims may have waited for the same one.
            if !news.contains(&key) {
                news.push(key);
            }
        }
    }

    fn admit(&mut self, stand: &Position<'_>) {
        self.admits.push(Arc::clone(stand.session));
        self.let_in.push(stand.key());
        self.notify(stand, stand.key());
    }

    /// The lock's own key goes to the first, unless whoever has it stays and may; tells who gets it.
    fn hand_on(
        &mut self,
        seen: &Seen,
        keys: &Keys,
        name: &Name,
        staying: &[Position<'_>],
        gone: Option<&Position<'_>>,
    ) -> Option<ClaimId> {
        let key = keys.lock(name);
        let holder = seen.holder();
        let stays = holder.filter(|_| gone.is_none_or(|gone| gone.queue_key.is_some()));
        let may = |holder: &Position<'_>| {
            staying[..fitting(staying)].iter().any(|stand| stand.record.claim == holder.record.claim)
        };
        if stays.as_ref().is_some_and(may) {
            return None;
        }
        let Some((first, queue_key)) = staying.first().and_then(|first| Some((first, first.queue_key?)))
        else {
            if let (Some(holder), Some(lock)) = (holder, &seen.lock) {
                self.leave_alone(&key, &holder, lock);
            }
            return None;
        };
        match (&seen.lock, &holder) {
            (None, _) => self.ops.push(Op::absent(&key)),
            (Some(lock), None) => self.ops.push(Op::unchanged(&key, lock.index)),
            (Some(lock), Some(holder)) => {
                self.ops.push(Op::unchanged(&key, lock.index));
                self.ops.push(Op::unlock(&key, holder.session, LOCK_FLAGS));
            }
        }
        self.ops.push(Op::lock(&key, first.session, LOCK_FLAGS, &seen.record_of_first(first).write()));
        self.ops.extend(Op::remove(&queue_key.key, queue_key.index));
        match first.token {
            None => self.admit(first),
            // It has been let in before, under a lock that has ended with the session of another.
            Some(_) => self.admits.push(Arc::clone(first.session)),
        }
        if let Some(early) = stays {
            self.put_back(keys, name, &early);
        }
        Some(first.record.claim)
    }

    /// Nobody is left: the key goes, unless others have used it, for then the number of its locks must not begin again.
    fn leave_alone(&mut self, key: &str, holder: &Position<'_>, lock: &Lock) {
        if holder.record.keep {
            self.ops.push(Op::unchanged(key, lock.index));
            self.ops.push(Op::unlock(key, holder.session, LOCK_FLAGS));
        } else {
            self.ops.push(Op::delete(key, lock.index));
        }
    }

    /// Somebody has taken the lock although others were waiting: it stands where it would stand if it had waited.
    fn put_back(&mut self, keys: &Keys, name: &Name, early: &Position<'_>) {
        let record = Record { token: None, joined: Some(early.joined), keep: false, ..early.record.clone() };
        let key = keys.put_back(name, early.session, early.record.claim);
        self.ops.push(Op::absent(&key));
        self.ops.push(Op::lock(&key, early.session, 0, &record.write()));
    }

    /// Marks those who fit and have not been let in yet.
    fn let_in(&mut self, fitting: &[Position<'_>], first: Option<ClaimId>) {
        let outside = fitting.iter().filter(|s| s.token.is_none() && Some(s.record.claim) != first);
        for stand in outside {
            let Some(queue_key) = stand.queue_key else { continue };
            if self.admits.len() >= AT_ONCE {
                return;
            }
            let record = Record { held: true, ..stand.record.clone() };
            self.ops.push(Op::replace(&queue_key.key, queue_key.index, 0, &record.write()));
            self.admit(stand);
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::Claim;
    use leasehold_core::claim::CAPACITY_MAX;
    use leasehold_core::url::EngineUrl;

    use super::*;
    use crate::claims::tests::claim;
    use crate::config::Config;
    use crate::wire::Entry;

    /// A key of a session, made and last changed at these indexes.
    fn entry(key: String, session: &str, record: &Record, (made, changed): (u64, u64)) -> Entry {
        use base64::Engine as _;
        let value = Some(base64::engine::general_purpose::STANDARD.encode(record.write()));
        let flags = if key.ends_with("/.lock") { LOCK_FLAGS } else { 0 };
        let session = Some(session.to_owned());
        Entry { key, value, flags, session, create_index: made, modify_index: changed, lock_index: 1 }
    }

    #[test]
    fn a_request_that_is_done_late_puts_no_holder_behind_who_waits() {
        let keys = Keys::of(&Config::from_url(EngineUrl::parse("consul://h").unwrap()).unwrap());
        let (one, two) = (claim(1), claim(2));
        let held = Record { joined: Some(5), ..Record::of(&one, 0) };
        let entries = [
            entry(keys.lock(&one.name), "a", &held, (3, 9)),
            entry(keys.queue_key(&one.name, "b", 0), "b", &Record::of(&two, 0), (7, 7)),
            // The request by which the holder had come, once more.
            entry(keys.queue_key(&one.name, "a", 0), "a", &Record::of(&one, 0), (20, 20)),
        ];
        let seen = Seen::read(&keys, &one.name, &entries, None).unwrap();
        assert_eq!(seen.stands().iter().map(|stand| stand.record.claim.0).collect::<Vec<_>>(), [1, 2]);
        assert!(plan(&seen, &keys, &one.name, None).ops.is_empty(), "the holder stays");
        // Both of its keys go with it.
        let leaving = Leaving { session: "a", claim: one.id };
        let gone = plan(&seen, &keys, &one.name, Some(leaving));
        assert!(gone.ops.iter().any(|op| op.key() == keys.queue_key(&one.name, "a", 0)));
        assert_eq!(gone.let_in, [key("b", two.id)]);
    }

    /// Each of two who go at once may have planned by a line that still had the other.
    #[test]
    fn who_goes_looks_again_if_somebody_has_come_or_has_gone_while_others_waited() {
        let keys = Keys::of(&Config::from_url(EngineUrl::parse("consul://h").unwrap()).unwrap());
        let name = claim(0).name;
        let queue_key = |nth: u32, held| {
            let record = Record { held, ..Record::of(&Claim { capacity: 4, ..claim(nth.into()) }, 0) };
            entry(keys.queue_key(&name, "a", nth), "a", &record, (nth.into(), nth.into()))
        };
        let outdated = |seen: &[Entry], there: &[Entry]| {
            Seen::read(&keys, &name, seen, None).unwrap().is_outdated(there, &keys.line(&name))
        };
        let line = [queue_key(1, true), queue_key(2, true), queue_key(3, false)];
        assert!(!outdated(&line, &line));
        assert!(outdated(&line[..2], &line), "one has come");
        assert!(outdated(&line, &line[1..]), "one has gone");
        assert!(!outdated(&line[..2], &line[1..2]), "nobody waited");
    }

    #[test]
    fn a_session_is_told_once_who_is_gone_however_many_of_its_readers_have_waited() {
        let keys = Keys::of(&Config::from_url(EngineUrl::parse("consul://h").unwrap()).unwrap());
        let of = |id, weight| Claim { weight, capacity: CAPACITY_MAX, ..claim(id) };
        let writer = of(0, CAPACITY_MAX);
        let mut entries = vec![entry(keys.lock(&writer.name), "a", &Record::of(&writer, 0), (1, 1))];
        for nth in 1..100 {
            let queue_key = keys.queue_key(&writer.name, "b", nth);
            let at = u64::from(nth) + 1;
            entries.push(entry(queue_key, "b", &Record::of(&of(u128::from(nth), 1), 0), (at, at)));
        }
        let seen = Seen::read(&keys, &writer.name, &entries, None).unwrap();
        let leaving = Leaving { session: "a", claim: writer.id };
        let plan = plan(&seen, &keys, &writer.name, Some(leaving));
        let told = [plan.let_in, vec![key("a", writer.id)]].concat();
        assert_eq!(plan.notifications, Notifications::from([("b".into(), told)]));
    }
}
