//! The decisions about locks in transactions. It does no I/O, and reads no clock.
//!
//! Its rule: no lock ends before a transaction that wrote under it, unless that transaction cannot commit. `search.rs` checks that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold::{Moment, Name, Token};

/// Identifies a transaction, or an acquisition by its serial number.
pub(crate) type Id = u64;

/// Why a transaction keeps a lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Reason {
    /// It has written under the lock, so a job depends on its commit.
    Wrote,
    /// It may have written under the lock. That is a guess, so it only delays the release.
    MayHaveWritten,
    /// The application has asked for the lock until the transaction's end.
    UntilEnd,
    /// The same through a re-entry, which does not decide the result of a job.
    ReenteredUntilEnd,
}

/// The reasons for which one transaction keeps one lock.
#[derive(Clone, Copy, Default, Hash)]
pub(super) struct Tie {
    pub(super) has_written: bool,
    may_have_written: bool,
    pub(super) is_explicit: bool,
    /// Whether the lock has outlasted its block for this transaction. Until then, the block itself learns of a loss or a rollback.
    is_kept: bool,
}

/// An acquisition that a transaction keeps, or that is lent.
#[derive(Clone, Default, Hash)]
pub(super) struct Lock {
    pub(super) names: Vec<Name>,
    /// Identifies the client that has acquired it.
    pub(super) client: usize,
    pub(super) is_exclusive: bool,
    /// The token of the reservation under which it works.
    pub(super) reservation: Option<Token>,
    pub(super) is_in_block: bool,
    /// When its minimum hold ends.
    pub(super) held_until: Moment,
    /// The owner who has taken it again, and still uses it.
    pub(super) borrower: Option<u64>,
    /// Whether it has been lent, so that its first caller is not the only one who relies on it.
    pub(super) was_lent: bool,
    pub(super) ties: BTreeMap<Id, Tie>,
    /// Whether writes that its job depends on have been rolled back.
    pub(super) is_undone: bool,
    /// When its last use ended, if it is not in use.
    pub(super) idle_since: Option<Moment>,
}

impl Lock {
    pub(super) fn is_in_use(&self) -> bool {
        self.is_in_block || self.ties.values().any(|tie| tie.is_explicit)
    }

    /// Whether the result of its job waits for a transaction.
    pub(super) fn is_undecided(&self) -> bool {
        self.is_undone || self.ties.values().any(|tie| tie.has_written || tie.is_explicit)
    }
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Open,
    Committing,
    /// A lock has given way, as the message says.
    Refused(String),
}

#[derive(Clone, Default, Hash)]
struct Transaction {
    /// Whether a rollback to a savepoint releases the locks whose writes it undoes. That needs a language that sees each write.
    undo_releases: bool,
    phase: Phase,
    locks: BTreeSet<Id>,
    /// The first write and the first guess under each lock, in their order. The flag is true for a write.
    writes: Vec<(Id, bool)>,
    /// Each open savepoint, with the length of `writes` when it was set.
    savepoints: Vec<(String, usize)>,
    /// The names of all locks that it has been granted, and when the last new one came.
    granted: BTreeSet<Name>,
    granted_at: Moment,
}

/// What the machine asks its caller to do.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Effect {
    /// Start to check whether another caller waits for this lock.
    Watch(Id),
    /// No transaction needs this lock, so it ends with its blocks.
    Free { lock: Id, is_undone: bool },
}

/// The transactions of a process, and their locks. Events for an unknown transaction or lock are ignored.
#[derive(Clone, Default, Hash)]
pub(super) struct Machine {
    /// The time of the next event.
    pub(super) now: Moment,
    pub(super) effects: Vec<Effect>,
    pub(super) locks: BTreeMap<Id, Lock>,
    by_name: BTreeSet<(Name, Id)>,
    transactions: BTreeMap<Id, Transaction>,
}

impl Machine {
    pub(super) fn begin(&mut self, id: Id, undo_releases: bool) {
        self.transactions.insert(id, Transaction { undo_releases, ..Transaction::default() });
    }

    /// Adds an acquisition, for a call of [`tie`](Self::tie) that follows.
    pub(super) fn follow(&mut self, id: Id, lock: Lock) {
        self.by_name.extend(lock.names.iter().map(|name| (name.clone(), id)));
        self.locks.insert(id, lock);
    }

    /// The acquisitions that have this name, in any engine.
    pub(super) fn named(&self, name: &Name) -> impl Iterator<Item = Id> {
        self.by_name.range((name.clone(), 0)..=(name.clone(), Id::MAX)).map(|entry| entry.1)
    }

