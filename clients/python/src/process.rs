//! The state of one process. It starts at the first use, and again in a forked child, which leaks its parent's.

use std::collections::{HashMap, HashSet};
use std::ffi::c_ulong;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use leasehold::{Error, ErrorKind};
use pyo3::prelude::*;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::connection::Connection;
use crate::errors::raise;
use crate::events::Events;
use crate::hold::Holds;
use crate::runtime::Runtime;
use crate::{fork, lock};

/// How long the exit handler waits for releases and log messages.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The head of the list of this process's ancestors and itself. Unlike a mutex, a list that only grows is safe to read after a fork.
static FIRST: OnceLock<Box<Process>> = OnceLock::new();

pub(crate) struct Process {
    pub(crate) runtime: Runtime,
    pub(crate) events: Events,
    pub(crate) holds: Holds,
    /// The connection of each client, by the client's address. It is kept here so that the exit handler can drop it.
    pub(crate) connections: Mutex<HashMap<usize, Arc<Connection>>>,
    /// Has a receiver for each piece of work that the exit handler waits for.
    unfinished: watch::Sender<()>,
    has_service_thread: AtomicBool,
    is_exiting: AtomicBool,
    generation: u32,
    child: OnceLock<Box<Self>>,
}

impl Process {
    /// This process's state, if it has started.
    pub(crate) fn current() -> Option<&'static Self> {
        Self::last().filter(|process| process.is_current())
    }

    fn last() -> Option<&'static Self> {
        std::iter::successors(FIRST.get(), |process| process.child.get()).last().map(Box::as_ref)
    }

    /// This process's state, which is started if need be.
    pub(crate) fn get(py: Python<'_>) -> PyResult<&'static Self> {
        let process = Self::current().map_or_else(|| Self::start(py), Ok)?;
        if !process.has_service_thread.swap(true, Relaxed) {
            let started =
                py.import("leasehold_locks._service").and_then(|service| service.call_method0("start"));
            started.inspect_err(|_| process.has_service_thread.store(false, Relaxed))?;
        }
        Ok(process)
    }

    fn start(py: Python<'_>) -> PyResult<&'static Self> {
        fork::install_handlers();
        let runtime = Runtime::start().map_err(|cause| {
            let message = format!("the background thread did not start: {cause}");
            raise(py, &Error::new(ErrorKind::Unavailable, "connect", message))
        })?;
        let process = Self {
            runtime,
            events: Events::default(),
            holds: Holds::default(),
            connections: Mutex::default(),
            unfinished: watch::Sender::new(()),
            has_service_thread: AtomicBool::new(false),
            is_exiting: AtomicBool::new(false),
            generation: fork::generation(),
            child: OnceLock::new(),
        };
        Ok(Self::last().map_or(&FIRST, |parent| &parent.child).get_or_init(|| Box::new(process)))
    }

    /// False in a forked child. It must then neither use nor drop anything that belongs to this state.
    pub(crate) fn is_current(&self) -> bool {
        self.generation == fork::generation()
    }

    /// Whether the exit handler has run.
    pub(crate) fn is_exiting(&self) -> bool {
        self.is_exiting.load(Relaxed)
    }

    /// The exit handler waits until the result is dropped.
    pub(crate) fn delay_exit(&self) -> watch::Receiver<()> {
        self.unfinished.subscribe()
    }

    /// Spawns a task that the exit handler waits for.
    pub(crate) fn spawn_cleanup<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let unfinished = self.delay_exit();
        self.runtime.spawn(async move {
            let _unfinished = unfinished;
            task.await
        })
    }
}

/// Releases this process's locks, except those that were acquired by `running_threads`, which may still work under them.
#[pyfunction]
pub(crate) fn release_at_exit(py: Python<'_>, running_threads: HashSet<c_ulong>) {
    let Some(process) = Process::current() else { return };
    process.is_exiting.store(true, Relaxed);
    process.holds.release_except(&running_threads);
    // A connection that nothing else uses now shuts down, which completes the releases of dropped guards and cancelled waits.
    lock(&process.connections).clear();
    // As a task it runs after the calls that have been aborted, which drop their connections.
    let finished = process.runtime.spawn(process.unfinished.closed());
    py.detach(|| drop(process.runtime.block_on(EXIT_TIMEOUT, finished)));
}
