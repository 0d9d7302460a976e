//! Finds another home for new bound claims when their replica fails.

use std::sync::Arc;
use std::time::Duration;

use crate::connection::call::Call;
use crate::connection::replica::Replica;
use crate::service::Service;
use crate::sync::lock;
use crate::wire;

/// After a `join` has been unanswered for this long, new claims go to another home. A failed one waits as long for that home.
pub(crate) const SLOW: Duration = Duration::from_secs(1);

impl Service {
    /// Starts to look for another home for the new claims that would go to `failed`. Its claims stay with it.
    pub(crate) fn replace(self: &Arc<Self>, failed: &Arc<Replica>) {
        let Some(lane) = self.lanes.iter().position(|lane| Arc::ptr_eq(&lock(lane), failed)) else { return };
        let Ok(replacing) = Arc::clone(&failed.replacing).try_lock_owned() else { return };
        let (service, failed) = (Arc::clone(self), Arc::clone(failed));
        self.runtime.spawn(async move {
            let mut next = Replica::new(&service.transport, String::new(), failed.preferred() + 1);
            // Otherwise the next join that fails tries again.
            if let Ok(info) = next.request::<wire::Info>(&Call::get("connect", "/v1/info")).await
                && info.home != failed.home
            {
                next.home = info.home;
                *lock(&service.lanes[lane]) = Arc::new(next);
            }
            drop(replacing);
        });
    }
}