    /// Makes a transaction keep a lock that is in use.
    pub(super) fn tie(&mut self, transaction: Id, id: Id, reason: Reason) {
        let Some(lock) = self.locks.get(&id) else { return };
        let is_explicit = matches!(reason, Reason::UntilEnd | Reason::ReenteredUntilEnd);
        // A permit only limits load, and a reader changes nothing.
        if is_explicit || lock.is_exclusive && lock.is_in_use() {
            let may_have_written = matches!(reason, Reason::MayHaveWritten | Reason::ReenteredUntilEnd);
            self.add(
                transaction,
                id,
                Tie { has_written: !may_have_written, may_have_written, is_explicit, is_kept: false },
            );
        }
        self.review(id);
    }

    fn add(&mut self, transaction: Id, id: Id, new: Tie) {
        let (Some(own), Some(lock)) = (self.transactions.get_mut(&transaction), self.locks.get_mut(&id))
        else {
            return;
        };
        let tie = lock.ties.entry(transaction).or_default();
        if new.has_written && !tie.has_written {
            own.writes.push((id, true));
        }
        if new.may_have_written && !tie.may_have_written {
            own.writes.push((id, false));
        }
        tie.has_written |= new.has_written;
        tie.may_have_written |= new.may_have_written;
        tie.is_explicit |= new.is_explicit;
        tie.is_kept |= new.is_kept;
        if own.locks.insert(id) {
            let names = lock.names.clone();
            self.note_grant(transaction, &names);
        }
    }

    /// Notes that the pending changes of a session are being written in another transaction.
    pub(super) fn pass_on(&mut self, session: Id, transaction: Id) {
        let Some(from) = self.transactions.get(&session) else { return };
        let (locks, phase) = (from.locks.clone(), from.phase.clone());
        for id in locks {
            let tie = self.locks[&id].ties[&session];
            if !tie.is_explicit {
                self.add(transaction, id, tie);
                self.review(id);
            }
        }
        if let Phase::Refused(message) = phase {
            self.refuse(transaction, &message);
        }
    }

    /// Notes a grant to a transaction's caller. Only a new name shows progress, because a loop may poll under one lock for ever.
    pub(super) fn note_grant(&mut self, transaction: Id, names: &[Name]) {
        let Some(own) = self.transactions.get_mut(&transaction) else { return };
        for name in names {
            if own.granted.insert(name.clone()) {
                own.granted_at = self.now;
            }
        }
    }

    /// Notes whether a block is open under a lock.
    pub(super) fn set_in_block(&mut self, id: Id, is_in_block: bool) {
        if let Some(lock) = self.locks.get_mut(&id) {
            lock.is_in_block = is_in_block;
            self.review(id);
        }
    }

    pub(super) fn set_savepoint(&mut self, transaction: Id, name: &str) {
        if let Some(own) = self.transactions.get_mut(&transaction) {
            own.savepoints.push((name.to_owned(), own.writes.len()));
        }
    }

    pub(super) fn release_savepoint(&mut self, transaction: Id, name: &str) {
        if let Some(own) = self.transactions.get_mut(&transaction) {
            own.savepoints.truncate(own.savepoints.iter().rposition(|(each, _)| each == name).unwrap_or(0));
        }
    }

    /// A savepoint that has not been reported is older than all writes under locks.
    pub(super) fn roll_back_to(&mut self, transaction: Id, name: &str) {
        let Some(own) = self.transactions.get_mut(&transaction) else { return };
        own.savepoints
            .truncate(own.savepoints.iter().rposition(|(each, _)| each == name).map_or(0, |at| at + 1));
        let (undone, releases) =
            (own.writes.split_off(own.savepoints.last().map_or(0, |last| last.1)), own.undo_releases);
        for (id, is_write) in undone {
            let Some(lock) = self.locks.get_mut(&id) else { continue };
            let Some(tie) = lock.ties.get_mut(&transaction) else { continue };
            lock.is_undone |= is_write && (tie.is_kept || tie.is_explicit);
            tie.has_written &= !is_write;
            tie.may_have_written = !releases || tie.may_have_written && is_write;
            if !tie.has_written && !tie.may_have_written && !tie.is_explicit {
                self.untie(transaction, id, true);
            }
            self.review(id);
        }
    }

    /// Begins a commit, during which no lock gives way. Returns the locks that must still be held, or why it cannot commit.
    pub(super) fn prepare(&mut self, transaction: Id) -> Result<Vec<Id>, String> {
        let Some(own) = self.transactions.get_mut(&transaction) else { return Ok(Vec::new()) };
        if let Phase::Refused(message) = &own.phase {
            return Err(message.clone());
        }
        own.phase = Phase::Committing;
        // A language that does not see each write reports at the end of a block, although an outer block may still be open.
        let is_needed = |tie: Tie| tie.is_kept || tie.is_explicit || !own.undo_releases;
        Ok(own.locks.iter().copied().filter(|id| is_needed(self.locks[id].ties[&transaction])).collect())
    }

