//! The binding's transactions and its scanner of SQL, for the package `_transactions`.

use std::sync::Arc;

use leasehold_binding::statements::{self, Verb};
use leasehold_binding::{Reason, Releases};
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::call::Call;
use crate::errors::raise;
use crate::hold::Hold;
use crate::owner::Caller;
use crate::process::Process;

pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(scan, module)?)?;
    module.add_function(wrap_pyfunction!(write_queries, module)?)?;
    module.add_class::<Acquisition>()?;
    module.add_class::<Statement>()?;
    module.add_class::<Transaction>()
}

/// See [`leasehold_binding::Acquisition`].
#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Acquisition {
    pub(crate) inner: leasehold_binding::Acquisition,
    /// Keeps the id of its owner from being reused.
    pub(crate) _caller: Option<Arc<Caller>>,
}

#[pymethods]
impl Acquisition {
    #[getter]
    fn serial(&self) -> u64 {
        self.inner.serial()
    }

    #[getter]
    fn is_in_use(&self) -> bool {
        self.inner.is_in_use()
    }
}

/// See [`leasehold_binding::Transaction`]. A method that returns a call has started the releases that are due.
#[pyclass(frozen, module = "leasehold_locks._native")]
struct Transaction(leasehold_binding::Transaction);

fn start(py: Python<'_>, releases: Releases) -> PyResult<Option<Call>> {
    releases.task().map(|task| Call::cleanup(py, task)).transpose()
}

#[pymethods]
impl Transaction {
    #[new]
    fn new(py: Python<'_>) -> PyResult<Self> {
        Ok(Self(leasehold_binding::Transaction::begin(Process::get(py)?.shared, true)))
    }

    #[getter]
    fn id(&self) -> u64 {
        self.0.id()
    }

    #[getter]
    fn keeps_locks(&self) -> bool {
        self.0.keeps_locks()
    }

    fn keep(&self, acquisition: &Acquisition, is_certain: bool) {
        self.0.keep(&acquisition.inner, if is_certain { Reason::Wrote } else { Reason::MayHaveWritten });
    }

    fn take_over(&self, hold: &Hold) {
        self.0.take_over(&hold.hold);
    }

    fn pass_on(&self, other: &Self) {
        self.0.pass_on(&other.0);
    }

    fn has_written(&self, acquisition: &Acquisition) -> bool {
        self.0.has_written(&acquisition.inner)
    }

    fn keeps_failed_job(&self, name: &str) -> bool {
        self.0.keeps_failed_job(name)
    }

    fn set_savepoint(&self, name: &str) {
        self.0.set_savepoint(name);
    }

    fn release_savepoint(&self, name: &str) {
        self.0.release_savepoint(name);
    }

    fn roll_back_to(&self, py: Python<'_>, name: &str) -> PyResult<Option<Call>> {
        start(py, self.0.roll_back_to(name))
    }

    fn prepare(&self) -> PyResult<()> {
        self.0.prepare().map_err(raise)
    }

    fn settle(&self, py: Python<'_>, has_committed: bool) -> PyResult<Option<Call>> {
        start(py, self.0.settle(has_committed))
    }

    fn end(&self, py: Python<'_>, has_committed: bool) -> PyResult<Option<Call>> {
        start(py, self.0.end(has_committed))
    }
}

/// See [`statements::Statement`].
#[pyclass(frozen, get_all, module = "leasehold_locks._native")]
struct Statement {
    verb: &'static str,
    name: String,
    reads_table: bool,
    is_current: bool,
    is_deferred: bool,
}

/// See [`statements::scan`].
#[pyfunction]
fn scan(sql: &Bound<'_, PyString>, dialect: &str, has_escapes: bool) -> Vec<Statement> {
    let convert = |statements::Statement { verb, name, reads_table, is_current, is_deferred }| {
        let verb = match verb {
            Verb::Read => "read",
            Verb::Doubt => "doubt",
            Verb::Write => "write",
            Verb::Begin => "begin",
            Verb::Savepoint => "savepoint",
            Verb::Release => "release",
            Verb::RollBackTo => "rollback to",
            Verb::Commit => "commit",
            Verb::Rollback => "rollback",
        };
        Statement { verb, name, reads_table, is_current, is_deferred }
    };
    statements::scan(&sql.to_string_lossy(), dialect, has_escapes).into_iter().map(convert).collect()
}

/// The fields of [`statements::WriteQueries`].
#[pyfunction]
fn write_queries(dialect: &str) -> Option<(Option<&'static str>, Option<&'static str>, &'static str)> {
    statements::write_queries(dialect).map(|queries| (queries.can_tell, queries.has_written, queries.count))
}
