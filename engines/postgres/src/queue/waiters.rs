//! Decides when an engine listens for handoffs, and when it polls for them.
//!
//! PostgreSQL wakes every listening session for every `NOTIFY`, whatever its channel. So in a queue that moves fast, a client
//! listens only near the head. Until then it polls, each time when about two thirds of the claims ahead should have left.
//! Without `LISTEN`, it polls in that way until it holds.
//!
//! A position here counts handoffs, not claims: the first waiter of a full semaphore has one ahead, however many hold it.

use std::collections::VecDeque;
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::{ClaimId, Moment, Name};

use crate::wire::request::Poll;

/// The shortest and the longest pause between two polls.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(500);
/// A client listens with at most this many claims ahead, because polling would cost the server more.
const NEAR: u32 = 8;
/// If handoffs are this far apart, all waiters may listen.
const SLOW: Duration = Duration::from_millis(50);
/// How long a queue's pace is remembered, and the engine keeps listening, after the last waiter has left.
const LINGER: Duration = Duration::from_secs(2);
/// A queue of this length is costly for the general function.
const LONG: usize = 32;

/// When an engine listens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listen {
    Never,
    NearTheHead,
    /// In the lock service, whose waiters may be refreshed through another replica.
    Always,
}

/// The waiting claims of one engine.
pub(crate) struct Waiters {
    pub(crate) listen: Listen,
    /// Since when notifications arrive without a break.
    pub(crate) listening_since: Option<Moment>,
    queues: HashMap<Name, Queue>,
}

struct Waiter {
    id: ClaimId,
    /// When the server last said that it waits.
    seen_at: Moment,
    /// When it joined, if it did so through this engine.
    joined_at: Option<Moment>,
    /// Whether a try has been sent for it, which may remove it.
    is_tried: bool,
}

/// This engine's waiters for one lock. The position is that of the first.
struct Queue {
    waiters: VecDeque<Waiter>,
    ahead: u32,
    /// When the position last changed.
    moved_at: Moment,
    /// The estimated time between two handoffs.
    pace: Duration,
    /// No claim ahead has a lower `seq`.
    floor: i64,
    listens: bool,
    /// The next poll may be sent from the first time on, and is due at the second.
    poll: Option<(Moment, Moment)>,
}

impl Queue {
    fn advance(&mut self, handoffs: u32, now: Moment) {
        // One long hold says little about the next.
        self.pace = (now.since(self.moved_at) / handoffs).min(self.pace * 2).max(POLL_MIN / 10);
        self.moved_at = now;
    }

    /// Records the first waiter's position, and schedules its next poll.
    fn stands(&mut self, ahead: u32, listen: Listen, now: Moment) {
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
            // The next waiter may be right behind.
            self.ahead = 1;
            self.poll = self.poll.map(|_| (now, now));
        }
    }
}

impl Waiters {
    pub(crate) fn new(listen: Listen) -> Self {
        Self { listen, listening_since: None, queues: HashMap::new() }
    }

