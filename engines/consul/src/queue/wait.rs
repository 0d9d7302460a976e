//! Waits for the events after which a waiter has to recheck its position.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use leasehold_core::Name;
use leasehold_core::kit::ordered::Key;

use super::notify::subscriptions::News;
use super::state::{DELAY_PAUSE, Inner};
use crate::connection::watch::Until;
use crate::wire::view;

/// How long the first waiter waits before it watches a holder's session. A watch takes a connection for 10 s, and most holders release sooner.
const WATCH_AFTER: Duration = Duration::from_secs(1);

impl Inner {
    /// Waits until the waiter `own` is admitted, or has reason to reread its queue.
    pub(crate) async fn gone(&self, name: &Name, blocker: &Key, own: &Key, stamp: u64) {
        let gone = self.waiters.subscribe(name, News::Gone(Arc::clone(blocker)), stamp);
        let admitted = self.waiters.subscribe(name, News::Admitted(Arc::clone(own)), stamp);
        let unreported = async {
            if **blocker == *view::DELAY {
                self.env.clock.sleep_until(self.env.now() + DELAY_PAUSE).await;
            } else if let Some((session, taken)) = view::of_foreign(blocker) {
                self.watches.until(Until::LockChanged(self.keys.lock(name), session.into(), taken)).await;
            } else if !view::of_key(own).is_some_and(|(session, claim)| self.claims.is_first(session, claim))
            {
                // Only the first waiter watches sessions, and it admits the others when one ends.
                self.waiters.subscribe(name, News::Gone(Arc::clone(own)), stamp).await;
            } else if let Some((session, _)) =
                view::of_key(blocker).filter(|(session, _)| !self.claims.has(session))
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
