//! What the runtime needs from Python: logging, and credential callbacks. It queues both for the thread of `_service.py`.

use std::sync::{Arc, Mutex, mpsc};

use leasehold::observe::{self, Observer, What};
use leasehold::{Credentials, Login};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tokio::sync::{oneshot, watch};

use crate::lock;
use crate::process::Process;

// The levels of Python's `logging`.
pub(crate) const INFO: u8 = 20;
pub(crate) const WARNING: u8 = 30;

enum Event {
    /// The receiver delays the exit until the message is logged.
    Log(u8, String, watch::Receiver<()>),
    Login(LoginRequest),
}

pub(crate) struct Events {
    sender: mpsc::Sender<Event>,
    receiver: Mutex<mpsc::Receiver<Event>>,
    /// From the message that is being logged.
    unfinished: Mutex<Option<watch::Receiver<()>>>,
}

impl Default for Events {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel();
        Self { sender, receiver: Mutex::new(receiver), unfinished: Mutex::default() }
    }
}

/// Logs a message without waiting, from any thread.
pub(crate) fn log(level: u8, message: impl Into<String>) {
    if let Some(process) = Process::current() {
        drop(process.events.sender.send(Event::Log(level, message.into(), process.delay_exit())));
    }
}

/// Waits for a level and a message to log, or for a `LoginRequest`. The previous message counts as logged from then on.
#[pyfunction]
pub(crate) fn next_event(py: Python<'_>) -> PyResult<Py<PyAny>> {
    let events = &Process::get(py)?.events;
    *lock(&events.unfinished) = None;
    match py.detach(|| lock(&events.receiver).recv().expect("the sender is never dropped")) {
        Event::Log(level, message, unfinished) => {
            *lock(&events.unfinished) = Some(unfinished);
            (level, message).into_py_any(py)
        }
        Event::Login(request) => request.into_py_any(py),
    }
}

/// A request to run a credential callback.
#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct LoginRequest {
    callback: Arc<Py<PyAny>>,
    reply: Mutex<Option<oneshot::Sender<Result<Login, String>>>>,
}

#[pymethods]
impl LoginRequest {
    #[getter]
    fn callback(&self, py: Python<'_>) -> Py<PyAny> {
        self.callback.clone_ref(py)
    }

    fn succeed(&self, user: Option<&str>, password: &str) {
        self.reply(Ok(Login::new(user, Some(password))));
    }

    fn fail(&self, reason: String) {
        self.reply(Err(reason));
    }
}

impl LoginRequest {
    fn reply(&self, result: Result<Login, String>) {
        if let Some(reply) = lock(&self.reply).take() {
            drop(reply.send(result));
        }
    }
}

/// Credentials that come from a Python callable.
pub(crate) fn credentials(process: &'static Process, callback: Py<PyAny>) -> Credentials {
    let callback = Arc::new(callback);
    Credentials::callback(move || {
        let (reply, result) = oneshot::channel();
        let request = LoginRequest { callback: Arc::clone(&callback), reply: Mutex::new(Some(reply)) };
        drop(process.events.sender.send(Event::Login(request)));
        async { result.await.unwrap_or_else(|_| Err("the callback did not run".to_owned())) }
    })
}

/// Logs the events of a client that an operator needs.
#[derive(Debug)]
pub(crate) struct Logger;

impl Observer for Logger {
    fn observe(&self, observe::Event { name, what, .. }: &observe::Event<'_>) {
        match what {
            What::AtRisk { remaining } => {
                log(
                    WARNING,
                    format!(
                        "the lock `{name}` has not been renewed, and is lost in {remaining:.1?} unless it is"
                    ),
                );
            }
            What::Role { leader: true } => log(INFO, format!("this process leads `{name}`")),
            _ => {}
        }
    }

    fn observe_loss(&self, event: &observe::Event<'_>, reason: &str) {
        log(WARNING, format!("the lock `{}` was lost: {reason}", event.name));
    }
}