    /// Records that a request, which was `sent` then, found the claim waiting. Returns whether [`plan`](Self::plan) has new work.
    pub(crate) fn waits(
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
            queue.stands(ahead, self.listen, now);
        }
        // The claim may have been granted before the engine listened.
        if queue.listens && self.listening_since.is_none_or(|since| since > sent) {
            queue.poll = Some((now, now));
        }
        queue.poll.is_some()
    }

    /// The claim holds, or has ended. Returns whether [`plan`](Self::plan) has new work.
    pub(crate) fn remove(&mut self, name: &Name, id: ClaimId, now: Moment) -> bool {
        self.queues.get_mut(name).is_some_and(|queue| {
            queue.remove(id, now);
            queue.poll.is_some() && !queue.waiters.is_empty()
        })
    }

    /// Records the result of a poll that was `sent` then, and found the claim waiting.
    pub(crate) fn polled(&mut self, poll: &Poll, ahead: u32, floor: i64, (sent, now): (Moment, Moment)) {
        let is_first = |queue: &&mut Queue| queue.waiters.front().is_some_and(|first| first.id == poll.id);
        let Some(queue) = self.queues.get_mut(&poll.name).filter(is_first) else { return };
        queue.floor = floor;
        queue.stands(ahead, self.listen, now);
        if queue.listens && self.listening_since.is_none_or(|since| since > sent) {
            queue.poll = Some((now, now));
        }
    }

    /// A poll has not found its claim. The queue may have started again with lower positions.
    pub(crate) fn missed(&mut self, poll: &Poll, now: Moment) {
        if let Some(queue) = self.queues.get_mut(&poll.name) {
            queue.floor = 0;
            queue.remove(poll.id, now);
        }
    }

    /// When the claim joined through this engine; `Some(None)` if it waits here but did not.
    pub(crate) fn joined_at(&self, name: &Name, id: ClaimId) -> Option<Option<Moment>> {
        let waiter = self.queues.get(name)?.waiters.iter().rev().find(|waiter| waiter.id == id)?;
        Some(waiter.joined_at)
    }

    /// Records that a try is sent for the claim. Returns whether it waits here.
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

    /// Whether the engine should listen, and the polls to send once it does so.
    pub(crate) fn plan(&mut self, now: Moment) -> (bool, Vec<Poll>) {
        self.queues.retain(|_, queue| {
            queue.waiters.retain(|waiter| now < waiter.seen_at + WAITING_TTL_MAX);
            !queue.waiters.is_empty() || now < queue.moved_at + LINGER
        });
        let is_due =
            |queue: &Queue| !queue.waiters.is_empty() && queue.poll.is_some_and(|(from, _)| from <= now);
        for queue in self.queues.values_mut().filter(|queue| is_due(queue)) {
            // It should be near by now, and listening first saves a poll.
            queue.listens |= self.listen != Listen::Never && queue.ahead <= 4 * NEAR;
        }
        let listen = self.listen == Listen::Always || self.queues.values().any(|queue| queue.listens);
        let starts = listen && self.listening_since.is_none();
        let polls = self.queues.iter_mut().filter(|(_, queue)| is_due(queue) || starts && queue.listens);
        let polls = polls.filter_map(|(name, queue)| {
            let id = queue.waiters.front()?.id;
            // This stands if the poll fails.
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

    /// Waits behind `ahead` claims, of which one leaves each `pace` ms. Returns how many claims were ahead at each poll, until
    /// the engine listens or the claim holds.
    fn polls(listen: Listen, ahead: u32, pace: u32) -> (Vec<u32>, Duration) {
        let (mut waiters, name, mut now) = (Waiters::new(listen), Name::new("m").unwrap(), at(0));
        waiters.waits(&name, ID, ahead, true, (now, now));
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
    fn without_listen_the_delay_is_a_small_part_of_the_wait() {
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
        assert!(!waiters.waits(&name, ID, 1, true, (at(10), at(11))));
        assert!(waiters.waits(&name, ClaimId(2), 2, true, (at(9), at(11))));
        assert_eq!(waiters.plan(at(11)).1.len(), 1);
    }

    #[test]
    fn an_engine_stops_listening_when_its_waiters_have_left_or_lapsed() {
        let (mut waiters, name) = (Waiters::new(Listen::NearTheHead), Name::new("m").unwrap());
        waiters.waits(&name, ID, 1, true, (at(0), at(0)));
        waiters.remove(&name, ID, at(1));
        assert_eq!([1000, 3000].map(|millis| waiters.plan(at(millis)).0), [true, false]);
        waiters.waits(&name, ID, 1, true, (at(4000), at(4000)));
        assert_eq!([8000, 9000].map(|millis| waiters.plan(at(millis)).0), [true, false]);
        assert_eq!(waiters.next_due(at(9000)), Moment::NEVER);
    }
}
