//! What the module keeps for each process, beside the binding's state.

use std::collections::{HashMap, HashSet};
use std::ffi::c_ulong;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_binding::process::PerProcess;
use leasehold_binding::{Connection, Failure, Queue, TestEngine, lock};
use pyo3::prelude::*;

use crate::errors::raise;
use crate::events::Event;
use crate::{owner, system};

/// How long the exit handler waits for releases and log messages.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

static PROCESS: PerProcess<Process> = PerProcess::empty();

pub(crate) struct Process {
    pub(crate) shared: &'static leasehold_binding::Process,
    pub(crate) events: Queue<Event>,
    /// The connections, by the number of the [test engine](crate::testing::isolation) in use (0 for none) and the client's
    /// memory address. They are stored here, and not in the client, so that a forked child leaks them.
    pub(crate) connections: Mutex<HashMap<(u64, usize), Arc<Connection>>>,
    /// The test engines, by isolation number.
    pub(crate) test_engines: Mutex<HashMap<u64, TestEngine>>,
    has_service_thread: AtomicBool,
    is_exiting: AtomicBool,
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
            let started =
                py.import("leasehold_locks._service").and_then(|service| service.call_method0("start"));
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
        let (connections, test_engines, has_service_thread, is_exiting) = Default::default();
        Ok(PROCESS.get_or_init(|| Self {
            shared,
            events,
            connections,
            test_engines,
            has_service_thread,
            is_exiting,
        }))
    }

    /// Whether the exit handler has run.
    pub(crate) fn is_exiting(&self) -> bool {
        self.is_exiting.load(Relaxed)
    }
}

/// Releases this process's locks, except those that were acquired by `running_threads`, which may still work under them.
#[pyfunction]
pub(crate) fn release_at_exit(py: Python<'_>, running_threads: HashSet<c_ulong>) {
    let Some(process) = Process::current() else { return };
    process.is_exiting.store(true, Relaxed);
    process.shared.release_except(&owner::thread_numbers(&running_threads));
    // A connection that nothing else uses now shuts down, which completes the releases of dropped guards and cancelled waits.
    lock(&process.connections).clear();
    py.detach(|| process.shared.flush(EXIT_TIMEOUT));
}
