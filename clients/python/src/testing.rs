//! Sends all clients to a test engine, for `testing.py`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use leasehold_binding::Unpoisoned;
use leasehold_binding::{Fault, TestEngine};
use pyo3::prelude::*;

use crate::call::Call;
use crate::process::Process;

static ISOLATION: AtomicU64 = AtomicU64::new(0);

/// The number of the test engine that replaces every URL, or 0. A forked child stays isolated, with an empty engine.
pub(crate) fn isolation() -> u64 {
    ISOLATION.load(Relaxed)
}

pub(crate) fn engine(process: &Process, isolation: u64) -> TestEngine {
    process.test_engines.lock().unpoisoned().entry(isolation).or_default().clone()
}

/// Sets the isolation, and returns the previous one.
#[pyfunction]
pub(crate) fn isolate(isolation: u64) -> u64 {
    ISOLATION.swap(isolation, Relaxed)
}

/// Ends the holds and waits on a test engine, and forgets it.
#[pyfunction]
pub(crate) fn close_test_engine(py: Python<'_>, isolation: u64) -> PyResult<Call> {
    let process = Process::get(py)?;
    process.test_engines.lock().unpoisoned().remove(&isolation);
    let connections: Vec<_> =
        process.connections.lock().unpoisoned().extract_if(|key, _| key.0 == isolation).collect();
    Call::cleanup(py, async move {
        for (_, connection) in connections {
            // Whether the discarded engine confirms the releases does not matter.
            drop(connection.shutdown(Some(Duration::ZERO)).await);
        }
        Ok(())
    })
}

#[pyfunction]
pub(crate) fn set_fault(
    py: Python<'_>,
    isolation: u64,
    name: Option<String>,
    fault: Option<&str>,
) -> PyResult<Call> {
    let fault = fault.map(|fault| match fault {
        "busy" => Fault::Busy,
        "lost" => Fault::Lost,
        _ => Fault::Unreachable,
    });
    let process = Process::get(py)?;
    Call::cleanup(py, engine(process, isolation).set(process.shared, name, fault))
}
