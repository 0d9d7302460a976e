//! Exceptions and warnings. The exception classes are defined in `_errors.py`.

use std::ffi::CString;
use std::time::Duration;

use leasehold_binding::Failure;
use pyo3::exceptions::{PyRuntimeError, PyRuntimeWarning, PyValueError};
use pyo3::prelude::*;

use crate::package;

/// The exception for a failure, whose kind is the name of the class.
pub(crate) fn raise(failure: impl Into<Failure>) -> PyErr {
    let Failure { kind, message, outcome, token, seen, .. } = failure.into();
    if kind == "Deadlock" {
        return PyRuntimeError::new_err(message);
    }
    let created = Python::attach(|py| {
        let exception = package::module(py, "_errors")?.getattr(kind)?.call1((message,))?;
        exception.setattr("outcome", outcome)?;
        if token.is_some() {
            exception.setattr("token", token)?;
            exception.setattr("seen", seen)?;
        }
        Ok(PyErr::from_value(exception))
    });
    created.unwrap_or_else(|failure| failure)
}

pub(crate) fn is_loss(exception: &Bound<'_, PyAny>) -> bool {
    let class = package::module(exception.py(), "_errors").and_then(|errors| errors.getattr("Lost"));
    class.and_then(|class| exception.is_instance(&class)).unwrap_or(false)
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
