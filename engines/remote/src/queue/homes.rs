//! On some engines, a claim is *bound* to the replica of the service that it joined through, its *home*: no other replica can
//! serve it. If the replica that gets this client's new claims fails, this module finds another one for them.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;

use crate::connection::call::Call;
use crate::connection::replica::Replica;
use crate::service::Service;
use crate::wire;

/// If a `join` is unanswered for this long, the engine looks for another home for new claims. A `join` that has failed waits at
/// most this long for that search.
pub(crate) const SLOW_JOIN: Duration = Duration::from_secs(1);

impl Service {
    /// Starts a background search for another home for the new claims that would go to `failed`. Existing claims stay with
    /// `failed`.
    pub(crate) fn replace_home(self: &Arc<Self>, failed: &Arc<Replica>) {
        let Some(lane) = self.lanes.iter().position(|lane| Arc::ptr_eq(&lane.lock().unpoisoned(), failed))
        else {
            return;
        };
        let Ok(replacing) = Arc::clone(&failed.replacing).try_lock_owned() else { return };
        let (service, failed) = (Arc::clone(self), Arc::clone(failed));
        self.runtime.spawn(async move {
            let mut next = Replica::new(&service.transport, String::new(), failed.preferred() + 1);
            // If no other home is found, nothing changes, and the next failed `join` starts another search.
            if let Ok(info) = next.request::<wire::Info>(&Call::get("connect", "/v1/info")).await
                && info.home != failed.home
            {
                next.home = info.home;
                *service.lanes[lane].lock().unpoisoned() = Arc::new(next);
            }
            drop(replacing);
        });
    }
}
