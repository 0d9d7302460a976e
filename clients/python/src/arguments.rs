//! Reads the arguments that the package has checked, and checks those that need the core.

use leasehold::job::{Calendar, PERIOD_MAX, PERIOD_MIN};
use leasehold::{Name, Pool};
use leasehold_binding::{JobSpec, Kind, Spec};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::errors::raise;

/// The `Terms` of `_arguments.py`: `ttl`, `at_least`, `at_most`, `payload`, `fenced` and `reentrant`.
pub(crate) type Terms = (Option<f64>, Option<f64>, Option<f64>, Option<String>, bool, bool);

fn millis(seconds: Option<f64>) -> Option<f64> {
    seconds.map(|seconds| seconds * 1000.0)
}

/// Builds a request's `Spec` from Python's arguments. `kind` is a tuple of the name of the kind of lock and its parameters.
pub(crate) fn spec(
    kind: &Bound<'_, PyTuple>,
    names: Vec<String>,
    terms: Terms,
    timeout: Option<f64>,
) -> PyResult<Spec> {
    let (ttl, at_least, at_most, payload, fenced, reentrant) = terms;
    let [timeout_ms, ttl_ms, at_least_ms, at_most_ms] = [timeout, ttl, at_least, at_most].map(millis);
    let spec = Spec {
        names,
        timeout_ms,
        ttl_ms,
        at_least_ms,
        at_most_ms,
        payload,
        fenced,
        reentrant,
        ..Spec::default()
    };
    let parameters = kind.get_slice(1, kind.len());
    Ok(match kind.get_item(0)?.extract::<&str>()? {
        "mutex" => spec,
        "read" => Spec { kind: Kind::Read, ..spec },
        "write" => Spec { kind: Kind::Write, ..spec },
        "all" => Spec { kind: Kind::All, ..spec },
        "permits" => {
            let (capacity, weight) = parameters.extract()?;
            Spec { kind: Kind::Permits, capacity, weight, ..spec }
        }
        "pool" => Spec { kind: Kind::Pool, members: parameters.get_item(0)?.extract()?, ..spec },
        "job" => {
            let (schedule, timezone, period, once_for, at_most_once, attempts, finishes_on_stop, polling) =
                parameters.extract()?;
            let job = JobSpec {
                schedule,
                timezone,
                timezone_is_default: false,
                once_per_ms: millis(period),
                once_for,
                at_most_once,
                attempts,
                finishes_on_stop,
                polling,
                needs_success: true,
            };
            Spec { kind: Kind::Job, job, ..spec }
        }
        "campaign" => {
            let (grace, keep_trying) = parameters.extract()?;
            Spec { kind: Kind::Campaign, grace_ms: millis(grace), keep_trying, ..spec }
        }
        other => return Err(PyValueError::new_err(format!("unknown kind of lock: {other}"))),
    })
}

#[pyfunction]
pub(crate) fn check_name(name: &str) -> PyResult<()> {
    Name::new(name).map(drop).map_err(raise)
}

#[pyfunction]
pub(crate) fn check_pool(name: &str, members: Vec<String>) -> PyResult<()> {
    Pool::names(name, members).map(drop).map_err(raise)
}

/// Refuses a period that the first call would refuse, when the function is defined.
#[pyfunction]
pub(crate) fn check_period(seconds: f64) -> PyResult<()> {
    if (PERIOD_MIN.as_secs_f64()..=PERIOD_MAX.as_secs_f64()).contains(&seconds) {
        return Ok(());
    }
    let (min, max) = (PERIOD_MIN.as_secs(), PERIOD_MAX.as_secs() / (24 * 3600));
    Err(PyValueError::new_err(format!(
        "once_per is {min} s to {max} days, not {seconds} s; for a longer period, use once_for"
    )))
}

/// The same for a cron expression and its zone.
#[pyfunction]
pub(crate) fn check_schedule(expression: &str, zone: Option<&str>) -> PyResult<()> {
    Calendar::new(expression, zone).map(drop).map_err(raise)
}
