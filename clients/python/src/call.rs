//! An operation that runs as a task, and the two ways to wait for it: blocking a thread, or notifying an event loop.

use std::io::{Read, Write};
use std::mem::take;
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};
use std::time::Duration;

use leasehold_binding::Result;
use leasehold_binding::Unpoisoned;
use leasehold_binding::process::generation;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::errors::raise;
use crate::owner::has_gevent_hub;
use crate::package;
use crate::process::Process;
use crate::system::{self, Socket};

/// How often a waiting thread runs Python's signal handlers, and looks for an asynchronous exception.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(40);

/// Turns a task's output into a Python object. Until then the output is a Rust value, so a caller that is cancelled drops it.
type Output = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// Undoes what an operation has acquired, given its result.
type Undo = Box<dyn Fn(&Bound<'_, PyAny>) -> PyResult<()> + Send + Sync>;

/// An operation that has started. Dropping it cancels it, unless its result has been taken.
#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Call(leasehold_binding::Call<Output>, Option<(Undo, Mutex<Option<Py<PyAny>>>)>);

impl Call {
    /// Starts a task whose output is a plain value.
    pub(crate) fn start<T: for<'py> IntoPyObject<'py> + Send + 'static>(
        py: Python<'_>,
        task: impl Future<Output = Result<T>> + Send + 'static,
    ) -> PyResult<Self> {
        Self::start_with(py, task, |py, value| value.into_py_any(py))
    }

    /// Starts a task whose output goes through `convert`, in the thread that takes it.
    pub(crate) fn start_with<T: Send + 'static>(
        py: Python<'_>,
        task: impl Future<Output = Result<T>> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Self> {
        let output = |value| -> Output { Box::new(|py| convert(py, value)) };
        Ok(Self(leasehold_binding::Call::start(Process::get(py)?.shared, task, output), None))
    }

    /// Starts a task that finishes even if the call is cancelled.
    pub(crate) fn cleanup(
        py: Python<'_>,
        task: impl Future<Output = Result<()>> + Send + 'static,
    ) -> PyResult<Self> {
        let output = |()| -> Output { Box::new(|py| Ok(py.None())) };
        Ok(Self(leasehold_binding::Call::cleanup(Process::get(py)?.shared, task, output), None))
    }

    /// Makes the call keep its result, so that `cancel` can still undo it.
    pub(crate) fn with_undo(self, undo: Undo) -> Self {
        Self(self.0, Some((undo, Mutex::default())))
    }

    /// Blocks this thread until the task has finished or an exception arrives, from a signal handler or another thread.
    fn block(&self, py: Python<'_>) -> PyResult<()> {
        while !self.0.is_done() && !py.detach(|| self.0.block(SIGNAL_INTERVAL)) {
            py.check_signals()?;
            package::module(py, "_service")?.call_method0("raise_pending")?;
        }
        Ok(())
    }
}

#[pymethods]
impl Call {
    /// Blocks the current thread or greenlet, and returns the result. An exception that interrupts the wait cancels the call.
    pub(crate) fn wait(slf: &Bound<'_, Self>) -> PyResult<Py<PyAny>> {
        let (py, call) = (slf.py(), slf.get());
        let waited = has_gevent_hub(py).and_then(|has_hub| {
            // With gevent, wait cooperatively so that other greenlets can run. The hub's own greenlet cannot yield, so in it
            // `_gevent.wait` returns at once, and `block` does the waiting.
            if has_hub {
                package::module(py, "_green")?.call_method0("gevent_waits")?.call_method1("wait", (slf,))?;
            }
            call.block(py)
        });
        waited.inspect_err(|_| call.0.cancel())?;
        call.result(py)
    }

    /// Returns true if the call has finished. Otherwise `port` reports `key` when it has.
    fn poll(&self, port: &Port, key: u64) -> bool {
        self.0.poll(&Waker::from(Arc::new(Completion { port: Arc::clone(&port.shared), key })))
    }

    /// Takes the result of a call that has finished.
    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let output = self.0.take();
        crate::metrics::write(py)?;
        let result = output.map_err(raise)?(py)?;
        if let Some((_, taken)) = self.1.as_ref().filter(|_| !result.is_none(py)) {
            *taken.lock().unpoisoned() = Some(result.clone_ref(py));
        }
        Ok(result)
    }

    /// Withdraws the call's claim, or undoes its acquisition. Call it after any exception until the application has the result.
    pub(crate) fn cancel(&self, py: Python<'_>) -> PyResult<()> {
        self.0.cancel();
        let Some((undo, taken)) = &self.1 else { return Ok(()) };
        let result = taken.lock().unpoisoned().take();
        result.map_or(Ok(()), |result| undo(result.bind(py)))
    }
}

/// A descriptor that becomes readable when calls have finished. It wakes its event loop once for all that finish meanwhile.
#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Port {
    generation: u32,
    shared: Arc<PortState>,
}

struct PortState {
    reader: Socket,
    writer: Socket,
    finished: Mutex<Vec<u64>>,
}

#[pymethods]
impl Port {
    #[new]
    fn new() -> PyResult<Self> {
        system::prepare_for_forks();
        let (reader, writer) = system::socket_pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        let shared = Arc::new(PortState { reader, writer, finished: Mutex::default() });
        Ok(Self { generation: generation(), shared })
    }

    fn fileno(&self) -> system::Descriptor {
        system::descriptor(&self.shared.reader)
    }

    /// Whether the port belongs to the parent of this forked process.
    #[getter]
    fn inherited(&self) -> bool {
        self.generation != generation()
    }

    /// The keys of the calls that have finished since the last time.
    fn drain(&self) -> Vec<u64> {
        if self.inherited() {
            return Vec::new();
        }
        // Empty the socket before taking the keys, so that a key that is added meanwhile is either taken or announced by a
        // new byte.
        drop((&self.shared.reader).read(&mut [0; 16]));
        take(&mut self.shared.finished.lock().unpoisoned())
    }
}

struct Completion {
    port: Arc<PortState>,
    key: u64,
}

impl Wake for Completion {
    fn wake(self: Arc<Self>) {
        let mut finished = self.port.finished.lock().unpoisoned();
        finished.push(self.key);
        if finished.len() == 1 {
            drop(finished);
            // This write fails only if the socket is full, in which case the event loop is woken anyway.
            drop((&self.port.writer).write(&[0]));
        }
    }
}
