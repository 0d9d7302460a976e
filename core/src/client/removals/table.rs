//! The removals of one kind, ordered by importance. It does no I/O and reads no clock.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::sync::oneshot;

use super::Orphan;
use super::pace::{Kind, REPEAT_PAUSE_MAX, REPEAT_PAUSE_MIN};
use crate::claim::{Leave, Manner};
use crate::clock::Moment;
use crate::engine::Left;
use crate::error::Result;

pub(super) const RETRIES_MAX: usize = 16_384;
/// With more, the repeats for each claim would be more than [`REPEAT_PAUSE_MAX`] apart.
pub(super) const REPEATS_MAX: usize = 1024;

/// A full table drops the removal with the lowest key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Key {
    /// Whether the claim has a minimum hold or is a reservation, and how long it would block its lock.
    rank: (bool, Duration),
    number: u64,
}

#[derive(Debug)]
struct Entry {
    leave: Leave,
    since: Moment,
    due: Moment,
    /// When the claim has expired, or its `join` can no longer arrive.
    until: Moment,
    attempts: u32,
    /// Set for a retry, which ends once it is confirmed.
    confirmed: Option<oneshot::Sender<()>>,
}

#[derive(Debug)]
pub(super) struct Table {
    pub(super) kind: Kind,
    entries: BTreeMap<Key, Entry>,
    added: u64,
    /// No removal is due before this time.
    pub(super) next_due: Moment,
}

impl Table {
    pub(super) const fn new(kind: Kind) -> Self {
        Self { kind, entries: BTreeMap::new(), added: 0, next_due: Moment::NEVER }
    }

    /// Adds a removal that is needed `during` these times.
    pub(super) fn add(
        &mut self,
        orphan: Orphan,
        manner: Manner,
        during: RangeInclusive<Moment>,
        confirmed: Option<oneshot::Sender<()>>,
    ) {
        self.added += 1;
        // Of equal claims, keep the oldest retries, because the first calls of an outage are the likeliest to have reached the
        // engine. Keep the newest repeats, because most late requests arrive within seconds.
        let (number, most) = match self.kind {
            Kind::Retry => (u64::MAX - self.added, RETRIES_MAX),
            Kind::Repeat => (self.added, REPEATS_MAX),
        };
        let key = Key { rank: (!orphan.at_least.is_zero(), orphan.blocks_for()), number };
        let (leave, (due, until)) = (Leave { claim: orphan.claim, manner }, during.into_inner());
        self.entries.insert(key, Entry { leave, since: orphan.since, due, until, attempts: 0, confirmed });
        self.next_due = self.next_due.min(due);
        if self.entries.len() > most {
            self.entries.pop_first();
        }
    }

    /// Returns up to `most` removals that are due, and schedules their next turn.
    pub(super) fn take(&mut self, now: Moment, most: usize) -> (Vec<Key>, Vec<Leave>) {
        let kind = self.kind;
        // A claim needs one more repeat after its `join` can have arrived, but that may get no turn while the batches back off.
        let grace = if kind == Kind::Repeat { 2 * REPEAT_PAUSE_MAX } else { Duration::ZERO };
        self.entries.retain(|_, entry| now <= entry.until + grace);
        let mut due: Vec<_> = self.entries.iter_mut().filter(|(_, entry)| entry.due <= now).collect();
        match kind {
            // Removals that keep failing, as on one dead shard, must not hold up the others.
            Kind::Retry => due.sort_by_key(|(key, entry)| (entry.attempts, Reverse(key.rank))),
            Kind::Repeat => due.sort_by_key(|(key, entry)| (entry.due, Reverse(key.rank))),
        }
        let turn = |(key, entry): (&Key, &mut Entry)| {
            entry.attempts = entry.attempts.saturating_add(1);
            if kind == Kind::Repeat {
                let pause = (now.since(entry.since) / 4).clamp(REPEAT_PAUSE_MIN, REPEAT_PAUSE_MAX);
                entry.due = if now <= entry.until { now + pause } else { Moment::NEVER };
            }
            (*key, entry.leave.clone())
        };
        let batch = due.into_iter().take(most).map(turn).unzip();
        self.entries.retain(|_, entry| entry.due != Moment::NEVER);
        self.next_due = self.entries.values().map(|entry| entry.due).min().unwrap_or(Moment::NEVER);
        batch
    }

    /// Applies the answers to a batch, and returns how many of its removals the engine has confirmed.
    pub(super) fn settle(&mut self, keys: &[Key], answers: &[Result<Left>]) -> usize {
        let mut count = 0;
        for (key, _) in keys.iter().zip(answers).filter(|(_, answer)| answer.is_ok()) {
            count += 1;
            if let Some(confirmed) = self.entries.get_mut(key).and_then(|entry| entry.confirmed.take()) {
                self.entries.remove(key);
                _ = confirmed.send(());
            }
        }
        if self.entries.is_empty() {
            self.next_due = Moment::NEVER;
        }
        count
    }

    pub(super) fn leaves(&self) -> Vec<Leave> {
        self.entries.values().map(|entry| entry.leave.clone()).collect()
    }
}
