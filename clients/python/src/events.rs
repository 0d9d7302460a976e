//! Log messages and credential callbacks, which the runtime needs Python for. Both are queued for the thread of `_service.py`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::Credentials;
use leasehold_binding::Level;
use leasehold_binding::Unpoisoned;
use pyo3::prelude::*;
use tokio::sync::watch;

use crate::process::Process;

#[derive(IntoPyObject)]
pub(crate) enum Event {
    Log(LogMessage),
    Login(LoginRequest),
}

/// A message to log. The exit handler waits until it is dropped.
#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct LogMessage {
    /// A level of Python's `logging`, or 0 to end the service thread.
    #[pyo3(get)]
    level: u8,
    #[pyo3(get)]
    text: String,
    _unfinished: watch::Receiver<()>,
}

/// Logs a message without waiting, from any thread.
pub(crate) fn log(level: Level, text: String) {
    let Some(process) = Process::current() else { return };
    let level = match level {
        Level::Info => 20,
        Level::Warning => 30,
    };
    push_log(process, level, text);
}

pub(crate) fn push_log(process: &Process, level: u8, text: String) {
    process.events.push(Event::Log(LogMessage { level, text, _unfinished: process.shared.delay_exit() }));
}

/// Takes all events, and waits for the first.
#[pyfunction]
pub(crate) fn next_events(py: Python<'_>) -> PyResult<Vec<Event>> {
    let process = Process::get(py)?;
    Ok(py.detach(|| process.events.drain(Duration::MAX)).unwrap_or_default())
}

/// A request to run a credential callback.
#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct LoginRequest {
    callback: Arc<Py<PyAny>>,
    request: Mutex<Option<leasehold_binding::LoginRequest>>,
}

#[pymethods]
impl LoginRequest {
    #[getter]
    fn callback(&self, py: Python<'_>) -> Py<PyAny> {
        self.callback.clone_ref(py)
    }

    fn succeed(&self, user: Option<&str>, password: &str) {
        self.reply(Ok((user, password)));
    }

    fn fail(&self, reason: String) {
        self.reply(Err(reason));
    }
}

impl LoginRequest {
    fn reply(&self, result: Result<(Option<&str>, &str), String>) {
        if let Some(request) = self.request.lock().unpoisoned().take() {
            request.reply(result);
        }
    }
}

/// Credentials that come from a Python callable.
pub(crate) fn credentials(process: &'static Process, callback: Py<PyAny>) -> Credentials {
    let callback = Arc::new(callback);
    leasehold_binding::credentials(move |request| {
        let (callback, request) = (Arc::clone(&callback), Mutex::new(Some(request)));
        process.events.push(Event::Login(LoginRequest { callback, request }));
    })
}
