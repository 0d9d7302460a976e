//! What a Python guard, term or campaign owns.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use leasehold::job::End;
use leasehold_binding::{Failure, Grant};
use pyo3::exceptions::{PyIndexError, PySystemExit};
use pyo3::prelude::*;

use crate::call::Call;
use crate::errors::{duration, raise, warn_from_destructor};
use crate::owner::Caller;
use crate::process::Process;
use crate::transaction::Acquisition;

#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Hold {
    pub(crate) hold: leasehold_binding::Hold,
    pub(crate) caller: Option<Arc<Caller>>,
    is_stopped: AtomicBool,
    /// Whether `__enter__` has returned it.
    pub(crate) is_for_block: AtomicBool,
}

impl Hold {
    fn new(hold: leasehold_binding::Hold, caller: Option<Arc<Caller>>) -> Self {
        Self { hold, caller, is_stopped: false.into(), is_for_block: false.into() }
    }

    /// Creates an instance of a Python class around a hold. If that raises an exception, the acquisition is undone.
    pub(crate) fn wrap(
        hold: leasehold_binding::Hold,
        caller: Option<Arc<Caller>>,
        class: &Bound<'_, PyAny>,
    ) -> PyResult<Py<PyAny>> {
        let hold = Bound::new(class.py(), Self::new(hold, caller))?;
        let wrap = |wrapper: Bound<'_, PyAny>| wrapper.setattr("_hold", &hold).map(|()| wrapper.unbind());
        class.call0().and_then(wrap).inspect_err(|_| hold.get().undo())
    }

    fn grant(&self, index: usize) -> PyResult<&Grant> {
        self.hold.grants().get(index).ok_or_else(|| PyIndexError::new_err(index))
    }
}

#[pymethods]
impl Hold {
    fn __len__(&self) -> usize {
        self.hold.grants().len()
    }

    fn name(&self, index: usize) -> PyResult<&str> {
        Ok(self.grant(index)?.name.as_str())
    }

    fn token(&self, index: usize) -> PyResult<u64> {
        self.hold.note_token_read();
        Ok(self.grant(index)?.token.get())
    }

