//! Decides which replicas are live, and so must acknowledge a write. This module does no I/O.
//!
//! The master shows for how long a replica has been silent, but not that one which still answers is too slow. So clients keep a
//! list of the slow ones on the master, and a new process does not wait for those again.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use leasehold_core::Moment;

use crate::wire::info::Replica;

/// A live replica acknowledges a write within this time.
pub(crate) const ACK_WITHIN: Duration = Duration::from_millis(250);
/// A replica that has not been live for this long is dropped, which means that no request waits for it.
const PATIENCE: Duration = Duration::from_secs(7);
/// A replica acknowledges once in this time even without a write. The master also counts its silence in these units.
const TICK: Duration = Duration::from_secs(1);
/// How often a round waits for a replica that is loading or was dropped as slow, to find out whether it is live now.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// In the list of slow replicas, this time marks one that is dropped.
const DROPPED: u64 = 0;

/// What a round has read from the master.
#[derive(Debug)]
pub(super) struct Reading {
    /// The master's offset before the round's own write.
    pub(super) offset: u64,
    /// Whether `WAIT` has used up its time.
    pub(super) timed_out: bool,
    /// The list of slow replicas: a line for each, with the time from which it has been slow, and its name.
    pub(super) slow: String,
    /// The master's clock in milliseconds.
    pub(super) time: u64,
}

/// How far the replicas are.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The offset that all have acknowledged. `None` if one has acknowledged nothing.
    pub(super) all: Option<u64>,
    /// The same for those that are not dropped.
    pub(super) live: Option<u64>,
    /// A replica that lacks the round's write, and preferably one that is not dropped.
    pub(super) laggard: Option<String>,
    /// The time for which all those that lack the write have certainly been failing.
    pub(super) failing_for: Duration,
    /// Whether one of them is not dropped yet.
    pub(super) is_pending: bool,
}

/// What one client knows of one master's replicas.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// Since when each replica has been late in consecutive rounds, and its offset in the last one.
    late: BTreeMap<String, (Moment, Option<u64>)>,
    /// The master's list of slow replicas.
    slow: BTreeMap<String, u64>,
    /// When such replicas were last waited for.
    probed: Option<Moment>,
}

impl Liveness {
    fn is_dropped(&self, replica: &Replica) -> bool {
        replica.is_loading || replica.lag >= PATIENCE + TICK || self.slow.get(&replica.name) == Some(&DROPPED)
    }

    /// How many of these replicas the next round waits for.
    pub(super) fn awaited(&mut self, replicas: &[Replica], now: Moment) -> usize {
        let (dropped, live): (Vec<&Replica>, Vec<_>) = replicas.iter().partition(|it| self.is_dropped(it));
        // A replica can have loaded its copy shortly before its master shows that.
        let may_be_live = |it: &&Replica| it.is_loading || it.offset.is_some() && it.lag <= TICK;
        let doubtful = dropped.into_iter().filter(may_be_live).count();
        if doubtful == 0 || self.probed.is_some_and(|at| now.since(at) < PROBE_EVERY) {
            return live.len();
        }
        self.probed = Some(now);
        live.len() + doubtful
    }

    /// Forgets what is valid only while one round follows another.
    pub(super) fn rest(&mut self) {
        self.late.clear();
    }

