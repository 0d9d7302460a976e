//! The observers of every client that the command connects.

use std::sync::Arc;

/// Set before connecting if the process exports metrics.
#[cfg(feature = "metrics")]
pub(crate) static METRICS: std::sync::OnceLock<leasehold::metrics::Metrics> = std::sync::OnceLock::new();

/// Adds the command's observers to a client.
pub(super) fn observed(connect: leasehold::Connect) -> leasehold::Connect {
    let connect = connect.observer(Arc::new(crate::verbose::Events)).add_observer(crate::outage::Requests);
    #[cfg(feature = "metrics")]
    if let Some(metrics) = METRICS.get() {
        return connect.add_observer(metrics.clone());
    }
    connect
}
