//! Gives the machine every short order of events, and checks it against a model that only records what has happened.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use leasehold::Name;

use super::retake::{Plan, Wanted, Within, plan};
use super::state::Reason::{MayHaveWritten, ReenteredUntilEnd, UntilEnd, Wrote};
use super::state::{Effect, Id, Lock, Machine, Reason};
use crate::Kind;

const TTL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Event {
    Report(usize, usize, Reason),
    EndBlock(usize),
    Retake(usize, usize),
    /// A call of the lock's job for another occurrence.
    NextRun(usize, usize),
    /// A TTL passes, and a caller waits for the lock.
    Waiter(usize),
    Savepoint(usize, &'static str),
    Release(usize, &'static str),
    RollBackTo(usize, &'static str),
    /// Transaction 1 is a session, whose pending changes are written in transaction 0.
    Flush,
    Prepare(usize),
    Commit(usize),
    Rollback(usize),
}

#[derive(Clone, Copy, PartialEq, Hash)]
enum Entry {
    Savepoint(&'static str),
    /// A report under a lock, and whether that lock has been kept since.
    Report(usize, Reason, bool),
}

#[derive(Clone, Default, Hash)]
struct World {
    machine: Machine,
    undo_releases: bool,
    is_in_block: [bool; 2],
    has_ended: [bool; 2],
    /// Whether a rollback has undone a write of the lock's job after its block.
    must_fail: [bool; 2],
    is_undone: [bool; 2],
    /// Whether a transaction has certainly written under the lock.
    may_fail: [bool; 2],
    /// What each transaction has done and not undone; `None` after its end.
    logs: [Option<Vec<Entry>>; 2],
    is_prepared: [bool; 2],
}

fn names(lock: usize) -> Vec<Name> {
    vec![Name::new(["a", "b"][lock]).unwrap()]
}

impl World {
    fn new(undo_releases: bool) -> Self {
        let mut world = Self {
            undo_releases,
            is_in_block: [true; 2],
            logs: [Some(Vec::new()), Some(Vec::new())],
            ..Self::default()
        };
        (0..2).for_each(|id| world.machine.begin(id, undo_releases));
        world
    }

    fn log(&mut self, transaction: usize) -> Option<&mut Vec<Entry>> {
        self.logs[transaction].as_mut().filter(|_| !self.is_prepared[transaction])
    }

    fn undo(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            if let Entry::Report(lock, Wrote, true) = entry {
                self.must_fail[lock] = true;
            }
        }
    }

    /// Returns `None` if the event cannot happen now.
    fn apply(&mut self, event: Event) -> Option<()> {
        let id = |index: usize| index as Id;
        match event {
            Event::Report(transaction, lock, reason) => {
                self.is_in_block[lock].then_some(())?;
                let log = self.log(transaction)?;
                log.iter()
                    .all(|entry| !matches!(entry, Entry::Report(l, r, _) if (*l, *r) == (lock, reason)))
                    .then_some(())?;
                log.push(Entry::Report(lock, reason, false));
                self.may_fail[lock] |= matches!(reason, Wrote | UntilEnd);
                if !self.machine.locks.contains_key(&id(lock)) {
                    self.machine.follow(
                        id(lock),
                        Lock { names: names(lock), is_exclusive: true, is_in_block: true, ..Lock::default() },
                    );
                }
                self.machine.tie(id(transaction), id(lock), reason);
            }
            Event::EndBlock(lock) => {
                std::mem::take(&mut self.is_in_block[lock]).then_some(())?;
                self.machine.set_in_block(id(lock), false);
            }
            Event::Retake(transaction, lock) | Event::NextRun(transaction, lock) => {
                let is_own = self
                    .log(transaction)?
                    .iter()
                    .any(|entry| matches!(entry, Entry::Report(own, ..) if *own == lock));
                let (names, within) =
                    (names(lock), Within { own: vec![id(transaction)], ..Within::default() });
                let kind = if matches!(event, Event::Retake(..)) { Kind::Mutex } else { Kind::Job };
                let (timeout, at_least, is_reentrant) = (Some(TTL), Duration::ZERO, false);
                let wanted = Wanted {
                    kind,
                    names: &names,
                    reservation: None,
                    timeout,
                    at_least,
                    is_reentrant,
                    client: 0,
                    owner: 1,
                    within: &within,
                };
                match plan(&wanted, &self.machine.find(&wanted)) {
                    Plan::Share(_) => {
                        assert!(
                            !self.is_in_block[lock] && !self.has_ended[lock],
                            "a lock was lent that is not free"
                        );
                        assert!(
                            is_own || !self.undo_releases || self.logs[1].is_none(),
                            "a lock was lent to a stranger"
                        );
                        self.is_in_block[lock] = true;
                        self.machine.lend(id(lock), &wanted);
                    }
                    Plan::Job(kept) if self.machine.let_go(kept, &within) => {
                        self.log(transaction)?.retain(
                            |entry| !matches!(entry, Entry::Report(own, MayHaveWritten, _) if *own == lock),
                        );
                    }
                    _ => return None,
                }
            }
            Event::Waiter(lock) => {
                self.machine.now = self.machine.now + TTL;
                let has_given_way = self.machine.give_way(id(lock), TTL, "waiter");
                let is_explicit = |entry: &Entry| matches!(entry, Entry::Report(own, UntilEnd | ReenteredUntilEnd, _) if *own == lock);
                let is_needed =
                    self.is_in_block[lock] || self.logs.iter().flatten().flatten().any(is_explicit);
                assert!(!(has_given_way && is_needed), "a lock has given way while it was in use");
                has_given_way.then_some(())?;
            }
            Event::Savepoint(transaction, name) => {
                self.log(transaction)?.push(Entry::Savepoint(name));
                self.machine.set_savepoint(id(transaction), name);
            }
            Event::Release(transaction, name) => {
                let log = self.log(transaction)?;
                let mut later =
                    log.split_off(log.iter().rposition(|entry| *entry == Entry::Savepoint(name))?);
                later.retain(|entry| matches!(entry, Entry::Report(..)));
                log.extend(later);
                self.machine.release_savepoint(id(transaction), name);
            }
            Event::RollBackTo(transaction, name) => {
                let log = self.log(transaction)?;
                let later =
                    log.split_off(log.iter().rposition(|entry| *entry == Entry::Savepoint(name))? + 1);
                // An explicit request outlasts the savepoint.
                let (undone, rest): (Vec<_>, _) = later
                    .into_iter()
                    .partition(|entry| !matches!(entry, Entry::Report(_, UntilEnd | ReenteredUntilEnd, _)));
                log.extend(rest);
                let has_earlier = |lock| {
                    log.iter()
                        .any(|entry| matches!(entry, Entry::Report(own, Wrote | UntilEnd, _) if *own == lock))
                };
                let undone = undone
                    .into_iter()
                    .filter(|entry| matches!(entry, Entry::Report(lock, ..) if !has_earlier(*lock)))
                    .collect();
                self.undo(undone);
                self.machine.roll_back_to(id(transaction), name);
            }
            Event::Flush => {
                self.log(0)?;
                let is_pending = |entry: &Entry| matches!(entry, Entry::Report(_, Wrote, _));
                let pending =
                    self.log(1).filter(|log| !log.is_empty() && log.iter().all(is_pending))?.clone();
                self.log(0)?.extend(pending);
                self.logs[1] = None;
                self.machine.pass_on(1, 0);
                self.machine.end(1, true);
            }
            Event::Prepare(transaction) => {
                self.log(transaction)?;
                self.machine.prepare(id(transaction)).ok()?;
                self.is_prepared[transaction] = true;
            }
            Event::Commit(transaction) => {
                self.logs[transaction].take().filter(|_| self.is_prepared[transaction])?;
                self.machine.end(id(transaction), true);
            }
            Event::Rollback(transaction) => {
                let log = self.logs[transaction].take()?;
                self.undo(log);
                self.machine.end(id(transaction), false);
            }
        }
        self.check();
        Some(())
    }

    fn check(&mut self) {
        for effect in std::mem::take(&mut self.machine.effects) {
            if let Effect::Free { lock, is_undone } = effect {
                self.is_undone[lock as usize] |= is_undone;
            }
        }
        for lock in 0..2 {
            let is_explicit = |entry: &Entry| matches!(entry, Entry::Report(own, UntilEnd | ReenteredUntilEnd, _) if *own == lock);
            let is_idle = !self.is_in_block[lock] && !self.logs.iter().flatten().flatten().any(is_explicit);
            self.has_ended[lock] = !self.is_in_block[lock] && !self.machine.locks.contains_key(&(lock as Id));
            for (transaction, log) in self.logs.iter_mut().enumerate() {
                for entry in log.iter_mut().flatten() {
                    let Entry::Report(own, _, is_kept) = entry else { continue };
                    *is_kept |= *own == lock && is_idle;
                    if *own == lock && self.has_ended[lock] {
                        let may_commit = self.is_prepared[transaction]
                            || self.machine.clone().prepare(transaction as Id).is_ok();
                        assert!(!may_commit, "a lock has ended before a transaction that can commit");
                    }
                }
            }
            let has_ended = self.has_ended[lock];
            assert!(
                has_ended || self.is_in_block[lock] || self.logs.iter().any(Option::is_some),
                "a lock has leaked"
            );
            assert!(
                !has_ended || !self.must_fail[lock] || self.is_undone[lock],
                "a job has succeeded without its writes"
            );
            assert!(!self.is_undone[lock] || self.may_fail[lock], "a guess has failed a job");
        }
    }
}

/// Returns the number of different states that up to `depth` of these events reach.
fn search(events: &[Event], depth: usize, undo_releases: bool) -> usize {
    let (mut seen, mut frontier) = (HashSet::new(), vec![(World::new(undo_releases), Vec::new())]);
    for _ in 0..depth {
        for (world, trace) in std::mem::take(&mut frontier) {
            for event in events {
                let mut next = world.clone();
                let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| next.apply(*event)));
                if result.unwrap_or_else(|_| panic!("after {trace:?} and {event:?}")).is_some() {
                    let mut hasher = DefaultHasher::new();
                    next.hash(&mut hasher);
                    if seen.insert(hasher.finish()) {
                        frontier.push((next, [&trace[..], &[*event]].concat()));
                    }
                }
            }
        }
    }
    seen.len()
}

fn events(transactions: usize, locks: usize, savepoints: &[&'static str]) -> Vec<Event> {
    let mut events = vec![Event::Flush, Event::Report(0, 0, ReenteredUntilEnd)];
    for lock in 0..locks {
        events.extend([Event::EndBlock(lock), Event::Waiter(lock)]);
    }
    for at in 0..transactions {
        events.extend([Event::Prepare(at), Event::Commit(at), Event::Rollback(at)]);
        for name in savepoints {
            events.extend([
                Event::Savepoint(at, name),
                Event::Release(at, name),
                Event::RollBackTo(at, name),
            ]);
        }
        for lock in 0..locks {
            events.extend([Wrote, MayHaveWritten, UntilEnd].map(|reason| Event::Report(at, lock, reason)));
            events.extend([Event::Retake(at, lock), Event::NextRun(at, lock)]);
        }
    }
    events
}

#[test]
fn no_lock_ends_before_a_transaction_that_wrote_under_it() {
    assert!(search(&events(2, 1, &[]), 9, true) > 1000);
    assert!(search(&events(2, 2, &[]), 5, true) > 1000);
}

#[test]
fn nor_does_one_with_savepoints() {
    for undo_releases in [true, false] {
        assert!(search(&events(1, 1, &["x", "y"]), 7, undo_releases) > 1000);
        assert!(search(&events(1, 2, &["x"]), 6, undo_releases) > 1000);
    }
}

#[test]
fn only_a_new_name_restarts_the_time_for_giving_way() {
    let mut world = World::new(true);
    for event in [Event::Report(0, 0, Wrote), Event::EndBlock(0)] {
        world.apply(event).unwrap();
    }
    for patience in [TTL, TTL / 2, Duration::ZERO] {
        world.machine.now = world.machine.now + TTL / 2;
        world.machine.note_grant(0, &names(1));
        assert_eq!(world.machine.patience(0, TTL), patience);
    }
}
