//! An operation that runs as a task, and the two ways to wait for it: blocking a thread, or notifying an event loop.

use std::io::{Read, Write};
use std::mem::{forget, take};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use leasehold::{Error, ErrorKind, Result};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::task::{AbortHandle, JoinHandle};

use crate::errors::{panicked, raise};
use crate::lock;
use crate::owner::has_gevent_hub;
use crate::process::Process;

/// How often a waiting thread runs Python's signal handlers.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(40);

/// Turns a task's output into a Python object. Until then the output is a Rust value, so a caller that is cancelled drops it.
type Output = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

enum State {
    Running(BoxFuture<'static, Output>),
    Done(Output),
}

/// An operation that has started. Dropping it cancels it.
#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Call {
    process: &'static Process,
    /// `None` for a task that finishes even if its caller is gone.
    abort: Option<AbortHandle>,
    /// `None` while a thread waits for it, and once the output is taken or the call is cancelled.
    state: Mutex<Option<State>>,
}

impl Call {
    /// Starts a task whose output is a plain value.
    pub(crate) fn start<T: for<'py> IntoPyObject<'py> + Send + 'static>(
        py: Python<'_>,
        process: &'static Process,
        task: impl Future<Output = Result<T>> + Send + 'static,
    ) -> PyResult<Self> {
        Self::start_with(py, process, task, |py, value| value.into_py_any(py))
    }

    /// Starts a task whose output goes through `convert`, in the thread that takes it.
    pub(crate) fn start_with<T: Send + 'static>(
        py: Python<'_>,
        process: &'static Process,
        task: impl Future<Output = Result<T>> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Self> {
        check_process(py, process)?;
        let task = process.runtime.spawn(task);
        Ok(Self::new(process, Some(task.abort_handle()), task, convert))
    }

    /// Starts a task that finishes even if the call is cancelled. `process` must be the current one.
    pub(crate) fn cleanup(
        process: &'static Process,
        task: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Self {
        Self::new(process, None, process.spawn_cleanup(task), |py, ()| Ok(py.None()))
    }

    fn new<T: Send + 'static>(
        process: &'static Process,
        abort: Option<AbortHandle>,
        task: JoinHandle<Result<T>>,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> Self {
        let output = task.map(|result| -> Output {
            let result = result.unwrap_or_else(|_| Err(panicked()));
            Box::new(move |py| convert(py, result.map_err(|error| raise(py, &error))?))
        });
        Self { process, abort, state: Mutex::new(Some(State::Running(output.boxed()))) }
    }

    /// Blocks this thread until the task has finished or a signal handler raises an exception.
    fn block(&self, py: Python<'_>) -> PyResult<()> {
        loop {
            check_process(py, self.process)?;
            let Some(State::Running(mut task)) =
                lock(&self.state).take_if(|state| matches!(state, State::Running(_)))
            else {
                return Ok(());
            };
            if let Some(output) = py.detach(|| self.process.runtime.block_on(SIGNAL_INTERVAL, &mut task)) {
                *lock(&self.state) = Some(State::Done(output));
                return Ok(());
            }
            *lock(&self.state) = Some(State::Running(task));
            py.check_signals()?;
        }
    }
}

fn check_process(py: Python<'_>, process: &Process) -> PyResult<()> {
    if process.is_current() {
        return Ok(());
    }
    let message =
        "this lock or campaign belongs to the parent of this forked process; ask for it again in the child";
    Err(raise(py, &Error::new(ErrorKind::Closed, "call", message)))
}

#[pymethods]
impl Call {
    /// Blocks the current thread or greenlet, and returns the result. An exception that interrupts the wait cancels the call.
    pub(crate) fn wait(slf: &Bound<'_, Self>) -> PyResult<Py<PyAny>> {
        let (py, call) = (slf.py(), slf.get());
        let waited = has_gevent_hub(py).and_then(|has_hub| {
            // The hub itself cannot yield, so there `wait` returns at once.
            if has_hub {
                py.import("leasehold_locks._gevent")?.call_method1("wait", (slf,))?;
            }
            call.block(py)
        });
        waited.inspect_err(|_| call.cancel())?;
        call.result(py)
    }

    /// Returns true if the call has finished. Otherwise `port` reports `key` when it has.
    fn poll(&self, port: &Port, key: u64) -> bool {
        let mut state = lock(&self.state);
        let Some(State::Running(task)) = state.as_mut().filter(|_| self.process.is_current()) else {
            return true;
        };
        let waker = Waker::from(Arc::new(Completion { port: Arc::clone(&port.shared), key }));
        let Poll::Ready(output) = task.poll_unpin(&mut Context::from_waker(&waker)) else {
            self.process.runtime.drive_in_background();
            return false;
        };
        *state = Some(State::Done(output));
        true
    }

    /// Takes the result of a call that has finished.
    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        check_process(py, self.process)?;
        let state = lock(&self.state).take();
        let output = match state {
            Some(State::Done(output)) => Some(output),
            Some(State::Running(task)) => task.now_or_never(),
            None => None,
        };
        output.ok_or_else(|| PyRuntimeError::new_err("the call has no result"))?(py)
    }

    /// Withdraws the call's claim, or releases the lock that it has got. It has no effect once the result is taken.
    fn cancel(&self) {
        let state = lock(&self.state).take();
        if !self.process.is_current() {
            return forget(state);
        }
        if let (Some(_), Some(task)) = (&state, &self.abort) {
            task.abort();
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.cancel();
        if !self.process.is_current() {
            forget(self.abort.take());
        }
    }
}

/// A descriptor that becomes readable when calls have finished. It wakes its event loop once for all that finish meanwhile.
#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Port {
    generation: u32,
    shared: Arc<PortState>,
}

struct PortState {
    reader: UnixStream,
    writer: UnixStream,
    finished: Mutex<Vec<u64>>,
}

#[pymethods]
impl Port {
    #[new]
    fn new() -> PyResult<Self> {
        crate::fork::install_handlers();
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        let shared = Arc::new(PortState { reader, writer, finished: Mutex::default() });
        Ok(Self { generation: crate::fork::generation(), shared })
    }

    fn fileno(&self) -> RawFd {
        self.shared.reader.as_raw_fd()
    }

    /// Whether the port belongs to the parent of this forked process.
    #[getter]
    fn inherited(&self) -> bool {
        self.generation != crate::fork::generation()
    }

    /// The keys of the calls that have finished since the last time.
    fn drain(&self) -> Vec<u64> {
        if self.inherited() {
            return Vec::new();
        }
        // In this order, a key that is added meanwhile is either taken or announced by a new byte.
        drop((&self.shared.reader).read(&mut [0; 16]));
        take(&mut lock(&self.shared.finished))
    }
}

struct Completion {
    port: Arc<PortState>,
    key: u64,
}

impl Wake for Completion {
    fn wake(self: Arc<Self>) {
        let mut finished = lock(&self.port.finished);
        finished.push(self.key);
        if finished.len() == 1 {
            drop(finished);
            // It fails only if the socket is full, and so already readable.
            drop((&self.port.writer).write(&[0]));
        }
    }
}
