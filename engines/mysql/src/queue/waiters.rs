//! This engine's waiting claims, and when each lock is worth a poll for notifications.
//!
//! Only a claim that is next in its queue needs frequent polls. A claim further back reads its position, and polls again after half
//! of the time that it is expected to wait. So a handoff causes few polls, however long the queue is.

use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::{ClaimId, Moment, Name};

/// The shortest pause, and the least time that a holder is expected to need.
const PAUSE_MIN: Duration = Duration::from_micros(500);
/// The longest pause of the next claim, and for each turn ahead of another.
const PAUSE_NEXT: Duration = Duration::from_millis(10);
/// The longest pause of all.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The least time between two polls, for each of up to 1,000 locks.
const REST: Duration = Duration::from_micros(10);
/// A claim is forgotten if no response has shown it waiting for this long. Waiters refresh more often.
const LINGER: Duration = Duration::from_secs(10);
/// With more locks than this, reading their positions would cost more than polling as if each claim were next.
const POSITIONS_MAX: usize = 16;

/// What the response to a join says about the wait.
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

#[derive(Default)]
pub(super) struct Waiters {
    /// Each claim's lock, and when the claim is forgotten.
    claims: HashMap<ClaimId, (Name, Moment)>,
    /// How many of the claims each lock has, and the pace for the first of them.
    locks: HashMap<Name, (usize, Pace)>,
    /// No lock is due before this. `None` while no task polls.
    pub(super) due: Option<Moment>,
    /// No poll starts before this, because the work for each grows with the number of locks.
    rests_until: Moment,
    /// The tokens of notifications that were read and are not yet deleted.
    pub(super) read: Vec<u64>,
}

