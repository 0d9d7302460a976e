//! Decides when an engine listens for handoffs, and when it polls for them.
//!
//! PostgreSQL wakes every listening session for every `NOTIFY`, whatever its channel. So in a queue that moves fast, an
//! engine listens only once its waiter is near the head. Until then it polls, and times each poll for when about two thirds
//! of the claims ahead should have left. An engine that cannot use `LISTEN` polls in that way until the claim is granted.
//!
//! In this file, a waiter's position (`ahead`) is the number of handoffs that it waits for, not the number of claims ahead
//! of it. The first waiter of a full semaphore has position 1, however many holders there are.

use std::collections::VecDeque;
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::{ClaimId, Moment, Name};

use crate::wire::request::Poll;

/// The shortest and the longest pause between two polls.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(500);
/// An engine listens once its waiter's position is at most this, because from there on polling would cost the server more
/// than listening.
const NEAR: u32 = 8;
/// If handoffs are at least this far apart, notifications are rare enough that a waiter listens at any position.
const SLOW: Duration = Duration::from_millis(50);
/// How long a queue's pace is remembered, and the engine keeps listening, after the last waiter has left.
const LINGER: Duration = Duration::from_secs(2);
/// A queue of at least this length counts as long: the general function `leasehold_work` is slow on it.
const LONG: usize = 32;

/// When an engine listens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listen {
    Never,
    NearTheHead,
    /// Used by the lock service. Its waiters may be renewed through another replica, so this engine does not know their
    /// positions.
    Always,
}

/// The waiting claims of one engine.
pub(crate) struct Waiters {
    pub(crate) listen: Listen,
    /// Since when the engine has been listening without interruption. `None` while it does not listen.
    pub(crate) listening_since: Option<Moment>,
    queues: HashMap<Name, Queue>,
}

struct Waiter {
    id: ClaimId,
    /// When the server last reported the claim as waiting.
    seen_at: Moment,
    /// When the claim joined. `None` if it joined through another engine.
    joined_at: Option<Moment>,
    /// Whether a try has been sent for the claim. The server may then remove the claim from the queue.
    is_tried: bool,
}

/// This engine's waiters for one lock. Only the first waiter's position is tracked, in `ahead`.
struct Queue {
    waiters: VecDeque<Waiter>,
    ahead: u32,
    /// When the position last changed.
    moved_at: Moment,
    /// The estimated time between two handoffs.
    pace: Duration,
    /// A lower bound on the `seq` of the claims ahead. A poll starts its scan there.
    floor: i64,
    listens: bool,
    /// The earliest time at which the next poll may be sent, and the time at which it is due. `None` if no poll is planned.
    poll: Option<(Moment, Moment)>,
}

impl Queue {
    fn advance(&mut self, handoffs: u32, now: Moment) {
        // The estimate at most doubles, because one long hold says little about the next.
        self.pace = (now.since(self.moved_at) / handoffs).min(self.pace * 2).max(POLL_MIN / 10);
        self.moved_at = now;
    }

    /// Records the first waiter's position, and schedules its next poll.
    fn set_position(&mut self, ahead: u32, listen: Listen, now: Moment) {
        let ahead = ahead.max(1);
        if ahead < self.ahead {
            self.advance(self.ahead - ahead, now);
        }
        let stall = now.since(self.moved_at);
        let near = if self.listens { 2 * NEAR } else { NEAR };
        self.ahead = ahead;
        self.listens = match listen {
            Listen::Never => false,
            Listen::NearTheHead => ahead <= near || self.pace.max(stall) >= SLOW,
            Listen::Always => true,
        };
        let pause = (self.pace * (ahead - 1) * 2 / 3 + stall * ahead / 8).clamp(POLL_MIN, POLL_MAX);
        self.poll = (!self.listens).then(|| (now + pause * 3 / 4, now + pause));
    }

    fn remove(&mut self, id: ClaimId, now: Moment) {
        let Some(at) = self.waiters.iter().position(|waiter| waiter.id == id) else { return };
        self.waiters.remove(at);
        if at == 0 {
            self.advance(self.ahead + 1, now);
            // This engine's next waiter may be directly behind the removed one, so assume that it is now first.
            self.ahead = 1;
            self.poll = self.poll.map(|_| (now, now));
        }
    }
}

impl Waiters {
    pub(crate) fn new(listen: Listen) -> Self {
        Self { listen, listening_since: None, queues: HashMap::new() }
    }

