//! The background task that cleans up the table of claims.

use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use leasehold::Leave;

use crate::service::Service;

/// The pause between two sweeps for expired claims.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How many unconfirmed claims are removed concurrently.
const REMOVALS_IN_FLIGHT: usize = 64;

impl Service {
    /// Removes expired claims, for as long as the service runs.
    ///
    /// A claim that was ended through another replica or by an administrator would keep counting towards its principal's limit at
    /// this replica until its TTL ends. So when a principal near its limit asks for another claim, the sweep also compares the
    /// table with the engine's listing.
    pub(crate) async fn sweep_claims(&self) {
        loop {
            self.env.clock.sleep_until(self.env.now() + SWEEP_INTERVAL).await;
            self.end_lapsed().await;
            let now = self.env.now();
            let near_limit = self.claims.forget_expired(now);
            if near_limit && let Ok(snapshot) = self.snapshot(SWEEP_INTERVAL).await {
                self.claims.forget_unlisted(&snapshot, now);
            }
        }
    }

    /// Removes from the engine the provisional claims whose time is up: claims that are bound to this replica, and that no client
    /// has confirmed in time. If a removal fails, the claim expires with its TTL instead.
    async fn end_lapsed(&self) {
        let remove = |Leave { claim, manner }| self.remove(claim, manner).map(drop);
        let lapsed = stream::iter(self.claims.take_lapsed(self.env.now()));
        lapsed.for_each_concurrent(REMOVALS_IN_FLIGHT, remove).await;
    }
}
