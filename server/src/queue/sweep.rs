//! The background task that cleans up the table of claims.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use leasehold_core::Leave;
use tokio::sync::Notify;

use crate::service::Service;

/// The pause between two sweeps for expired claims.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How many unconfirmed claims are removed concurrently.
const REMOVALS_IN_FLIGHT: usize = 64;
/// After comparing the table with a listing, the sweep does not list again for this many times as long as that took.
const PAUSE_FACTOR: u32 = 20;

impl Service {
    /// Removes expired claims and abandoned listings, and sends the removals, for as long as the service runs.
    ///
    /// A claim that was ended through another replica or by an administrator would keep counting towards its principal's limit at
    /// this replica until its TTL ends. So when a principal near its limit asks for another claim, the sweep also compares the
    /// table with the engine's listing.
    pub(crate) async fn sweep_claims(&self) {
        let near_limit = Notify::new();
        let expire = async {
            loop {
                self.env.clock.sleep_until(self.env.now() + SWEEP_INTERVAL).await;
                self.end_lapsed().await;
                self.listings.forget_idle(self.env.now());
                if self.claims.forget_expired(self.env.now()) {
                    near_limit.notify_one();
                }
            }
        };
        // This is a loop of its own, so that a slow listing does not delay the removal of claims.
        let compare = async {
            loop {
                near_limit.notified().await;
                let began = self.env.now();
                if let Ok(snapshot) = self.snapshot(SWEEP_INTERVAL).await {
                    self.claims.forget_unlisted(&snapshot, began);
                }
                let now = self.env.now();
                self.env.clock.sleep_until(now + now.since(began) * PAUSE_FACTOR).await;
            }
        };
        let remove = self.removals.iter().zip(&self.limiters).map(|(removals, limiter)| {
            removals.run(&*self.engine, &*self.env.clock, || limiter.is_holding_back())
        });
        tokio::join!(expire, compare, join_all(remove));
    }

    /// Removes from the engine the provisional claims whose time is up: claims that are bound to this replica, and that no client
    /// has confirmed in time. If a removal fails, the claim expires with its TTL instead.
    async fn end_lapsed(&self) {
        let remove = |Leave { claim, manner }| self.remove(claim, manner).map(drop);
        let lapsed = stream::iter(self.claims.take_lapsed(self.env.now()));
        lapsed.for_each_concurrent(REMOVALS_IN_FLIGHT, remove).await;
    }
}
