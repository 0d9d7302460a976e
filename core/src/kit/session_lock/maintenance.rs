//! The background task that expires unrefreshed claims, closes idle sessions and sends heartbeats on the main session.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::{HEARTBEATS_PER_TIMEOUT, KEPT, Server, Session, Sessions};
use crate::Moment;

/// Runs until the driver aborts it. The server knows nothing of claims' TTLs, so only this task frees the key of an
/// expired claim whose session is still in use.
pub(super) async fn run<S: Server>(weak: Weak<Sessions<S>>) {
    while let Some(sessions) = weak.upgrade() {
        let now = sessions.now();
        sessions.maintenance_at.store(Moment::NEVER.as_nanos(), Ordering::Release);
        let dead = sessions.table().bury_dead(now);
        sessions.advance_keys(dead);
        let idle = sessions.pool.close_idle(now).min(sessions.side.close_if_idle(now));
        let due = sessions.table().next_due().min(idle);
        let until =
            Moment::from_nanos(sessions.maintenance_at.fetch_min(due.as_nanos(), Ordering::AcqRel)).min(due);
        let (clock, beat) = (Arc::clone(&sessions.server.env().clock), sessions.beat(now));
        let until = until.min(beat);
        tokio::select! {
            () = sessions.reschedule.notified() => {}
            () = clock.sleep_until(until) => {}
        }
    }
}

impl<S: Server> Sessions<S> {
    /// Sends a heartbeat on the main session if one is due. Returns when to check again.
    fn beat(self: &Arc<Self>, now: Moment) -> Moment {
        let Some(main) = self.main.open() else { return now + KEPT / HEARTBEATS_PER_TIMEOUT };
        let kept = if main.kept().is_zero() { KEPT } else { main.kept() };
        if now.since(main.heard()) >= kept / HEARTBEATS_PER_TIMEOUT {
            let sessions = Arc::clone(self);
            self.runtime.spawn(async move { drop(sessions.server.beat(&main).await) });
        }
        now + kept / HEARTBEATS_PER_TIMEOUT
    }

    /// Makes the maintenance task run no later than `at`.
    pub(super) fn schedule_maintenance(&self, at: Moment) {
        if at.as_nanos() < self.maintenance_at.fetch_min(at.as_nanos(), Ordering::AcqRel) {
            self.reschedule.notify_one();
        }
    }
}
