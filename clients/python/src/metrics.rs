//! The metrics, for `prometheus.py`.

use std::sync::Mutex;

use leasehold::metrics::Metrics;
use leasehold_binding::{lock, metrics};
use pyo3::prelude::*;

use crate::errors::raise;
use crate::process::Process;

/// The observer of new connections.
pub(crate) static OBSERVER: Mutex<Option<Metrics>> = Mutex::new(None);

/// Returns false if a client has already connected, and so stays without metrics.
#[pyfunction]
pub(crate) fn enable_metrics(groups: Vec<String>) -> PyResult<bool> {
    crate::fork::install_handlers();
    let observer = metrics::observer(&groups).map_err(raise)?;
    *lock(&OBSERVER) = Some(observer);
    Ok(Process::current().is_none_or(|process| lock(&process.connections).is_empty()))
}

/// Every series, as JSON.
#[pyfunction]
pub(crate) fn read_metrics() -> String {
    metrics::snapshot().to_string()
}