impl Waiters {
    /// Records that a claim waits. Returns when its lock is due.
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
        *count += usize::from(self.claims.insert(id, (name.clone(), now + LINGER)).is_none());
        pace.due.max(self.rests_until)
    }

    pub(super) fn has(&self, id: ClaimId) -> bool {
        self.claims.contains_key(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Postpones the next poll, because a request has just read the notifications. The slower the link, the more a poll would delay
    /// the next request.
    pub(super) fn rest(&mut self, sent: Moment, now: Moment) {
        self.rests_until = self.rests_until.max(now + (now.since(sent) / 4).clamp(PAUSE_MIN, PAUSE_NEXT));
    }

    pub(super) fn is_resting(&self, now: Moment) -> bool {
        now < self.rests_until
    }

    /// For an engine that does not listen: its task only has to forget old claims.
    pub(super) fn skip_polls(&mut self, now: Moment) {
        self.rests_until = now + LINGER;
    }

    /// Records that a claim holds. Its lock is unlikely to pass to this engine again before it leaves.
    pub(super) fn granted(&mut self, id: ClaimId, now: Moment) {
        if let Some(name) = self.remove(id) {
            self.restart(&name, Pace::new(now, PAUSE_NEXT));
        }
    }

    /// Records that a claim has left. Returns when its lock is due, if other claims wait for it.
    pub(super) fn left(&mut self, name: &Name, id: ClaimId, now: Moment) -> Option<Moment> {
        self.remove(id);
        self.restart(name, Pace::new(now, PAUSE_MIN))
    }

    fn restart(&mut self, name: &Name, new: Pace) -> Option<Moment> {
        let (_, pace) = self.locks.get_mut(name)?;
        *pace = new;
        Some(pace.due.max(self.rests_until))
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

    /// When the next poll is due; `None` if no claim waits.
    pub(super) fn next_poll(&mut self, now: Moment) -> Option<Moment> {
        let forgotten = self.claims.iter().filter(|(_, (_, until))| *until < now).map(|(id, _)| *id);
        for id in forgotten.collect::<Vec<_>>() {
            self.remove(id);
        }
        self.due = self.locks.values().map(|(_, pace)| pace.due.max(self.rests_until)).min();
        self.due
    }

    /// Begins a poll. Returns the locks whose positions it must read, and [record](Self::position).
    pub(super) fn begin_poll(&mut self, now: Moment) -> Vec<Name> {
        let (are_many, mut unknown) = (self.locks.len() > POSITIONS_MAX, Vec::new());
        self.rests_until = now + REST * u32::try_from(self.locks.len()).unwrap_or(u32::MAX).min(1000);
        for (name, (_, pace)) in &mut self.locks {
            if are_many || pace.position.is_some_and(|position| position.turns <= 1) {
                pace.plan(Position { turns: 0, ..pace.position.unwrap_or_default() }, now);
            } else if pace.due <= now {
                unknown.push(name.clone());
            }
        }
        unknown
    }

    /// Records the position of this engine's first waiting claim.
    pub(super) fn position(&mut self, name: &Name, position: Position, now: Moment) {
        if let Some((_, pace)) = self.locks.get_mut(name) {
            pace.plan(position, now);
        }
    }
}

/// When to poll for one claim.
struct Pace {
    /// When the claim began to wait, or became next.
    since: Moment,
    /// The latest position.
    position: Option<Position>,
    /// How many turns have passed since the first position.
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
            // At most half of the wait so far, so that a stall of the queue cannot cause a longer one.
            _ => bounded(waited / 2 / (self.passed + 1) * turns.min(self.passed + 1), turns),
        };
        // Many readers can be next at once, and they must not all poll fast.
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

    /// Polls behind `ahead` waiters, of which one is granted after `stall` and then after each `turn`. Returns the number of
    /// polls after the stall, and how late the grant is noticed.
    fn wait(ahead: u32, stall: Duration, turn: Duration) -> (u32, Duration) {
        let (name, mut waiters) = (Name::new("m").unwrap(), Waiters::default());
        let (moves, mut polls) = (Moment::BOOT + stall, 0);
        let (granted, mut now) = (moves + turn * (ahead + 1), Moment::BOOT);
        while now < granted {
            // As a refresh does.
            waiters.add(&name, ClaimId(1), Some(Estimate { turns: ahead, wait: turn * ahead }), now);
            now = waiters.next_poll(now).unwrap();
            polls += u32::from(now > moves);
            let passed = u32::try_from(now.since(moves).as_nanos() / turn.as_nanos()).unwrap();
            for name in waiters.begin_poll(now) {
                let turns = ahead.saturating_sub(passed);
                waiters.position(&name, Position { turns, waiters: turns }, now);
            }
        }
        (polls, now.since(granted))
    }

    #[test]
    fn a_long_queue_takes_few_more_polls_and_no_longer_to_notice_a_grant() {
        for (ahead, polls_max) in [(3, 10), (70, 16), (1000, 20)] {
            let (polls, late) = wait(ahead, Duration::ZERO, 2 * MS);
            assert!(polls <= polls_max && late <= MS, "{ahead} ahead: {polls} polls, {late:?} late");
        }
    }

    #[test]
    fn a_long_hold_delays_the_next_claim_least() {
        for (ahead, late_max) in [(0, PAUSE_NEXT), (3, 3 * PAUSE_NEXT), (100, PAUSE_MAX)] {
            let (_, late) = wait(ahead, 60_000 * MS, MS);
            assert!(late <= late_max, "{ahead} ahead: {late:?} late");
        }
    }

    #[test]
    fn polls_end_with_the_last_claim() {
        let (name, mut waiters, now) = (Name::new("m").unwrap(), Waiters::default(), Moment::BOOT);
        for id in [1, 1, 2, 3] {
            waiters.add(&name, ClaimId(id), None, now);
        }
        waiters.granted(ClaimId(1), now);
        assert_eq!(waiters.next_poll(now), Some(now + PAUSE_NEXT));
        assert_eq!(waiters.left(&name, ClaimId(2), now), Some(now + PAUSE_MIN));
        assert_eq!(waiters.next_poll(now + LINGER + MS), None);
    }
}
