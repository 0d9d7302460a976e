//! The metrics, for `prometheus.py`.

use std::sync::{Mutex, OnceLock};

use leasehold::metrics::Metrics;
use leasehold_binding::Unpoisoned;
use leasehold_binding::metrics;
use pyo3::prelude::*;

use crate::errors::raise;
use crate::process::Process;

/// The observer that records the metrics of connections opened from now on; `None` until metrics are enabled.
pub(crate) static OBSERVER: Mutex<Option<Metrics>> = Mutex::new(None);
static WRITER: OnceLock<Py<PyAny>> = OnceLock::new();

/// Returns false if a client has already connected, and so stays without metrics.
#[pyfunction]
pub(crate) fn enable_metrics(groups: Vec<String>) -> PyResult<bool> {
    crate::system::prepare_for_forks();
    let observer = metrics::observer(&groups).map_err(raise)?;
    let was_enabled = OBSERVER.lock().unpoisoned().replace(observer).is_some();
    Ok(was_enabled
        || Process::current().is_none_or(|process| process.connections.lock().unpoisoned().is_empty()))
}

/// Every series, or those that have changed since the last such call, as JSON.
#[pyfunction]
pub(crate) fn read_metrics(only_changes: bool) -> String {
    if only_changes { metrics::changes() } else { metrics::snapshot() }.to_string()
}

/// Has `writer` called whenever a call has finished, because a forked worker often ends without exit handlers. Returns
/// false if there already is one.
#[pyfunction]
pub(crate) fn write_metrics_with(writer: Py<PyAny>) -> bool {
    WRITER.set(writer).is_ok()
}

pub(crate) fn write(py: Python<'_>) -> PyResult<()> {
    let process = Process::current().filter(|process| !process.is_exiting());
    let (Some(writer), Some(process)) = (WRITER.get(), process) else { return Ok(()) };
    let _unfinished = process.shared.delay_exit();
    writer.call0(py).map(drop)
}
