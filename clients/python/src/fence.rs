//! The statements and scripts of `leasehold-fence`, which the package runs through the application's own connections.

use std::collections::HashMap;

use leasehold_binding::fence::{self, Script, Step};
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::errors::raise;

pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(fence_schema, module)?)?;
    module.add_function(wrap_pyfunction!(ending, module)?)?;
    module.add_class::<SqlFence>()?;
    module.add_class::<FenceStep>()?;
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
