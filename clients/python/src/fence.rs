//! The file fence of `leasehold-fence`, and its statements and scripts, which the package runs through the application's own connections.

use std::io;
use std::path::PathBuf;

use leasehold_binding::fence::{self, Declaration, Plan, Script, Step, Value};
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
    module.add_class::<FileDraft>()?;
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

/// See [`Plan`]. `token` is set only if SQLite needs a function that returns it.
#[pyclass(frozen, get_all, module = "leasehold_locks._native")]
struct SqlFence {
    steps: Vec<Py<FenceStep>>,
    token: Option<u64>,
    declare: Option<String>,
    reset: Option<&'static str>,
    restore: Vec<Py<FenceStep>>,
}

#[pymethods]
impl SqlFence {
    #[new]
    fn new(
        py: Python<'_>,
        dialect: &str,
        table: &str,
        sequencers: Vec<String>,
        placeholder: &str,
    ) -> PyResult<Self> {
        let Plan { steps, declare, restore } =
            fence::plan(dialect, table, &sequencers, placeholder).map_err(raise)?;
        let wrap = |steps: Vec<Step>| {
            steps.into_iter().map(|step| Py::new(py, FenceStep(step))).collect::<PyResult<_>>()
        };
        let (token, declare, reset) = match declare {
            Some(Declaration::Statement { sql, reset }) => (None, Some(sql), reset),
            Some(Declaration::Function(token)) => (Some(token), None, None),
            None => (None, None, None),
        };
        Ok(Self { steps: wrap(steps)?, token, declare, reset, restore: wrap(restore)? })
    }
}

/// See [`Step`].
#[pyclass(frozen, module = "leasehold_locks._native")]
struct FenceStep(Step);

#[derive(IntoPyObject)]
enum Parameter<'a> {
    Text(&'a str),
    Token(u64),
}

#[pymethods]
impl FenceStep {
    #[getter]
    fn sql(&self) -> &str {
        &self.0.sql
    }

    #[getter]
    fn values(&self) -> Vec<Parameter<'_>> {
        let values = self.0.values.iter().map(|value| match value {
            Value::Text(text) => Parameter::Text(text),
            Value::Token(token) => Parameter::Token(*token),
        });
        values.collect()
    }

    #[getter]
    fn reads(&self) -> bool {
        self.0.reads()
    }

    fn check(&self, rows: &Bound<'_, PyAny>) -> PyResult<()> {
        let marks = |row: Bound<'_, PyAny>| Ok((row.get_item(0)?.extract()?, row.get_item(1)?.extract()?));
        let rows = rows.try_iter()?.map(|row| marks(row?)).collect::<PyResult<Vec<(i64, i64)>>>()?;
        fence::check(&self.0, &rows).map_err(raise)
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

    fn draft(&self, py: Python<'_>) -> PyResult<FileDraft> {
        let draft = access(py, || self.0.draft())?;
        Ok(FileDraft { path: draft.as_ref().to_owned(), draft: Some(draft) })
    }

    fn check(&self, py: Python<'_>) -> PyResult<()> {
        access(py, || self.0.check())
    }
}

/// See [`file::Draft`].
#[pyclass(module = "leasehold_locks._native")]
struct FileDraft {
    #[pyo3(get)]
    path: PathBuf,
    draft: Option<file::Draft>,
}

#[pymethods]
impl FileDraft {
    fn close(&mut self, py: Python<'_>) {
        let draft = self.draft.take();
        py.detach(|| drop(draft));
    }
}

fn access<T: Send>(py: Python<'_>, work: impl FnOnce() -> Result<T, Error<io::Error>> + Send) -> PyResult<T> {
    py.detach(work).map_err(|error| match error {
        Error::Stale(stale) => raise(stale),
        Error::Storage(error) => error.into(),
        other => io::Error::other(other).into(),
    })
}
