//! Waits for the events after which a waiter has to recheck its position.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use leasehold_core::Name;
use leasehold_core::kit::ordered::Key;

use super::notify::subscriptions::Event;
use super::state::{Inner, LOCK_DELAY_POLL};
use crate::connection::watch::Until;
use crate::wire::view;

/// How long the first waiter waits before it starts to watch a holder's session. A watch occupies a connection for 10
/// s, and most holders release sooner than this.
const WATCH_AFTER: Duration = Duration::from_secs(1);

impl Inner {
    /// Waits until the waiter `own` is admitted, or has reason to reread its queue.
    pub(crate) async fn gone(&self, name: &Name, blocker: &Key, own: &Key, stamp: u64) {
        let gone = self.waiters.subscribe(name, Event::Gone(Arc::clone(blocker)), stamp);
        let admitted = self.waiters.subscribe(name, Event::Admitted(Arc::clone(own)), stamp);
        let unreported = async {
            if **blocker == *view::DELAY {
                self.env.clock.sleep_until(self.env.now() + LOCK_DELAY_POLL).await;
            } else if let Some((session, count)) = view::parse_foreign(blocker) {
                self.watches.until(Until::LockChanged(self.keys.lock(name), session.into(), count)).await;
            } else if !view::parse_key(own)
                .is_some_and(|(session, claim)| self.claims.is_first(session, claim))
            {
                // Wait to become the first waiter. Only that waiter watches the holders' sessions, and it admits the
                // other waiters when a session ends.
                self.waiters.subscribe(name, Event::Gone(Arc::clone(own)), stamp).await;
            } else if let Some((session, _)) =
                view::parse_key(blocker).filter(|(session, _)| !self.claims.has(session))
            {
                self.env.clock.sleep_until(self.env.now() + WATCH_AFTER).await;
                self.watches.until(Until::SessionOver(session.into())).await;
            } else {
                // The listener reports the end of this client's own sessions.
                std::future::pending().await
            }
        };
        select(select(gone, admitted), pin!(unreported)).await;
    }
}
