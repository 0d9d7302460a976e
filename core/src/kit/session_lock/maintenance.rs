//! The background task that expires unrefreshed claims, closes idle sessions and sends heartbeats on the main session.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::{BEATS, KEPT, Server, Session, Sessions};
use crate::Moment;

/// Ends the claims of those who are not heard of, gives up sessions that the server may have ended, and keeps the main
/// one. For ever: it is aborted with the engine.
pub(super) async fn run<S: Server>(weak: Weak<Sessions<S>>) {
    while let Some(sessions) = weak.upgrade() {
        let now = sessions.now();
        sessions.maintenance_at.store(Moment::NEVER.as_nanos(), Ordering::Release);
        let dead = sessions.table().bury_dead(now);
        sessions.go_on(dead);
        let idle = sessions.pool.close_idle(now).min(sessions.side.close_if_idle(now));
        let due = sessions.table().next_due().min(idle);
        let until =
            Moment::from_nanos(sessions.maintenance_at.fetch_min(due.as_nanos(), Ordering::AcqRel)).min(due);
        let (clock, beat) = (Arc::clone(&sessions.server.env().clock), sessions.beat(now));
        let until = until.min(beat);
        tokio::select! {
            () = sessions.earlier.notified() => {}
            () = clock.sleep_until(until) => {}
        }
    }
}

impl<S: Server> Sessions<S> {
    /// Keeps the main session, which others are about to use; when to come again.
    fn beat(self: &Arc<Self>, now: Moment) -> Moment {
        let Some(main) = self.main.open() else { return now + KEPT / BEATS };
        let kept = if main.kept().is_zero() { KEPT } else { main.kept() };
        if now.since(main.heard()) >= kept / BEATS {
            let sessions = Arc::clone(self);
            self.runtime.spawn(async move { drop(sessions.server.beat(&main).await) });
        }
        now + kept / BEATS
    }

    /// Has the maintenance task look at this time, if it would sleep longer.
    pub(super) fn look_at(&self, at: Moment) {
        if at.as_nanos() < self.maintenance_at.fetch_min(at.as_nanos(), Ordering::AcqRel) {
            self.earlier.notify_one();
        }
    }
}
