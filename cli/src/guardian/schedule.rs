//! Decides when a command is asked to exit and when it is killed. This is a pure state machine: the caller passes in the
//! time.
//!
//! It deals with deadlines, not with processes. Termination is irreversible: a command that was asked to stop no longer
//! counts as working under the lock, even if a renewal succeeds afterwards.

use std::time::Duration;

use leasehold_core::Moment;

/// How long before the deadline the grace period ends, so that there is time to kill the whole tree. A short TTL has a
/// shorter margin.
pub(crate) const MARGIN: Duration = Duration::from_millis(500);

/// The grace period once the engine has reported a loss, because the next holder may already be running.
pub(crate) const LOST_GRACE: Duration = Duration::from_millis(500);

/// Killing starts at least this long before the deadline, even if SIGTERM was sent late.
pub(crate) const KILL_LEAD: Duration = Duration::from_millis(50);

/// What has to be done to the command now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Order {
    /// Ask the command and its descendants to exit.
    Terminate,
    /// Kill the command and its descendants, until none is left.
    Kill,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Running,
    Stopping { kill_at: Moment },
    Killing,
}

/// The termination schedule of a command that runs under a lock with a deadline.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    deadline: Moment,
    grace: Duration,
    margin: Duration,
    /// Whether to stop the command now, even if the deadline is later.
    must_stop: bool,
    /// When a loss ends the grace period.
    cut_off: Moment,
    stage: Stage,
}

impl Schedule {
    /// Creates the schedule for a command that needs `grace` to shut down cleanly.
    pub(crate) fn new(deadline: Moment, grace: Duration, margin: Duration) -> Self {
        Self { deadline, grace, margin, must_stop: false, cut_off: Moment::NEVER, stage: Stage::Running }
    }

    /// Extends the deadline after a renewal. The deadline never moves earlier.
    pub(crate) fn renew(&mut self, deadline: Moment) {
        self.deadline = self.deadline.max(deadline);
    }

    /// Starts the grace period now.
    pub(crate) fn stop(&mut self) {
        self.must_stop = true;
    }

    /// Starts the grace period, unless it has started, and ends it within [`LOST_GRACE`].
    pub(crate) fn lose(&mut self, now: Moment) {
        self.stop();
        self.cut_off = self.cut_off.min(now + LOST_GRACE);
    }

    /// Restores the grace period that [`lose`](Self::lose) has shortened, unless that has ended. No other claim can get the
    /// lock before `until`, so the grace period ends in time for that.
    pub(crate) fn protect(&mut self, until: Moment) {
        self.cut_off = until - self.margin;
    }

