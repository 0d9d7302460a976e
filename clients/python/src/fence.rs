//! The statements and scripts of `leasehold-fence`, which the package runs through the application's own connections.

use std::collections::HashMap;

use leasehold_fence::redis::calls::{self, Holder};
use leasehold_fence::sql::steps::{Step, steps};
use leasehold_fence::sql::{Dialect, Table, schema};
use leasehold_fence::{Sequencer, Stale};
use pyo3::prelude::*;

use crate::errors::raise;

/// A script's source, its keys and its arguments.
type Call = (String, Vec<Vec<u8>>, Vec<Vec<u8>>);

pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(fence_schema, module)?)?;
    module.add_function(wrap_pyfunction!(fence_steps, module)?)?;
    module.add_class::<FenceStep>()?;
    module.add_class::<RedisFence>()
}

/// One statement that creates the table of marks.
#[pyfunction]
fn fence_schema(dialect: &str, table: &str) -> PyResult<String> {
    let (dialect, table) = (dialect.parse().map_err(invalid)?, Table::named(table).map_err(invalid)?);
    let create = schema::table(dialect, &table);
    Ok(match dialect {
        Dialect::Postgres => format!("DO $$ BEGIN\n{create}{}END $$;\n", schema::revoke_web_roles(&table)),
        _ => create,
    })
}

/// The steps that admit these holders. `placeholders` are the driver's for the parameters `name` and `token`.
#[pyfunction]
fn fence_steps(
    dialect: &str,
    table: &str,
    sequencers: Vec<String>,
    placeholders: [String; 2],
) -> PyResult<Vec<FenceStep>> {
    let (dialect, table) = (dialect.parse().map_err(invalid)?, Table::named(table).map_err(invalid)?);
    let holders: Vec<Sequencer> =
        sequencers.iter().map(|text| text.parse()).collect::<Result<_, _>>().map_err(invalid)?;
    Ok(steps(dialect, &table, &holders, placeholders.each_ref().map(String::as_str))
        .into_iter()
        .map(FenceStep)
        .collect())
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

    fn check(&self, py: Python<'_>, row: Option<(i64, i64)>) -> PyResult<()> {
        match self.0.check(row) {
            Ok(()) => Ok(()),
            Err(leasehold_fence::Error::Invalid(error)) => Err(invalid(error)),
            Err(leasehold_fence::Error::Stale(refusal)) => Err(stale(py, refusal)?),
            Err(other) => Err(pyo3::exceptions::PyRuntimeError::new_err(other.to_string())),
        }
    }
}

/// Builds the script calls of one holder for the keys with one hash tag.
#[pyclass(frozen, module = "leasehold_locks._native")]
struct RedisFence(Holder);

#[pymethods]
impl RedisFence {
    #[new]
    fn new(sequencer: &str, key: &[u8]) -> PyResult<Self> {
        sequencer.parse().and_then(|who| Holder::new(who, key)).map(Self).map_err(invalid)
    }

    fn enter(&self) -> PyResult<Call> {
        self.call(calls::enter_source(), Vec::new(), Vec::new())
    }

    fn command(&self, name: &str, key: Vec<u8>, arguments: Vec<Vec<u8>>) -> PyResult<Call> {
        self.call(
            calls::command_source(),
            vec![key],
            calls::command_arguments(name, arguments).map_err(invalid)?,
        )
    }

    fn script(&self, code: &str, keys: Vec<Vec<u8>>, arguments: Vec<Vec<u8>>) -> PyResult<Call> {
        self.call(calls::script_source(code), keys, arguments)
    }

    /// Raises `Stale` if this error of the server is a refusal.
    fn check_error(&self, py: Python<'_>, message: &str) -> PyResult<()> {
        match message.split_once(' ').and_then(|(code, detail)| self.0.refusal(code, detail)) {
            Some(refusal) => Err(stale(py, refusal)?),
            None => Ok(()),
        }
    }
}

impl RedisFence {
    fn call(&self, source: String, keys: Vec<Vec<u8>>, arguments: Vec<Vec<u8>>) -> PyResult<Call> {
        keys.iter().try_for_each(|key| self.0.check_key(key)).map_err(invalid)?;
        let keys = self.0.marks().iter().cloned().chain(keys).collect();
        Ok((source, keys, [self.0.tokens().into()].into_iter().chain(arguments).collect()))
    }
}

fn stale(py: Python<'_>, refusal: Stale) -> PyResult<PyErr> {
    let error = py.import("leasehold_locks._errors")?.getattr("Stale")?.call1((refusal.to_string(),))?;
    error.setattr("token", refusal.presented.get())?;
    error.setattr("seen", refusal.seen)?;
    Ok(PyErr::from_value(error))
}

fn invalid(error: leasehold::Error) -> PyErr {
    Python::attach(|py| raise(py, &error))
}