    /// Records that a request, which was sent at the time `sent`, found the claim waiting. `joined` is whether that request
    /// joined the claim. Returns whether [`plan`](Self::plan) has new work.
    pub(crate) fn record_waiting(
        &mut self,
        name: &Name,
        id: ClaimId,
        ahead: u32,
        joined: bool,
        (sent, now): (Moment, Moment),
    ) -> bool {
        let queue = self.queues.entry(name.clone()).or_insert_with(|| Queue {
            waiters: VecDeque::new(),
            ahead,
            moved_at: now,
            pace: POLL_MIN,
            floor: 0,
            listens: false,
            poll: None,
        });
        if queue.waiters.is_empty() {
            (queue.ahead, queue.moved_at, queue.listens) = (ahead, now, false);
        }
        match queue.waiters.iter_mut().find(|waiter| waiter.id == id) {
            Some(waiter) => waiter.seen_at = now,
            None => queue.waiters.push_back(Waiter {
                id,
                seen_at: now,
                joined_at: joined.then_some(now),
                is_tried: false,
            }),
        }
        if queue.waiters[0].id == id {
            queue.set_position(ahead, self.listen, now);
        }
        // If the engine was not yet listening when the request was sent, it may have missed the claim's grant. Poll at once.
        if queue.listens && self.listening_since.is_none_or(|since| since > sent) {
            queue.poll = Some((now, now));
        }
        queue.poll.is_some()
    }

    /// Forgets a claim that has been granted or has ended. Returns whether [`plan`](Self::plan) has new work.
    pub(crate) fn remove(&mut self, name: &Name, id: ClaimId, now: Moment) -> bool {
        self.queues.get_mut(name).is_some_and(|queue| {
            queue.remove(id, now);
            queue.poll.is_some() && !queue.waiters.is_empty()
        })
    }

    /// Records that a poll, which was sent at the time `sent`, found its claim waiting.
    pub(crate) fn polled(&mut self, poll: &Poll, ahead: u32, floor: i64, (sent, now): (Moment, Moment)) {
        let is_first = |queue: &&mut Queue| queue.waiters.front().is_some_and(|first| first.id == poll.id);
        let Some(queue) = self.queues.get_mut(&poll.name).filter(is_first) else { return };
        queue.floor = floor;
        queue.set_position(ahead, self.listen, now);
        if queue.listens && self.listening_since.is_none_or(|since| since > sent) {
            queue.poll = Some((now, now));
        }
    }

    /// Records that a poll did not find its claim. This resets the floor, because the queue may have been recreated with
    /// lower `seq` values.
    pub(crate) fn missed(&mut self, poll: &Poll, now: Moment) {
        if let Some(queue) = self.queues.get_mut(&poll.name) {
            queue.floor = 0;
            queue.remove(poll.id, now);
        }
    }

    /// When the claim joined through this engine. Returns `Some(None)` for a waiter that joined through another engine, and
    /// `None` for a claim that is not one of this engine's waiters.
    pub(crate) fn joined_at(&self, name: &Name, id: ClaimId) -> Option<Option<Moment>> {
        let waiter = self.queues.get(name)?.waiters.iter().rev().find(|waiter| waiter.id == id)?;
        Some(waiter.joined_at)
    }

    /// Records that a try is being sent for the claim. Returns whether the claim is one of this engine's waiters.
    pub(crate) fn begin_try(&mut self, name: &Name, id: ClaimId) -> bool {
        let waiter = self
            .queues
            .get_mut(name)
            .and_then(|queue| queue.waiters.iter_mut().find(|waiter| waiter.id == id));
        waiter.map(|waiter| waiter.is_tried = true).is_some()
    }

    pub(crate) fn is_tried(&self, name: &Name, id: ClaimId) -> bool {
        self.queues
            .get(name)
            .is_some_and(|queue| queue.waiters.iter().any(|waiter| waiter.is_tried && waiter.id == id))
    }

    /// Whether a claim of this engine waits for the lock, or has just done so.
    pub(crate) fn is_contended(&self, name: &Name) -> bool {
        self.queues.contains_key(name)
    }

    pub(crate) fn is_long(&self, name: &Name) -> bool {
        self.queues.get(name).is_some_and(|queue| queue.ahead as usize + queue.waiters.len() >= LONG)
    }