    /// Whether an [`Order`] has been given.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stage != Stage::Running
    }

    /// Kills the command now, without a grace period.
    pub(crate) fn kill(&mut self) {
        self.stage = Stage::Killing;
    }

    /// Whether the schedule has reached its last phase, in which the command is killed.
    pub(crate) fn killing(&self) -> bool {
        self.stage == Stage::Killing
    }

    /// Returns the action that is due now. Each action is returned only once.
    pub(crate) fn due(&mut self, now: Moment) -> Option<Order> {
        match self.stage {
            Stage::Running if now >= self.kill_at_the_latest() => self.order_kill(),
            Stage::Running if now >= self.soft() => {
                self.stage = Stage::Stopping { kill_at: (now + self.grace).min(self.kill_at_the_latest()) };
                Some(Order::Terminate)
            }
            Stage::Stopping { kill_at } if now >= kill_at.min(self.cut_off) => self.order_kill(),
            _ => None,
        }
    }

    /// When the next action is due; `None` if no further action depends on the time.
    pub(crate) fn next(&self) -> Option<Moment> {
        match self.stage {
            Stage::Running => Some(self.soft()),
            Stage::Stopping { kill_at } => Some(kill_at.min(self.cut_off)),
            Stage::Killing => None,
        }
    }

    fn order_kill(&mut self) -> Option<Order> {
        self.stage = Stage::Killing;
        Some(Order::Kill)
    }

    fn soft(&self) -> Moment {
        if self.must_stop { Moment::BOOT } else { self.deadline - self.grace - self.margin }
    }

    fn kill_at_the_latest(&self) -> Moment {
        self.deadline - KILL_LEAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(5);

    fn at(seconds: f64) -> Moment {
        Moment::BOOT + Duration::from_secs_f64(seconds)
    }

    #[test]
    fn without_news_it_is_asked_then_killed_before_the_deadline() {
        let mut schedule = Schedule::new(at(30.0), GRACE, MARGIN);
        assert_eq!(schedule.due(at(24.4)), None);
        assert_eq!(schedule.next(), Some(at(24.5)));
        assert_eq!(schedule.due(at(24.5)), Some(Order::Terminate));
        assert_eq!(schedule.due(at(29.4)), None);
        assert_eq!(schedule.next(), Some(at(29.5)), "it has all of its grace, and killing half a second");
        assert_eq!(schedule.due(at(29.5)), Some(Order::Kill));
        assert_eq!((schedule.due(at(30.0)), schedule.next()), (None, None));
    }

    #[test]
    fn renewals_put_it_off_and_never_bring_it_forward() {
        let mut schedule = Schedule::new(at(30.0), GRACE, MARGIN);
        schedule.renew(at(40.0));
        schedule.renew(at(35.0));
        assert_eq!(schedule.due(at(34.0)), None);
        assert_eq!(schedule.next(), Some(at(34.5)));
    }

    #[test]
    fn what_was_asked_to_end_stays_so() {
        let mut schedule = Schedule::new(at(30.0), GRACE, MARGIN);
        assert_eq!(schedule.due(at(25.0)), Some(Order::Terminate));
        schedule.renew(at(60.0));
        schedule.stop();
        assert_eq!(schedule.due(at(29.0)), None);
        assert_eq!(schedule.due(at(30.0)), Some(Order::Kill), "its grace is over");
    }

    #[test]
    fn a_late_start_of_stopping_shortens_the_grace_not_the_safety() {
        let mut schedule = Schedule::new(at(30.0), GRACE, MARGIN);
        assert_eq!(schedule.due(at(28.0)), Some(Order::Terminate));
        assert_eq!(schedule.next(), Some(at(29.95)));
        let mut slept = Schedule::new(at(30.0), GRACE, MARGIN);
        assert_eq!(slept.due(at(31.0)), Some(Order::Kill));
        let mut slept = Schedule::new(at(30.0), GRACE, MARGIN);
        slept.stop();
        assert_eq!(slept.due(at(29.96)), Some(Order::Kill));
    }

    #[test]
    fn a_stop_gives_the_grace_from_now() {
        let mut schedule = Schedule::new(at(30.0), GRACE, MARGIN);
        schedule.stop();
        assert_eq!(schedule.next(), Some(Moment::BOOT), "at once");
        assert_eq!(schedule.due(at(10.0)), Some(Order::Terminate));
        assert_eq!(schedule.next(), Some(at(15.0)));
    }

    #[test]
    fn a_loss_shortens_the_grace_unless_it_is_a_revocation() {
        let mut schedule = Schedule::new(at(30.0), GRACE, MARGIN);
        schedule.lose(at(10.0));
        assert_eq!((schedule.due(at(10.0)), schedule.next()), (Some(Order::Terminate), Some(at(10.5))));
        schedule.protect(Moment::NEVER);
        assert_eq!((schedule.due(at(11.0)), schedule.next()), (None, Some(at(15.0))));
        schedule.lose(at(12.0));
        assert_eq!(schedule.due(at(12.5)), Some(Order::Kill), "also in a grace period that has begun");
    }

    #[test]
    fn a_pause_restores_the_grace_until_just_before_its_end() {
        for (pause_end, kill_at) in [(40.0, 15.0), (13.0, 12.5)] {
            let mut schedule = Schedule::new(at(30.0), GRACE, MARGIN);
            schedule.lose(at(10.0));
            assert_eq!(schedule.due(at(10.0)), Some(Order::Terminate));
            schedule.protect(at(pause_end));
            assert_eq!(schedule.next(), Some(at(kill_at)));
        }
    }

    #[test]
    fn a_kill_gives_none() {
        let mut schedule = Schedule::new(at(30.0), GRACE, MARGIN);
        schedule.kill();
        assert!(schedule.killing());
        assert_eq!(schedule.due(at(1.0)), None, "the caller kills until nothing is left");
    }
}
