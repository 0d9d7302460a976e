//! A request for a lock or a campaign. It is also the sync API's context manager.
//!
//! `__enter__` and `__exit__` are native because a signal handler can raise an exception between any two Python bytecodes, and would
//! then leave the lock held.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use leasehold_binding::Unpoisoned;
use leasehold_binding::{Acquired, Failure, Kind, Level, Owner, ReservationKey, Skip, Spec, Within};
use pyo3::exceptions::{PyRuntimeError, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::arguments::{self, Terms};
use crate::call::Call;
use crate::client::Client;
use crate::errors::{is_loss, raise, warn_from_destructor};
use crate::hold::Hold;
use crate::{events, owner};

/// What a request does if the lock is still busy after its timeout.
#[derive(Clone, Copy)]
enum OnBusy {
    Raise,
    /// Like `Raise`, but also raises if a job is skipped because another run of the same occurrence has not finished.
    RaiseUnlessFinished,
    ReturnNone,
    /// Logs that the lock is busy, and returns `None`.
    Skip,
}

impl OnBusy {
    /// Reports that a request has not acquired its lock. `Ok` means that the Python call returns `None`.
    fn report(self, wanted: &leasehold_binding::Request, acquired: &Acquired) -> Result<(), Failure> {
        let name = &wanted.spec().names[0];
        match (self, acquired) {
            (Self::Raise | Self::RaiseUnlessFinished, Acquired::Busy) => {
                Err(Failure::new("Busy", wanted.busy_message()))
            }
            (Self::RaiseUnlessFinished, Acquired::Skipped(Skip::Unfinished, run)) => Err(Failure::new(
                "Busy",
                format!(
                    "{} has started this occurrence of the job `{name}`, and has not finished it; try again later",
                    run.owner
                ),
            )),
            (Self::RaiseUnlessFinished, Acquired::Skipped(Skip::Died, run)) => Err(Failure::new(
                "Refused",
                format!(
                    "{} has left this occurrence of the job `{name}` unfinished, and at_most_once allows no second start; check \
                     its work, and complete it by hand",
                    run.owner
                ),
            )),
            (Self::Skip, Acquired::Busy) if !wanted.has_warned.load(Relaxed) => {
                events::log(Level::Info, format!("skipped a call, because {} is busy", wanted.describe()));
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Request {
    client: Py<Client>,
    /// Creates the Python object of the guard or campaign.
    class: Py<PyAny>,
    wanted: Arc<leasehold_binding::Request>,
    /// The `Tracker` of `_transactions/tracker.py`. A campaign has none.
    #[pyo3(get)]
    tracker: Option<Py<PyAny>>,
    on_busy: OnBusy,
    is_used: AtomicBool,
    /// Set between `__enter__` and `__exit__`.
    is_entered: AtomicBool,
    guard: Mutex<Option<Py<PyAny>>>,
}

#[pymethods]
impl Request {
    #[new]
    #[pyo3(signature = (client, kind, names, terms, timeout, on_busy, result_class, tracker=None, skips=None, reservation=None))]
    #[expect(
        clippy::too_many_arguments,
        reason = "a second call could be interrupted, and leave the request unused"
    )]
    fn new(
        client: Py<Client>,
        kind: &Bound<'_, PyTuple>,
        names: Vec<String>,
        terms: Terms,
        timeout: Option<f64>,
        on_busy: &str,
        result_class: Py<PyAny>,
        tracker: Option<Py<PyAny>>,
        skips: Option<String>,
        reservation: Option<Bound<'_, PyAny>>,
    ) -> PyResult<Self> {
        let key = |key: Bound<'_, PyAny>| {
            key.extract().map(ReservationKey::OwnerId).or_else(|_| key.extract().map(ReservationKey::Token))
        };
        let reservation = reservation.map(key).transpose()?;
        let spec = Spec { skips, reservation, ..arguments::spec(kind, names, terms, timeout)? };
        let wanted = leasehold_binding::Request::new(spec).map_err(raise)?;
        let on_busy = match on_busy {
            "raise" => OnBusy::Raise,
            "raise-unless-finished" => OnBusy::RaiseUnlessFinished,
            "skip" => OnBusy::Skip,
            _ => OnBusy::ReturnNone,
        };
        let (is_used, is_entered, guard) = Default::default();
        Ok(Self { client, class: result_class, wanted, on_busy, tracker, is_used, is_entered, guard })
    }

    /// Starts to acquire the lock for this asyncio task, or else for a caller that blocks.
    #[pyo3(signature = (task=None))]
    fn start<'py>(&self, py: Python<'py>, task: Option<Bound<'py, PyAny>>) -> PyResult<Bound<'py, Call>> {
        self.is_used.store(true, Relaxed);
        let connection = self.client.get().connection(py)?;
        let caller = owner::current(py, task, Arc::clone(&self.wanted))?;
        let mut within = Within::default();
        if let Some(tracker) = &self.tracker {
            (within.own, within.is_until_end) =
                tracker.bind(py).call_method1("started", (caller.owner.id,))?.extract()?;
        }
        let owner = Owner { may_pass_guard: matches!(self.on_busy, OnBusy::ReturnNone), ..caller.owner };
        let task = Arc::clone(&self.wanted).start(connection, owner, within).map_err(raise)?;
        let task = self.client.get().until_closed(task);
        let (wanted, class, on_busy) = (Arc::clone(&self.wanted), self.class.clone_ref(py), self.on_busy);
        let tracker = self.tracker.as_ref().map(|tracker| tracker.clone_ref(py));
        let call = Call::start_with(py, task, move |py, acquired| {
            let Acquired::Held(held) = acquired else {
                return on_busy.report(&wanted, &acquired).map(|()| py.None()).map_err(raise);
            };
            let hold = held.deliver();
            let scheduled = hold.scheduled();
            caller.note_grant();
            let guard = Hold::wrap(hold, Some(caller), class.bind(py))?;
            if let Some(time) = scheduled {
                guard.setattr(py, "_scheduled", time.as_secs())?;
            }
            if wanted.spec().kind == Kind::Pool {
                guard.setattr(py, "_pool", &wanted.spec().names[0])?;
            }
            if let Some(Err(error)) = tracker.map(|tracker| tracker.call_method1(py, "granted", (&guard,))) {
                return undo(guard.bind(py)).and(Err(error));
            }
            Ok(guard)
        })?;
        Bound::new(py, call.with_undo(Box::new(undo)))
    }

    /// Asks whether a new owner would have to wait, instead of taking the lock.
    fn locked(&self, py: Python<'_>) -> PyResult<Call> {
        self.dismiss();
        Call::start(py, Arc::clone(&self.wanted).locked(self.client.get().connection(py)?))
    }

    fn __enter__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        if self.is_entered.swap(true, Relaxed) {
            return Err(PyRuntimeError::new_err(
                "this context manager is in use; call lock() again for each `with`",
            ));
        }
        let enter = || {
            let call = self.start(py, None)?;
            let guard = Call::wait(&call)?;
            // A pending signal would otherwise raise its exception before the block's first statement.
            py.check_signals().or_else(|error| call.get().cancel(py).and(Err(error)))?;
            if !guard.is_none(py) {
                guard.bind(py).getattr("_hold")?.cast::<Hold>()?.get().is_for_block.store(true, Relaxed);
                *self.guard.lock().unpoisoned() = Some(guard.clone_ref(py));
            }
            Ok(guard)
        };
        enter().inspect_err(|_: &PyErr| self.is_entered.store(false, Relaxed))
    }

    #[pyo3(signature = (_class, exception, _traceback, /))]
    fn __exit__(
        &self,
        py: Python<'_>,
        _class: &Bound<'_, PyAny>,
        exception: Option<&Bound<'_, PyAny>>,
        _traceback: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let guard = self.guard.lock().unpoisoned().take();
        self.is_entered.store(false, Relaxed);
        let Some(guard) = guard else { return Ok(()) };
        let hold = guard.bind(py).getattr("_hold")?.cast_into::<Hold>()?;
        let release = |exception: Option<&Bound<'_, PyAny>>| -> PyResult<()> {
            let Some(release) = hold.get().exit(py, exception)? else { return Ok(()) };
            Call::wait(&Bound::new(py, release)?).map(drop)
        };
        // Reading these attributes runs no bytecode, so a signal cannot interrupt the release of a lock without a transaction.
        let has_transactions = self.tracker.is_some()
            && guard.bind(py).getattr("_work")?.getattr("transactions")?.is_truthy()?;
        let result = match has_transactions.then(|| guard.call_method0(py, "_end_block")) {
            Some(Err(error)) => release(Some(error.value(py).as_any())).and(Err(error)),
            _ => release(exception),
        };
        let raised = result.as_ref().err().map(|error| error.value(py).as_any());
        if let Some(loss) = raised.or(exception).filter(|error| is_loss(error)) {
            guard.call_method1(py, "_leave_block", (loss,))?;
        }
        result
    }

    /// Suppresses the warning about an unused request, because its misuse is reported otherwise.
    fn dismiss(&self) {
        self.is_used.store(true, Relaxed);
    }

    fn __aenter__(&self) -> PyResult<()> {
        self.dismiss();
        Err(PyTypeError::new_err("this lock blocks its thread; for `async with`, take it from `locks.aio`"))
    }

    /// Python looks this up before it calls `__aenter__`.
    fn __aexit__(&self) {}
}

fn undo(guard: &Bound<'_, PyAny>) -> PyResult<()> {
    guard.getattr("_hold")?.call_method0("undo").map(drop)
}

impl Drop for Request {
    fn drop(&mut self) {
        // Do not warn while an exception is propagating: a signal handler can raise one just before `with` or `start` would
        // have used the request.
        if !self.is_used.load(Relaxed) && Python::try_attach(PyErr::occurred) == Some(false) {
            warn_from_destructor(format!(
                "{} was never taken, because lock(), read(), write() and campaign() only return a context manager; use `with`",
                self.wanted.describe()
            ));
        }
    }
}
