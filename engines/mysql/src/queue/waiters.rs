//! Tracks this engine's waiting claims, and decides when to poll for their notifications.
//!
//! Only a claim that is next in its queue needs frequent polls. A claim further back reads its position, and polls again
//! after half of the time that it is expected to wait. So a handoff causes few polls, however long the queue is. Positions
//! are counted in *turns*: one turn is one release that admits the next waiters.

use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::{ClaimId, Moment, Name};

/// The shortest pause between polls. It is also the least time for which a holder is expected to keep a lock.
const PAUSE_MIN: Duration = Duration::from_micros(500);
/// The longest pause between polls for a claim that is next in its queue. A claim further back may pause this long for each
/// turn ahead of it.
const PAUSE_NEXT: Duration = Duration::from_millis(10);
/// The longest pause between polls, wherever a claim is in its queue.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Each lock with a waiter, up to 1,000 locks, adds this much to the minimum time between two polls.
const GAP_PER_LOCK: Duration = Duration::from_micros(10);
/// A claim is forgotten if no response has shown it waiting for this long. A live waiter refreshes more often than that.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// If claims wait for more locks than this, polls do not read their positions. That would cost more than polling as often
/// as if each claim were next.
const POSITIONS_MAX: usize = 16;

/// An estimate of a claim's wait, from the response to its join.
#[derive(Clone, Copy)]
pub(super) struct Estimate {
    pub(super) turns: u32,
    /// About how long the oldest claim ahead has been in the queue.
    pub(super) wait: Duration,
}

/// What is ahead of a waiting claim.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    /// About how many releases must precede the one that admits the claim: the weight of the waiters ahead, divided by the
    /// largest weight ahead. For a mutex or a semaphore that is the number of waiters. Readers behind a writer share a turn.
    pub(super) turns: u32,
    pub(super) waiters: u32,
}

/// The waiting claims of one engine, and the polling schedule for each of their locks.
#[derive(Default)]
pub(super) struct Waiters {
    /// Each claim's lock, and when the claim is forgotten.
    claims: HashMap<ClaimId, (Name, Moment)>,
    /// For each lock, the number of this engine's waiting claims, and the polling schedule for the first of them.
    locks: HashMap<Name, (usize, Pace)>,
    /// When the polling task will next wake up, which is no later than any lock needs a poll. `None` while that task is not
    /// running.
    pub(super) due: Option<Moment>,
    /// No poll starts before this time. That limits the rate of polls, because the work for each grows with the number of
    /// locks.
    not_before: Moment,
    /// The tokens of notifications that were read and are not yet deleted.
    pub(super) read_tokens: Vec<u64>,
}

impl Waiters {
    /// Records that a claim is waiting. Returns when its lock next needs a poll.
    pub(super) fn add(
        &mut self,
        name: &Name,
        id: ClaimId,
        estimate: Option<Estimate>,
        now: Moment,
    ) -> Moment {
        if self.claims.get(&id).is_some_and(|(lock, _)| lock != name) {
            self.remove(id);
        }
        let pace = estimate.map_or(Pace::new(now, PAUSE_MIN), |estimate| Pace::estimated(estimate, now));
        let (count, pace) = self.locks.entry(name.clone()).or_insert((0, pace));
        *count += usize::from(self.claims.insert(id, (name.clone(), now + FORGET_AFTER)).is_none());
        pace.due.max(self.not_before)
    }

