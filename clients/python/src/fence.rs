//! The file fence of `leasehold-fence`, and its statements and scripts, which the package runs through the application's own connections.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;

use leasehold_binding::fence::{self, Script, Step};
use leasehold_fence::{Error, Sequencer, file};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyString;

use crate::errors::raise;

pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(fence_schema, module)?)?;
    module.add_function(wrap_pyfunction!(ending, module)?)?;
    module.add_function(wrap_pyfunction!(sequencer_of, module)?)?;
    module.add_class::<SqlFence>()?;
    module.add_class::<FenceStep>()?;
    module.add_class::<FileFence>()?;
    module.add_class::<RedisFence>()
}

/// One statement that creates the table of marks.
#[pyfunction]
fn fence_schema(dialect: &str, table: &str) -> PyResult<String> {
    fence::schema(dialect, table).map_err(raise)
}

/// See [`fence::ending`].
#[pyfunction]
fn ending(sql: &Bound<'_, PyString>, dialect: &str, has_escapes: bool) -> Option<String> {
    fence::ending(&sql.to_string_lossy(), dialect, has_escapes)
}

/// See [`fence::SqlFence`].
#[pyclass(frozen, get_all, module = "leasehold_locks._native")]
struct SqlFence {
    steps: Vec<Py<FenceStep>>,
    token: Option<u64>,
    declare: Option<String>,
    reset: Option<&'static str>,
    restore: Vec<(String, String)>,
}

#[pymethods]
impl SqlFence {
    #[new]
    fn new(
        py: Python<'_>,
        dialect: &str,
        table: &str,
        sequencers: Vec<String>,
        placeholders: [String; 2],
    ) -> PyResult<Self> {
        let placeholders = placeholders.each_ref().map(String::as_str);
        let fence::SqlFence { steps, token, declare, reset, restore } =
            fence::SqlFence::new(dialect, table, &sequencers, placeholders).map_err(raise)?;
        let steps = steps.into_iter().map(|step| Py::new(py, FenceStep(step))).collect::<PyResult<_>>()?;
        Ok(Self { steps, token, declare, reset, restore })
    }
}

/// Raises one mark in an SQL transaction: run `update` and `select`, then give the row to `check`.
#[pyclass(frozen, module = "leasehold_locks._native")]
struct FenceStep(Step);

#[derive(IntoPyObject)]
enum Parameter<'a> {
    Name(&'a str),
    Token(u64),
}

#[pymethods]
impl FenceStep {
    #[getter]
    fn update(&self) -> &str {
        &self.0.raise
    }

    #[getter]
    fn select(&self) -> &str {
        &self.0.look
    }

    #[getter]
    fn parameters(&self) -> HashMap<&str, Parameter<'_>> {
        HashMap::from([("name", Parameter::Name(&self.0.name)), ("token", Parameter::Token(self.0.token()))])
    }

    fn check(&self, row: Option<(i64, i64)>) -> PyResult<()> {
        fence::check(&self.0, row).map_err(raise)
    }
}

/// Builds the script calls of one holder for the keys with one hash tag.
#[pyclass(frozen, module = "leasehold_locks._native")]
struct RedisFence(fence::RedisFence);

#[pymethods]
impl RedisFence {
    #[new]
    fn new(sequencer: &str, key: &[u8]) -> PyResult<Self> {
        fence::RedisFence::new(sequencer, key).map(Self).map_err(raise)
    }

    fn enter(&self) -> PyResult<Script> {
        self.0.enter().map_err(raise)
    }

    fn command(&self, name: &str, key: Vec<u8>, arguments: Vec<Vec<u8>>) -> PyResult<Script> {
        self.0.command(name, key, arguments).map_err(raise)
    }

    fn script(&self, code: &str, keys: Vec<Vec<u8>>, arguments: Vec<Vec<u8>>) -> PyResult<Script> {
        self.0.script(code, keys, arguments).map_err(raise)
    }

    /// Raises `Stale` if this error of the server is a refusal.
    fn check_error(&self, message: &str) -> PyResult<()> {
        self.0.check_error(message).map_err(raise)
    }
}

#[pyfunction]
fn sequencer_of(name: &str, token: i64) -> PyResult<String> {
    fence::sequencer(name, token).map_err(raise)
}

/// See [`file::Entered`].
#[pyclass(frozen, module = "leasehold_locks._native")]
struct FileFence(file::Entered<'static>);

#[pymethods]
impl FileFence {
    #[new]
    fn new(py: Python<'_>, sequencer: &str, path: PathBuf) -> PyResult<Self> {
        let who: Sequencer = sequencer.parse().map_err(raise)?;
        access(py, || Ok(Self(file::Fence::beside(path).map_err(Error::Storage)?.enter(who)?.into_owned())))
    }

    fn read(&self, py: Python<'_>) -> PyResult<Option<Vec<u8>>> {
        access(py, || self.0.read())
    }

    fn write(&self, py: Python<'_>, content: PyBackedBytes) -> PyResult<()> {
        access(py, move || self.0.write(&content))
    }

    fn replace_with(&self, py: Python<'_>, draft: PathBuf) -> PyResult<()> {
        access(py, || self.0.replace_with(draft))
    }
}

fn access<T: Send>(py: Python<'_>, work: impl FnOnce() -> Result<T, Error<io::Error>> + Send) -> PyResult<T> {
    py.detach(work).map_err(|error| match error {
        Error::Stale(stale) => raise(stale),
        Error::Storage(error) => error.into(),
        other => io::Error::other(other).into(),
    })
}