    /// Notes that all writes so far are committed or undone, although the application's transaction goes on.
    pub(super) fn settle(&mut self, transaction: Id, has_committed: bool) {
        let Some(own) = self.transactions.get_mut(&transaction) else { return };
        (own.phase, own.writes, own.savepoints, own.granted) = Default::default();
        for id in own.locks.clone() {
            let tie = self.locks.get_mut(&id).and_then(|lock| lock.ties.get_mut(&transaction));
            match tie {
                Some(tie) if tie.is_explicit => *tie = Tie { is_explicit: true, ..Tie::default() },
                _ => self.untie(transaction, id, has_committed),
            }
            self.review(id);
        }
    }

    pub(super) fn end(&mut self, transaction: Id, has_committed: bool) {
        for id in self.transactions.remove(&transaction).unwrap_or_default().locks {
            self.untie(transaction, id, has_committed);
            self.review(id);
        }
    }

    /// Takes back a request for a lock until a transaction's end, because its caller has not received the guard.
    pub(super) fn withdraw(&mut self, id: Id) {
        let is_unused = |lock: &&Lock| !lock.was_lent && lock.ties.values().any(|tie| tie.is_explicit);
        let Some(lock) = self.locks.get(&id).filter(is_unused) else { return };
        lock.ties.clone().into_keys().for_each(|keeper| self.untie(keeper, id, true));
        self.review(id);
    }

    pub(super) fn keeps_locks(&self, transaction: Id) -> bool {
        self.transactions.get(&transaction).is_some_and(|own| !own.locks.is_empty())
    }

    /// How long a lock may still be kept although another caller waits.
    pub(super) fn patience(&self, id: Id, ttl: Duration) -> Duration {
        let Some((lock, since)) = self.locks.get(&id).and_then(|lock| Some((lock, lock.idle_since?))) else {
            return ttl;
        };
        let keepers = lock.ties.keys().map(|keeper| &self.transactions[keeper]);
        let latest =
            keepers.map(|own| if own.phase == Phase::Committing { self.now } else { own.granted_at }).max();
        ttl.saturating_sub(self.now.since(since.max(latest.unwrap_or_default())))
    }

    /// Frees a lock for a waiter, unless that is too early. Its transactions can no longer commit, so their other locks go too.
    pub(super) fn give_way(&mut self, id: Id, ttl: Duration, message: &str) -> bool {
        let is_due = self.patience(id, ttl).is_zero();
        if is_due {
            self.locks[&id].ties.clone().into_keys().for_each(|keeper| self.refuse(keeper, message));
        }
        is_due
    }

    pub(super) fn refuse(&mut self, transaction: Id, message: &str) {
        let Some(own) = self.transactions.get_mut(&transaction) else { return };
        own.phase = Phase::Refused(message.to_owned());
        own.locks.clone().into_iter().for_each(|id| self.review(id));
    }

    pub(super) fn untie(&mut self, transaction: Id, id: Id, has_committed: bool) {
        if let Some(own) = self.transactions.get_mut(&transaction) {
            own.locks.remove(&id);
        }
        if let Some(lock) = self.locks.get_mut(&id)
            && let Some(tie) = lock.ties.remove(&transaction)
        {
            lock.is_undone |= !has_committed && tie.has_written && (tie.is_explicit || tie.is_kept);
        }
    }

    pub(super) fn is_open(&self, transaction: Id) -> bool {
        self.transactions.get(&transaction).is_some_and(|own| own.phase == Phase::Open)
    }

    /// Draws the consequences of a change to a lock.
    pub(super) fn review(&mut self, id: Id) {
        let Some(lock) = self.locks.get_mut(&id) else { return };
        let was_in_use = lock.idle_since.is_none();
        lock.idle_since = (!lock.is_in_use()).then(|| lock.idle_since.unwrap_or(self.now));
        if lock.idle_since.is_some() {
            lock.borrower = None;
            lock.ties.values_mut().for_each(|tie| tie.is_kept = true);
            for keeper in lock.ties.keys().copied().collect::<Vec<_>>() {
                if self.transactions.get(&keeper).is_some_and(|own| matches!(own.phase, Phase::Refused(_))) {
                    self.untie(keeper, id, false);
                }
            }
        }
        let lock = &self.locks[&id];
        if lock.ties.is_empty() && lock.borrower.is_none() {
            let lock = self.locks.remove(&id).unwrap_or_default();
            for name in lock.names {
                self.by_name.remove(&(name, id));
            }
            self.effects.push(Effect::Free { lock: id, is_undone: lock.is_undone });
        } else if was_in_use && lock.idle_since.is_some() {
            self.effects.push(Effect::Watch(id));
        }
    }
}