    pub(super) fn has(&self, id: ClaimId) -> bool {
        self.claims.contains_key(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Postpones the next poll, because a request has just read the notifications. The delay grows with that request's
    /// round-trip time, because on a slow connection a poll would hold up the next request for longer.
    pub(super) fn postpone(&mut self, sent: Moment, now: Moment) {
        self.not_before = self.not_before.max(now + (now.since(sent) / 4).clamp(PAUSE_MIN, PAUSE_NEXT));
    }

    pub(super) fn is_postponed(&self, now: Moment) -> bool {
        now < self.not_before
    }

    /// Postpones polls for a long time. It is for an engine with `listen=off`, whose polling task only has to forget old
    /// claims.
    pub(super) fn skip_polls(&mut self, now: Moment) {
        self.not_before = now + FORGET_AFTER;
    }

    /// Records that a claim has been granted. Polling for its lock slows down, because another claim of this engine is
    /// unlikely to be granted before this one leaves.
    pub(super) fn granted(&mut self, id: ClaimId, now: Moment) {
        if let Some(name) = self.remove(id) {
            self.restart(&name, Pace::new(now, PAUSE_NEXT));
        }
    }

    /// Records that a claim has left. If other claims of this engine wait for its lock, returns when that lock next needs a
    /// poll.
    pub(super) fn left(&mut self, name: &Name, id: ClaimId, now: Moment) -> Option<Moment> {
        self.remove(id);
        self.restart(name, Pace::new(now, PAUSE_MIN))
    }

    fn restart(&mut self, name: &Name, new: Pace) -> Option<Moment> {
        let (_, pace) = self.locks.get_mut(name)?;
        *pace = new;
        Some(pace.due.max(self.not_before))
    }

    fn remove(&mut self, id: ClaimId) -> Option<Name> {
        let (name, _) = self.claims.remove(&id)?;
        let (count, _) = self.locks.get_mut(&name)?;
        *count -= 1;
        if *count == 0 {
            self.locks.remove(&name);
        }
        Some(name)
    }

    /// Forgets outdated claims, and returns when the next poll is due, or `None` if no claim waits.
    pub(super) fn next_poll(&mut self, now: Moment) -> Option<Moment> {
        let forgotten = self.claims.iter().filter(|(_, (_, until))| *until < now).map(|(id, _)| *id);
        for id in forgotten.collect::<Vec<_>>() {
            self.remove(id);
        }
        self.due = self.locks.values().map(|(_, pace)| pace.due.max(self.not_before)).min();
        self.due
    }

    /// Begins a poll. Returns the locks whose queue positions the poll must read and pass to
    /// [`set_position`](Self::set_position).
    pub(super) fn begin_poll(&mut self, now: Moment) -> Vec<Name> {
        let (are_many, mut unknown) = (self.locks.len() > POSITIONS_MAX, Vec::new());
        self.not_before = now + GAP_PER_LOCK * u32::try_from(self.locks.len()).unwrap_or(u32::MAX).min(1000);
        for (name, (_, pace)) in &mut self.locks {
            if are_many || pace.position.is_some_and(|position| position.turns <= 1) {
                pace.plan(Position { turns: 0, ..pace.position.unwrap_or_default() }, now);
            } else if pace.due <= now {
                unknown.push(name.clone());
            }
        }
        unknown
    }

    /// Records the position of this engine's first waiting claim in a lock's queue, and schedules the next poll for that
    /// lock.
    pub(super) fn set_position(&mut self, name: &Name, position: Position, now: Moment) {
        if let Some((_, pace)) = self.locks.get_mut(name) {
            pace.plan(position, now);
        }
    }
}

/// When to poll for one claim.
struct Pace {
    /// When the claim began to wait, or when it became the next in its queue.
    since: Moment,
    /// The latest position.
    position: Option<Position>,
    /// How many turns the claim has advanced since its position was first read.
    passed: u32,
    due: Moment,
}

impl Pace {
    fn new(now: Moment, pause: Duration) -> Self {
        Self { since: now, position: None, passed: 0, due: now + pause }
    }

    fn estimated(Estimate { turns, wait }: Estimate, now: Moment) -> Self {
        let pause = if turns == 0 { PAUSE_MIN } else { bounded(wait / 2, turns) };
        Self { position: Some(Position { turns, waiters: turns }), ..Self::new(now, pause) }
    }

    fn plan(&mut self, position: Position, now: Moment) {
        let Position { turns, waiters } = position;
        let before = self.position.replace(position).unwrap_or(position).turns;
        self.passed += before.saturating_sub(turns);
        if turns == 0 && before > 0 {
            self.since = now;
        }
        let waited = now.since(self.since);
        let pause = match turns {
            0 => (waited / 8).clamp(PAUSE_MIN, PAUSE_NEXT),
            // Pause for half of the expected remaining wait, which is extrapolated from the turns so far. Never pause for
            // more than half of the time already waited, so that a queue that has stalled once does not cause an even
            // longer pause.
            _ => bounded(waited / 2 / (self.passed + 1) * turns.min(self.passed + 1), turns),
        };
        // Lengthen the pause by the number of waiters ahead, because many readers can be next at once, and they must not
        // all poll at the highest rate.
        self.due = now + pause.max((PAUSE_MIN * waiters).min(PAUSE_NEXT));
    }
}

fn bounded(pause: Duration, turns: u32) -> Duration {
    pause.clamp(PAUSE_MIN * turns, PAUSE_NEXT * turns).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Simulates a claim that polls behind `ahead` waiters. The queue does not move for `stall`, and then advances by one
    /// waiter in each `turn`. Returns the number of polls after the stall, and how late the claim notices its grant.
    fn wait(ahead: u32, stall: Duration, turn: Duration) -> (u32, Duration) {
        let (name, mut waiters) = (Name::new("m").unwrap(), Waiters::default());
        let (moves, mut polls) = (Moment::BOOT + stall, 0);
        let (granted, mut now) = (moves + turn * (ahead + 1), Moment::BOOT);
        while now < granted {
            // Add the claim again, as a refresh does, so that it is not forgotten.
            waiters.add(&name, ClaimId(1), Some(Estimate { turns: ahead, wait: turn * ahead }), now);
            now = waiters.next_poll(now).unwrap();
            polls += u32::from(now > moves);
            let passed = u32::try_from(now.since(moves).as_nanos() / turn.as_nanos()).unwrap();
            for name in waiters.begin_poll(now) {
                let turns = ahead.saturating_sub(passed);
                waiters.set_position(&name, Position { turns, waiters: turns }, now);
            }
        }
        (polls, now.since(granted))
    }

    #[test]
    fn long_queues_need_few_polls_and_notice_grants_promptly() {
        for (ahead, polls_max) in [(3, 10), (70, 16), (1000, 20)] {
            let (polls, late) = wait(ahead, Duration::ZERO, 2 * MS);
            assert!(polls <= polls_max && late <= MS, "{ahead} ahead: {polls} polls, {late:?} late");
        }
    }

    #[test]
    fn delay_after_a_long_hold_is_bounded_by_queue_position() {
        for (ahead, late_max) in [(0, PAUSE_NEXT), (3, 3 * PAUSE_NEXT), (100, PAUSE_MAX)] {
            let (_, late) = wait(ahead, 60_000 * MS, MS);
            assert!(late <= late_max, "{ahead} ahead: {late:?} late");
        }
    }

    #[test]
    fn polling_stops_when_no_claim_waits() {
        let (name, mut waiters, now) = (Name::new("m").unwrap(), Waiters::default(), Moment::BOOT);
        for id in [1, 1, 2, 3] {
            waiters.add(&name, ClaimId(id), None, now);
        }
        waiters.granted(ClaimId(1), now);
        assert_eq!(waiters.next_poll(now), Some(now + PAUSE_NEXT));
        assert_eq!(waiters.left(&name, ClaimId(2), now), Some(now + PAUSE_MIN));
        assert_eq!(waiters.next_poll(now + FORGET_AFTER + MS), None);
    }
}