    fn mode(&self, index: usize) -> PyResult<&'static str> {
        Ok(self.grant(index)?.mode())
    }

    /// `None` for a permit.
    fn sequencer(&self, index: usize) -> PyResult<Option<String>> {
        self.hold.note_token_read();
        Ok(self.grant(index)?.sequencer())
    }

    /// The seconds for which the lease at `index` is valid, or all leases are.
    fn remaining(&self, index: Option<usize>) -> f64 {
        self.hold.remaining(index).as_secs_f64()
    }

    fn check(&self, index: Option<usize>) -> PyResult<()> {
        self.hold.check(index).map_err(raise)
    }

    fn extend(&self, index: Option<usize>, seconds: f64) -> PyResult<()> {
        self.hold.extend(index, seconds * 1000.0).map_err(raise)
    }

    /// The acquisitions of its locks, each with whether it is new, and whether a transaction has lent it.
    fn acquisitions(&self) -> Vec<(Acquisition, bool, bool)> {
        let describe = |(part, inner)| {
            let is_new = part == 0 && !self.hold.is_reentry();
            (
                Acquisition { inner, _caller: self.caller.clone() },
                is_new,
                !is_new && self.hold.borrowed().next().is_some(),
            )
        };
        self.hold.acquisitions().enumerate().map(describe).collect()
    }

    /// Notes that a stop has reached a job's function. Its `sys.exit(0)` is then no success.
    fn note_stop(&self) {
        self.is_stopped.store(true, Relaxed);
        self.hold.note_stop();
    }

    /// Whether its block has ended, or this is a forked child.
    #[getter]
    fn released(&self) -> bool {
        self.hold.is_released()
    }

    /// Starts the release. Returns `None` if there is nothing to release.
    fn release(&self, py: Python<'_>) -> PyResult<Option<Call>> {
        self.caller.iter().for_each(|caller| caller.note_release());
        self.hold.release(End::Succeeded, false).map(|release| Call::cleanup(py, release)).transpose()
    }

    /// Releases a lock that the application has not received, without its minimum hold and without recording a job's end.
    fn undo(&self) {
        self.caller.iter().for_each(|caller| caller.note_release());
        self.hold.return_unused();
    }

    /// Starts the release at the end of a `with` block. Only a loss is an error, and only if the block has raised none.
    pub(crate) fn exit(
        &self,
        py: Python<'_>,
        exception: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Option<Call>> {
        self.caller.iter().for_each(|caller| caller.note_release());
        if let Some(Ok(name)) = exception.map(|exception| exception.get_type().fully_qualified_name()) {
            self.hold.note_exception(&name.to_string_lossy());
        }
        let has_failed = exception.is_some();
        let end = if has_failed && self.is_stopped.load(Relaxed) { End::Failed } else { end_of(exception) };
        let Some(release) = self.hold.release(end, true) else { return Ok(None) };
        Call::cleanup(py, async move { release.await.or_else(|loss| has_failed.then_some(()).ok_or(loss)) })
            .map(Some)
    }

    /// Waits until a lease or the term has ended. The result is false after `timeout`, and the call is `None` after the release.
    fn ended(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Option<Call>> {
        self.hold.ended(duration(timeout)?).map(|ended| Call::start(py, ended)).transpose()
    }

    /// Whether this is a term that has not ended.
    #[getter]
    fn is_current(&self) -> bool {
        self.hold.is_current()
    }

    /// Waits until this campaign leads. The result is an instance of `term_class`.
    fn elected(&self, py: Python<'_>, term_class: Py<PyAny>, timeout: Option<f64>) -> PyResult<Call> {
        Call::start_with(py, self.hold.elected(duration(timeout)?).map_err(raise)?, move |py, term| {
            let busy = || {
                raise(Failure::new("Busy", "this process was not elected in time; it remains a candidate"))
            };
            Self::wrap(term.ok_or_else(busy)?, None, term_class.bind(py))
        })
    }

    /// This campaign's current term, as an instance of `term_class`.
    fn term(&self, term_class: &Bound<'_, PyAny>) -> PyResult<Option<Py<PyAny>>> {
        self.hold.term().map(|term| Self::wrap(term, None, term_class)).transpose()
    }

    fn resign(&self, py: Python<'_>) -> PyResult<Call> {
        Call::cleanup(py, self.hold.resign().map_err(raise)?)
    }

    fn stand(&self) -> PyResult<()> {
        self.hold.stand().map_err(raise)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // The interpreter's shutdown drops a daemon thread's guard, although that thread may still be working in a C function.
        // So keep the lock held in that case.
        if Process::current().is_some_and(Process::is_exiting) {
            self.hold.leak();
        } else if self.is_for_block.load(Relaxed)
            && Python::try_attach(|py| PyErr::occurred(py) && py.version_info() >= (3, 14)) == Some(true)
        {
            // Python 3.14 can run a signal handler between `__enter__` and the block, and then skips `__exit__`.
            self.undo();
        } else if self.hold.discard() {
            warn_from_destructor(format!(
                "the lock `{}` was released because its guard was discarded; keep the guard and call release(), or use `with`",
                self.hold.grants()[0].name
            ));
        }
    }
}

/// The result to record for a function that raised `exception`, or returned if that is `None`. `sys.exit(0)` is a success.
fn end_of(exception: Option<&Bound<'_, PyAny>>) -> End {
    let is_success = exception.is_none_or(|exception| {
        exception.is_instance_of::<PySystemExit>()
            && exception
                .getattr("code")
                .is_ok_and(|code| matches!(code.extract::<Option<i64>>(), Ok(None | Some(0))))
    });
    if is_success { End::Succeeded } else { End::Failed }
}