    /// Judges the replicas after a round. Also returns the new list of slow ones.
    pub(super) fn judge(
        &mut self,
        replicas: &[Replica],
        reading: &Reading,
        now: Moment,
    ) -> (Progress, String) {
        let listed = |name: &str| {
            let mut lines = reading.slow.lines().filter_map(|line| line.split_once(' '));
            lines.find(|(_, listed)| *listed == name)?.0.parse::<u64>().ok()
        };
        let behind: Vec<&Replica> = replicas.iter().filter(|it| it.offset <= Some(reading.offset)).collect();
        let earlier = std::mem::take(&mut self.late);
        let dropped = std::mem::take(&mut self.slow).into_values().filter(|since| *since == DROPPED).count();
        for Replica { name, offset, lag, .. } in &behind {
            let mut slow_since = listed(name);
            if let Some(&(since, before)) = earlier.get(name) {
                self.late.insert(name.clone(), (since, *offset));
                // It is slow, and not silent, if it has answered since it became late.
                if *offset > before || lag.saturating_add(TICK) <= now.since(since) {
                    let began = slow_since.unwrap_or(reading.time.saturating_sub(millis(now.since(since))));
                    // One that has acknowledged nothing at all is still loading its copy, and has never been live.
                    let is_over = reading.time.abs_diff(began) >= millis(PATIENCE) || *offset == Some(0);
                    slow_since = Some(if is_over { DROPPED } else { began });
                }
            } else if reading.timed_out || offset.is_none() {
                self.late.insert(name.clone(), (now, *offset));
            }
            self.slow.extend(slow_since.map(|since| (name.clone(), since)));
        }
        if self.slow.values().filter(|since| **since == DROPPED).count() > dropped && reading.timed_out {
            self.probed = Some(now);
        }
        let failing_for = |replica: &&Replica| {
            let late = self.late.get(&replica.name).map_or(Duration::ZERO, |(since, _)| now.since(*since));
            if self.is_dropped(replica) { PATIENCE } else { late.max(replica.lag.saturating_sub(2 * TICK)) }
        };
        let pending = behind.iter().find(|replica| !self.is_dropped(replica));
        let live = replicas.iter().filter(|replica| !self.is_dropped(replica));
        let progress = Progress {
            all: replicas.iter().map(|replica| replica.offset).min().unwrap_or(Some(u64::MAX)),
            live: live.map(|replica| replica.offset).min().unwrap_or(Some(u64::MAX)),
            laggard: pending.or(behind.first()).map(|replica| replica.name.clone()),
            failing_for: behind.iter().map(failing_for).min().unwrap_or_default(),
            is_pending: pending.is_some(),
        };
        let mut list = String::new();
        self.slow.iter().for_each(|(name, since)| _ = writeln!(list, "{since} {name}"));
        (progress, list)
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rounds of clients on one master with one replica.
    #[derive(Default)]
    struct Master {
        slow: String,
        now: u64,
    }

    impl Master {
        /// Runs a round that ends `after` this many milliseconds. The master's offset is the time.
        fn round(&mut self, client: &mut Liveness, after: u64, offset: Option<u64>, lag: u64) -> Progress {
            self.now += after;
            let replica =
                Replica { name: "r".into(), offset, lag: Duration::from_secs(lag), is_loading: false };
            let slow = std::mem::take(&mut self.slow);
            let reading = Reading { offset: self.now, timed_out: true, slow, time: 1_000_000 + self.now };
            let now = Moment::BOOT + Duration::from_millis(self.now);
            let (progress, slow) = client.judge(&[replica], &reading, now);
            self.slow = slow;
            progress
        }

        /// When a client stops waiting for a replica that has this offset and lag at each time.
        fn dropped_at(&mut self, replica: impl Fn(u64) -> (Option<u64>, u64)) -> u64 {
            let (mut client, began) = (Liveness::default(), self.now);
            loop {
                let (offset, lag) = replica(self.now + 250);
                if !self.round(&mut client, 250, offset, lag).is_pending {
                    return self.now - began;
                }
            }
        }
    }

    #[test]
    fn a_silent_replica_is_dropped_by_the_masters_count_and_leaves_no_trace() {
        let mut master = Master::default();
        assert_eq!(master.dropped_at(|now| (Some(0), now / 1000)), 8000);
        assert_eq!(master.dropped_at(|now| (Some(0), now / 1000)), 250, "a new process");
        assert_eq!(master.slow, "");
    }

    #[test]
    fn a_slow_or_absent_replica_stays_dropped_until_it_acknowledges_in_time() {
        let kinds: [fn(u64) -> Option<u64>; 3] =
            [|now| Some(now.saturating_sub(400) + 1), |_| Some(1), |_| None];
        for offset in kinds {
            let mut master = Master::default();
            assert_eq!(master.dropped_at(|now| (offset(now), 0)), 7250);
            assert_eq!(master.dropped_at(|now| (offset(now), 0)), 250, "a new process");
            master.round(&mut Liveness::default(), 250, Some(u64::MAX), 0);
            assert_eq!(master.slow, "");
        }
    }

    #[test]
    fn a_replica_that_answers_but_has_acknowledged_nothing_is_dropped_at_once() {
        assert_eq!(Master::default().dropped_at(|_| (Some(0), 0)), 1250);
    }

    #[test]
    fn short_processes_add_up_what_they_see_but_one_delay_drops_nothing() {
        let mut master = Master::default();
        let process = |master: &mut Master| {
            let mut client = Liveness::default();
            master.round(&mut client, 60_000, Some(1), 0);
            master.round(&mut client, 250, Some(2), 0).is_pending
        };
        assert!(process(&mut master));
        assert!(master.round(&mut Liveness::default(), 60_000, Some(2), 0).is_pending, "it is silent now");
        assert!(!process(&mut master));
    }
}
