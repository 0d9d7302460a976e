//! Decides what a request gets from the locks that its caller's transactions keep. It is part of the machine, and does no I/O.

use std::time::Duration;

use leasehold::{Name, Token};

use super::state::{Id, Lock, Machine, Tie};
use crate::Kind;

/// The transactions of a request's caller.
#[derive(Clone, Default)]
pub struct Within {
    /// Those whose kept locks the caller may take again.
    pub own: Vec<u64>,
    /// Those that cannot end while the caller waits.
    pub suspended: Vec<u64>,
    /// Whether the caller wants the lock until their end, and so shares one that they already hold in that way.
    pub is_until_end: bool,
}

pub(super) struct Wanted<'a> {
    pub(super) kind: Kind,
    pub(super) names: &'a [Name],
    /// The token of the reservation under which the caller wants to work.
    pub(super) reservation: Option<Token>,
    pub(super) timeout: Option<Duration>,
    pub(super) at_least: Duration,
    pub(super) is_reentrant: bool,
    pub(super) client: usize,
    pub(super) owner: u64,
    pub(super) within: &'a Within,
}

/// What a lock that has the wanted name means for a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Match {
    Share,
    /// Its minimum hold outlasts the timeout.
    Early,
    /// The caller's own block has it.
    Nested,
    Suspended(Id),
}

/// The index of a wanted name, the acquisition that has it, and what that means.
pub(super) type Found = (usize, Id, Match);

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Plan {
    /// Ask the engine as usual.
    Acquire,
    /// Take these names from these acquisitions, and ask the engine for the others.
    Share(Vec<(usize, Id)>),
    /// Ask the engine only whether this is the occurrence that the transaction has run.
    Job(Id),
    Busy,
    Deadlock(usize),
    Suspended(usize, Id),
}

impl Machine {
    /// The kept locks that have a wanted name. The caller must remove those of another engine.
    pub(super) fn find(&self, wanted: &Wanted<'_>) -> Vec<Found> {
        let mut found = Vec::new();
        for (index, name) in wanted.names.iter().enumerate() {
            for id in self.named(name) {
                found.extend(self.judge(&self.locks[&id], wanted).map(|verdict| (index, id, verdict)));
            }
        }
        found
    }

    fn judge(&self, lock: &Lock, wanted: &Wanted<'_>) -> Option<Match> {
        let own: Vec<&Tie> = wanted.within.own.iter().filter_map(|id| lock.ties.get(id)).collect();
        let is_named = matches!(wanted.kind, Kind::Mutex | Kind::Read | Kind::Write | Kind::All);
        if matches!(wanted.kind, Kind::Permits | Kind::Campaign)
            || !lock.is_exclusive && wanted.kind != Kind::Read
            || wanted.reservation.is_some() && wanted.reservation != lock.reservation
        {
            return None;
        }
        if lock.borrower == Some(wanted.owner) && wanted.is_reentrant {
            return Some(Match::Share);
        }
        // A try through another client stands for another caller, for example in a test of exclusion.
        if wanted.timeout == Some(Duration::ZERO) && wanted.client != lock.client {
            return None;
        }
        if is_named && wanted.within.is_until_end && own.iter().any(|tie| tie.is_explicit) {
            return Some(Match::Share);
        }
        if lock.borrower == Some(wanted.owner) {
            return (wanted.kind != Kind::Pool && wanted.timeout.is_none()).then_some(Match::Nested);
        }
        if wanted.kind == Kind::Job && !own.is_empty() {
            return (!lock.is_in_block).then_some(Match::Share);
        }
        if lock.is_in_use() {
            return None;
        }
        if own.is_empty() {
            let keeper = wanted.within.suspended.iter().find(|id| lock.ties.contains_key(id))?;
            return (wanted.kind != Kind::Pool).then_some(Match::Suspended(*keeper));
        }
        let is_early = wanted.timeout.is_some_and(|timeout| lock.held_until.since(self.now) > timeout);
        Some(if is_early { Match::Early } else { Match::Share })
    }

    /// Starts a block of `wanted` on a kept lock.
    pub(super) fn lend(&mut self, id: Id, wanted: &Wanted<'_>) {
        let Some(lock) = self.locks.get_mut(&id) else { return };
        lock.was_lent = true;
        if !lock.is_in_use() {
            lock.borrower = Some(wanted.owner).filter(|owner| *owner != 0);
            lock.held_until = lock.held_until.max(self.now + wanted.at_least);
        }
        self.set_in_block(id, true);
    }

    /// Frees a lock that only a guess keeps for the caller, because a guess must not refuse the next run of a job.
    pub(super) fn let_go(&mut self, id: Id, within: &Within) -> bool {
        let Some(lock) = self.locks.get(&id) else { return true };
        let is_callers = |keeper: &Id| within.own.contains(keeper) && self.is_open(*keeper);
        let is_loose = !lock.is_in_use() && !lock.is_undecided() && lock.ties.keys().all(is_callers);
        if is_loose {
            within.own.iter().for_each(|keeper| self.untie(*keeper, id, true));
            self.review(id);
        }
        is_loose
    }
}

pub(super) fn plan(wanted: &Wanted<'_>, found: &[Found]) -> Plan {
    let mut shared: Vec<_> = found.iter().filter(|it| it.2 == Match::Share).map(|it| (it.0, it.1)).collect();
    shared.dedup_by_key(|it| it.0);
    if wanted.kind == Kind::Pool {
        return match shared.first() {
            Some(member) => Plan::Share(vec![*member]),
            None if found.len() == wanted.names.len() => Plan::Busy,
            None => Plan::Acquire,
        };
    }
    match (found.iter().find(|it| it.2 != Match::Share), shared.first()) {
        (Some(&(index, _, Match::Nested)), _) => Plan::Deadlock(index),
        (Some(&(index, _, Match::Suspended(keeper))), _) => Plan::Suspended(index, keeper),
        (Some(_), _) => Plan::Busy,
        (None, None) => Plan::Acquire,
        (None, Some(&(_, id))) if wanted.kind == Kind::Job => Plan::Job(id),
        (None, Some(_)) => Plan::Share(shared),
    }
}
