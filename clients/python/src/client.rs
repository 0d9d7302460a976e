//! A client's configuration, its connection in this process, and the calls that take no lock.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use leasehold::tiers::Connector;
use leasehold::url::EngineUrl;
use leasehold::{ClaimView, Env, ErrorKind, Guarantee, Purpose, Query, Result, Token, UrlConnector};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyString, PyTuple};

use crate::call::Call;
use crate::connection::{Connection, closed};
use crate::errors::{duration, raise};
use crate::process::Process;
use crate::{election, events, job, lock};

/// How many queues one request of `inspect` asks for.
const PAGE_SIZE: usize = 500;

#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Client {
    /// A string, or a callable that returns one.
    url: Py<PyAny>,
    ttl: Option<f64>,
    owner: Option<String>,
    credentials: Option<Py<PyAny>>,
    needs_correctness: bool,
    /// [`Process::connections`] owns it.
    connection: Mutex<Weak<Connection>>,
    is_closed: AtomicBool,
}

/// Checks an engine URL without connecting, and returns its scheme.
#[pyfunction]
pub(crate) fn check_url(py: Python<'_>, url: &str) -> PyResult<String> {
    // This can be the first use of SQLite.
    crate::fork::install_handlers();
    let scheme = EngineUrl::parse(url).map(|url| url.scheme().to_owned()).unwrap_or_default();
    // A connector knows only single engines.
    if matches!(&*scheme, "config" | "quorum") {
        return Ok(scheme);
    }
    match UrlConnector::new(Env::system()).describe(url) {
        Ok(info) => Ok(info.engine.to_owned()),
        Err(error) if error.kind() == ErrorKind::InvalidInput => Err(raise(py, &error)),
        Err(_) => Ok(scheme),
    }
}

impl Client {
    /// The connection in this process. A new one is opened at the first use, after a fork, and after one has failed.
    pub(crate) fn connection(&self, py: Python<'_>) -> PyResult<Arc<Connection>> {
        if let Some(connection) = self.usable_connection(py)? {
            return Ok(connection);
        }
        let url = self.url.bind(py);
        let url = if url.is_instance_of::<PyString>() { url.clone() } else { url.call0()? };
        let url: String =
            url.extract().map_err(|_| PyTypeError::new_err("the `url` function must return a str"))?;
        let process = Process::get(py)?;
        // Both of those can run Python code, and so let another thread connect.
        if let Some(connection) = self.usable_connection(py)? {
            return Ok(connection);
        }
        let mut connect = leasehold::connect(&url);
        if let Some(ttl) = duration(self.ttl)? {
            connect = connect.ttl(ttl);
        }
        if let Some(owner) = &self.owner {
            connect = connect.owner(owner);
        }
        if let Some(callback) = &self.credentials {
            connect = connect.credentials(events::credentials(process, callback.clone_ref(py)));
        }
        connect = connect.require(self.needs_correctness.then_some(Guarantee::Purpose(Purpose::Correctness)));
        let connection = Arc::new(Connection::open(process, connect));
        *lock(&self.connection) = Arc::downgrade(&connection);
        lock(&process.connections).insert(self.address(), Arc::clone(&connection));
        Ok(connection)
    }

    fn usable_connection(&self, py: Python<'_>) -> PyResult<Option<Arc<Connection>>> {
        if self.is_closed.load(Relaxed) {
            return Err(raise(py, &closed()));
        }
        Ok(lock(&self.connection).upgrade().filter(|connection| connection.is_usable()))
    }

    /// Gives up the connection, if this process has made one.
    fn take_connection(&self) -> Option<Arc<Connection>> {
        let connection = std::mem::take(&mut *lock(&self.connection)).upgrade()?;
        connection.process.is_current().then(|| {
            lock(&connection.process.connections).remove(&self.address());
            connection
        })
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Starts a call that needs the core client.
    fn call<T, Fut>(
        &self,
        py: Python<'_>,
        timeout: Option<Duration>,
        work: impl FnOnce(leasehold::Client) -> Fut + Send + 'static,
    ) -> PyResult<Call>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        Fut: Future<Output = Result<T>> + Send,
    {
        let connection = self.connection(py)?;
        Call::start(py, connection.process, async move { work(connection.client(timeout).await?).await })
    }
}

#[pymethods]
impl Client {
    #[new]
    fn new(
        url: Py<PyAny>,
        ttl: Option<f64>,
        owner: Option<String>,
        credentials: Option<Py<PyAny>>,
        needs_correctness: bool,
    ) -> Self {
        let (connection, is_closed) = Default::default();
        Self { url, ttl, owner, credentials, needs_correctness, connection, is_closed }
    }

    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyTuple>> {
        let Self { url, ttl, owner, credentials, needs_correctness, .. } = slf.get();
        (slf.get_type(), (url, ttl, owner, credentials, needs_correctness)).into_pyobject(slf.py())
    }

    /// Releases all locks. Unless `reopen` is set, later calls fail.
    fn close(&self, timeout: Option<f64>, reopen: bool) -> PyResult<Option<Call>> {
        let timeout = duration(timeout)?.unwrap_or(Duration::MAX);
        self.is_closed.fetch_or(!reopen, Relaxed);
        Ok(self.take_connection().map(|connection| {
            Call::cleanup(connection.process, async move { connection.shutdown(timeout).await })
        }))
    }

    fn inspect(&self, py: Python<'_>, prefix: String) -> PyResult<Call> {
        self.call(py, None, |client| async move {
            let (mut queues, mut after) = (Vec::new(), None);
            loop {
                let page = client.inspect(Query { prefix: prefix.clone(), after, limit: PAGE_SIZE }).await?;
                queues.extend(page.queues.into_iter().filter(|queue| !queue.name.is_companion()).map(
                    |queue| {
                        (
                            queue.name.to_string(),
                            queue.capacity,
                            queue.claims.iter().map(claim_row).collect::<Vec<_>>(),
                        )
                    },
                ));
                after = page.next;
                if after.is_none() {
                    return Ok(queues);
                }
            }
        })
    }

    fn leader(&self, py: Python<'_>, name: String) -> PyResult<Call> {
        self.call(py, None, |client| election::leader(client, name))
    }

    fn next_leader(
        &self,
        py: Python<'_>,
        name: String,
        after: Option<u64>,
        timeout: Option<f64>,
    ) -> PyResult<Call> {
        let timeout = duration(timeout)?;
        self.call(py, timeout, move |client| {
            election::next_leader(client, name, after.and_then(Token::new), timeout)
        })
    }

    fn history(&self, py: Python<'_>, name: String) -> PyResult<Call> {
        self.call(py, None, |client| job::history(client, name))
    }

    fn forget(&self, py: Python<'_>, name: String) -> PyResult<Call> {
        self.call(py, None, |client| async move { client.job(&name)?.forget().await })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.take_connection();
    }
}

/// The fields of Python's `Claim`, and whether it looks dead.
type ClaimRow = (String, String, Option<String>, u32, Option<u64>, Option<f64>, Option<f64>, bool, bool);

fn claim_row(claim: &ClaimView) -> ClaimRow {
    let known = |span: Duration| (!span.is_zero()).then_some(span.as_secs_f64());
    (
        claim.id.to_string(),
        claim.meta.owner.to_string(),
        claim.meta.payload.as_deref().map(str::to_owned),
        claim.weight,
        claim.token.map(Token::get),
        known(claim.age),
        known(claim.ttl_left),
        claim.revoked,
        claim.looks_dead(),
    )
}
