//! What the module keeps for each process, beside the binding's state.

use std::collections::{HashMap, HashSet};
use std::ffi::c_ulong;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use leasehold_binding::Unpoisoned;
use leasehold_binding::process::PerProcess;
use leasehold_binding::{Connection, Failure, Queue, TestEngine};
use pyo3::prelude::*;
use tokio::sync::watch;

use crate::errors::raise;
use crate::events::Event;
use crate::sharing::Shared;
use crate::{events, owner, package, system};

/// How long the exit handler waits for releases and log messages.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

static PROCESS: PerProcess<Process> = PerProcess::empty();

pub(crate) struct Process {
    pub(crate) shared: &'static leasehold_binding::Process,
    pub(crate) events: Queue<Event>,
    /// The connections, by the number of the [test engine](crate::testing::isolation) in use (0 for none) and the client's
    /// memory address. They are stored here, and not in the client, so that a forked child leaks them.
    pub(crate) connections: Mutex<HashMap<(u64, usize), Arc<Connection>>>,
    /// The connections that the exit handler has let go. A daemon thread that holds a lock through one goes on using it.
    pub(crate) retired: Mutex<HashMap<(u64, usize), Weak<Connection>>>,
    pub(crate) copies: Mutex<Shared>,
    /// What ends each client's waits, by its memory address.
    pub(crate) closings: Mutex<HashMap<usize, watch::Sender<()>>>,
    /// The test engines, by isolation number.
    pub(crate) test_engines: Mutex<HashMap<u64, TestEngine>>,
    has_service_thread: AtomicBool,
    is_exiting: AtomicBool,
    /// Whether the exit handler of a subinterpreter has ended the service thread.
    has_ended_service: AtomicBool,
}

impl Process {
    /// This process's state, if it has started.
    pub(crate) fn current() -> Option<&'static Self> {
        PROCESS.get()
    }

    /// This process's state, which is started if need be.
    pub(crate) fn get(py: Python<'_>) -> PyResult<&'static Self> {
        let process = Self::current().map_or_else(Self::start, Ok)?;
        if !process.has_service_thread.swap(true, Relaxed) {
            let started = package::module(py, "_service").and_then(|service| service.call_method0("start"));
            started.inspect_err(|_| process.has_service_thread.store(false, Relaxed))?;
        }
        Ok(process)
    }

    fn start() -> PyResult<&'static Self> {
        system::prepare_for_forks();
        system::prepare_signal_pipe().map_err(|cause| {
            raise(Failure::new("Unavailable", format!("the runtime did not start: {cause}")))
        })?;
        let (shared, events) = (leasehold_binding::Process::get().map_err(raise)?, Queue::new(None));
        let (connections, retired, test_engines, has_service_thread, is_exiting, has_ended_service) =
            Default::default();
        Ok(PROCESS.get_or_init(|| Self {
            shared,
            events,
            connections,
            retired,
            copies: Mutex::default(),
            closings: Mutex::default(),
            test_engines,
            has_service_thread,
            is_exiting,
            has_ended_service,
        }))
    }

    /// Starts the service thread again if it has ended, because a later exit handler needs it for a login.
    pub(crate) fn resume_service(&self, py: Python<'_>) -> PyResult<()> {
        if self.has_ended_service.swap(false, Relaxed) {
            self.has_service_thread.store(false, Relaxed);
            Self::get(py)?;
        }
        Ok(())
    }

    /// Whether the exit handler has run.
    pub(crate) fn is_exiting(&self) -> bool {
        self.is_exiting.load(Relaxed)
    }
}

/// Releases this process's locks, except those that were acquired by other `running_threads`, which may still work under them.
///
/// Returns true in a subinterpreter. That cannot end beside other threads, so the service thread is told to end too.
#[pyfunction]
pub(crate) fn release_at_exit(py: Python<'_>, mut running_threads: HashSet<c_ulong>) -> bool {
    let Some(process) = Process::current() else { return false };
    process.is_exiting.store(true, Relaxed);
    running_threads.remove(&system::thread_ident());
    owner::with_thread_numbers(&running_threads, |numbers| process.shared.release_except(numbers));
    // A connection that nothing else uses now shuts down, which completes the releases of dropped guards and cancelled waits.
    let mut connections = process.connections.lock().unpoisoned();
    process
        .retired
        .lock()
        .unpoisoned()
        .extend(connections.iter().map(|(key, each)| (*key, Arc::downgrade(each))));
    let retired = std::mem::take(&mut *connections);
    drop((connections, retired));
    process.copies.lock().unpoisoned().take_recent();
    py.detach(|| process.shared.flush(EXIT_TIMEOUT));
    let is_subinterpreter = system::is_subinterpreter(py);
    if is_subinterpreter {
        events::push_log(process, 0, String::new());
        process.has_ended_service.store(true, Relaxed);
        py.detach(|| process.shared.flush(EXIT_TIMEOUT));
    }
    is_subinterpreter
}
