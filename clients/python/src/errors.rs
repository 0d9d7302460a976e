//! Exceptions and warnings. The exception classes are defined in `_errors.py`.

use std::ffi::CString;
use std::sync::OnceLock;
use std::time::Duration;

use leasehold::{Error, ErrorKind, Outcome};
use pyo3::exceptions::{PyRuntimeWarning, PyValueError};
use pyo3::prelude::*;

static CLASSES: OnceLock<Py<PyModule>> = OnceLock::new();

pub(crate) fn import(py: Python<'_>) -> PyResult<()> {
    let _ = CLASSES.set(py.import("leasehold_locks._errors")?.unbind());
    Ok(())
}

/// The exception for an error of the library.
pub(crate) fn raise(py: Python<'_>, error: &Error) -> PyErr {
    let class = match error.kind() {
        ErrorKind::InvalidInput => "InvalidInput",
        ErrorKind::Unsupported => "Unsupported",
        ErrorKind::Refused => "Refused",
        ErrorKind::QueueFull => "QueueFull",
        ErrorKind::Unavailable => "Unavailable",
        ErrorKind::Denied => "Denied",
        ErrorKind::Corrupt => "Corrupt",
        ErrorKind::Lost => "Lost",
        ErrorKind::Closed => "Closed",
        _ => "Unexpected",
    };
    // The core's remedy names the Rust method.
    exception(py, class, &error.report().replace("`.fenced()`", "`fenced=True`"), error.outcome())
}

pub(crate) fn busy(py: Python<'_>, message: &str) -> PyErr {
    exception(py, "Busy", message, Outcome::NotApplied)
}

fn exception(py: Python<'_>, class: &str, message: &str, outcome: Outcome) -> PyErr {
    let outcome = match outcome {
        Outcome::NotApplied => "not-applied",
        Outcome::Applied => "applied",
        Outcome::Unknown => "unknown",
    };
    let create = || {
        let exception = CLASSES.wait().bind(py).getattr(class)?.call1((message,))?;
        exception.setattr("outcome", outcome).map(|()| exception)
    };
    create().map_or_else(|failure| failure, PyErr::from_value)
}

/// The error of a task that has panicked.
pub(crate) fn panicked() -> Error {
    let message = "leasehold has hit a bug, whose details are on the standard error output; please report it";
    Error::new(ErrorKind::Unexpected, "call", message).with_outcome(Outcome::Unknown)
}

/// Emits a `RuntimeWarning` from the destructor of a Python object, which may run while an exception is propagating.
pub(crate) fn warn_from_destructor(message: String) {
    Python::try_attach(|py| {
        let pending = PyErr::take(py);
        let message = CString::new(message).unwrap_or_default();
        if let Err(error) = PyErr::warn(py, &py.get_type::<PyRuntimeWarning>(), &message, 1) {
            error.write_unraisable(py, None);
        }
        if let Some(pending) = pending {
            pending.restore(py);
        }
    });
}

/// Converts seconds that `_arguments.py` has validated.
pub(crate) fn duration(seconds: Option<f64>) -> PyResult<Option<Duration>> {
    let duration = seconds.map(Duration::try_from_secs_f64).transpose();
    duration.map_err(|error| PyValueError::new_err(error.to_string()))
}