    /// Returns whether the engine should be listening, and the polls that are due. The caller must start to listen before it
    /// sends those polls.
    pub(crate) fn plan(&mut self, now: Moment) -> (bool, Vec<Poll>) {
        self.queues.retain(|_, queue| {
            queue.waiters.retain(|waiter| now < waiter.seen_at + WAITING_TTL_MAX);
            !queue.waiters.is_empty() || now < queue.moved_at + LINGER
        });
        let is_due =
            |queue: &Queue| !queue.waiters.is_empty() && queue.poll.is_some_and(|(from, _)| from <= now);
        for queue in self.queues.values_mut().filter(|queue| is_due(queue)) {
            // The waiter has probably come near the head by now. Starting to listen before this poll saves the extra poll
            // that must follow a `LISTEN`.
            queue.listens |= self.listen != Listen::Never && queue.ahead <= 4 * NEAR;
        }
        let listen = self.listen == Listen::Always || self.queues.values().any(|queue| queue.listens);
        let starts = listen && self.listening_since.is_none();
        let polls = self.queues.iter_mut().filter(|(_, queue)| is_due(queue) || starts && queue.listens);
        let polls = polls.filter_map(|(name, queue)| {
            let id = queue.waiters.front()?.id;
            // Schedule a retry in case this poll fails. A successful poll replaces it.
            queue.poll = Some((now + POLL_MAX, now + POLL_MAX));
            Some(Poll { name: name.clone(), id, floor: queue.floor })
        });
        (listen, polls.collect())
    }

    /// When [`plan`](Self::plan) must be called next.
    pub(crate) fn next_due(&self, now: Moment) -> Moment {
        let due = |queue: &Queue| match queue.poll.filter(|_| !queue.waiters.is_empty()) {
            Some((_, due)) => due,
            None => now + LINGER,
        };
        self.queues.values().map(due).min().unwrap_or(Moment::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: ClaimId = ClaimId(1);

    fn at(millis: u64) -> Moment {
        Moment::BOOT + Duration::from_millis(millis)
    }

    /// Simulates a waiter behind `ahead` claims, of which one leaves every `pace` ms, until the engine listens or the claim
    /// is granted. Returns how many claims were ahead at each poll, and the elapsed time.
    fn polls(listen: Listen, ahead: u32, pace: u32) -> (Vec<u32>, Duration) {
        let (mut waiters, name, mut now) = (Waiters::new(listen), Name::new("m").unwrap(), at(0));
        waiters.record_waiting(&name, ID, ahead, true, (now, now));
        let mut seen = Vec::new();
        loop {
            now = waiters.next_due(now);
            waiters.queues.get_mut(&name).unwrap().waiters[0].seen_at = now;
            let (listen, polls) = waiters.plan(now);
            let left = ahead.saturating_sub(now.since(at(0)).as_millis() as u32 / pace);
            seen.push(left);
            if left == 0 || listen {
                return (seen, now.since(at(0)));
            }
            waiters.polled(&polls[0], left, 0, (now, now));
        }
    }

    #[test]
    fn in_a_fast_queue_a_client_listens_only_near_the_head() {
        let (seen, _) = polls(Listen::NearTheHead, 1000, 2);
        assert!(seen.len() < 10 && (1..=2 * NEAR).contains(seen.last().unwrap()), "{seen:?}");
    }

    #[test]
    fn in_a_stalled_queue_a_client_listens_after_one_pause() {
        assert_eq!(polls(Listen::NearTheHead, 100, u32::MAX).0, [100, 100]);
    }

    #[test]
    fn polling_adds_only_a_small_delay_to_the_wait() {
        for (ahead, pace) in [(1, 20), (1, 60_000), (10, 100), (200, 5)] {
            let (seen, waited) = polls(Listen::Never, ahead, pace);
            let needed = Duration::from_millis(u64::from(ahead * pace));
            assert!(waited - needed <= (needed / 8).min(POLL_MAX), "{waited:?} for {needed:?}");
            assert!(seen.len() < 60 + 2 * needed.as_secs() as usize, "{seen:?}");
        }
    }

    #[test]
    fn a_request_that_preceded_listen_is_followed_by_a_poll() {
        let (mut waiters, name) = (Waiters::new(Listen::NearTheHead), Name::new("m").unwrap());
        waiters.listening_since = Some(at(10));
        assert!(!waiters.record_waiting(&name, ID, 1, true, (at(10), at(11))));
        assert!(waiters.record_waiting(&name, ClaimId(2), 2, true, (at(9), at(11))));
        assert_eq!(waiters.plan(at(11)).1.len(), 1);
    }

    #[test]
    fn listening_stops_when_all_waiters_have_left_or_expired() {
        let (mut waiters, name) = (Waiters::new(Listen::NearTheHead), Name::new("m").unwrap());
        waiters.record_waiting(&name, ID, 1, true, (at(0), at(0)));
        waiters.remove(&name, ID, at(1));
        assert_eq!([1000, 3000].map(|millis| waiters.plan(at(millis)).0), [true, false]);
        waiters.record_waiting(&name, ID, 1, true, (at(4000), at(4000)));
        assert_eq!([8000, 9000].map(|millis| waiters.plan(at(millis)).0), [true, false]);
        assert_eq!(waiters.next_due(at(9000)), Moment::NEVER);
    }
}
