//! A client's configuration, its connection in this process, and the calls that take no lock.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use leasehold::job::End;
use leasehold_binding::Unpoisoned;
use leasehold_binding::{Connection, Failure, Log, Result, Settings, query, within};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyString, PyTuple};

use crate::call::Call;
use crate::errors::{duration, raise};
use crate::hold::Hold;
use crate::process::Process;
use crate::sharing::{self, Key};
use crate::{events, metrics, testing};

#[pyclass(frozen, weakref, module = "leasehold_locks._native")]
pub(crate) struct Client {
    /// A string, or a callable that returns one.
    #[pyo3(get)]
    url: Py<PyAny>,
    ttl: Option<f64>,
    owner: Option<String>,
    credentials: Option<Py<PyAny>>,
    needs_correctness: bool,
    /// Identifies the original client. A copy has it only if the other settings do not identify its connection.
    token: Option<u64>,
    /// Whether it has been unpickled.
    is_copy: bool,
    /// Whether its URL is known to be `memory:`.
    is_in_memory: AtomicBool,
    is_closed: AtomicBool,
}

/// Checks an engine URL without connecting, and returns its scheme.
#[pyfunction]
pub(crate) fn check_url(url: &str, has_credentials: bool) -> PyResult<String> {
    // Checking the URL can be the first use of SQLite, and the fork handlers must be installed before that.
    crate::system::prepare_for_forks();
    leasehold_binding::check_url(url, has_credentials).map_err(raise)
}

/// Adds options, which are a JSON object, to an engine URL.
#[pyfunction]
pub(crate) fn join_url(url: &str, options: &str) -> PyResult<String> {
    crate::system::prepare_for_forks();
    leasehold_binding::join_url(url, options).map_err(raise)
}

/// Where the locks of a URL are, and a warning if `LEASEHOLD_ENGINE` names others.
#[pyfunction]
pub(crate) fn locate(url: &str) -> (String, Option<String>) {
    crate::system::prepare_for_forks();
    (leasehold_binding::location(url), leasehold_binding::other_engine_warning(url, None))
}

impl Client {
    /// The connection in this process. A new one is opened at the first use, after a fork, and after one has failed.
    pub(crate) fn connection(&self, py: Python<'_>) -> PyResult<Arc<Connection>> {
        let (process, isolation) = (Process::get(py)?, testing::isolation());
        let key = (isolation, self.address());
        let usable = |connections: &HashMap<_, Arc<Connection>>| {
            let connection = connections
                .get(&key)
                .cloned()
                .or_else(|| process.retired.lock().unpoisoned().get(&key)?.upgrade());
            let connection = connection.filter(|connection| connection.is_usable());
            if self.is_closed.load(Relaxed) { Some(Err(Failure::closed())) } else { connection.map(Ok) }
        };
        let known = usable(&process.connections.lock().unpoisoned());
        if let Some(connection) = known {
            return connection.map_err(raise);
        }
        let url = if isolation == 0 { self.url(py)? } else { String::new() };
        let is_in_memory = url.starts_with("memory:");
        self.is_in_memory.fetch_or(is_in_memory, Relaxed);
        if is_in_memory && self.is_copy && self.token.is_some_and(|token| !sharing::was_pickled_here(token)) {
            return Err(raise(Failure::new(
                "Unsupported",
                "this lock was pickled in another process, and the engine `memory:` exists only in that one; use an engine that \
                 processes share, such as `sqlite:locks.db`",
            )));
        }
        // Two callbacks cannot be compared, so only the token tells that they log in as the same user.
        let needs_token = is_in_memory || self.credentials.is_some();
        let shares =
            isolation == 0 && (self.is_copy || is_in_memory) && (self.token.is_some() || !needs_token);
        if self.credentials.is_some() {
            process.resume_service(py)?;
        }
        let credentials =
            self.credentials.as_ref().map(|callback| events::credentials(process, callback.clone_ref(py)));
        let settings = Settings {
            url,
            test_engine: (isolation != 0).then(|| testing::engine(process, isolation)),
            ttl: duration(self.ttl)?,
            owner: self.owner.clone(),
            credentials: credentials.unwrap_or_default(),
            needs_correctness: self.needs_correctness,
            metrics: metrics::OBSERVER.lock().unpoisoned().clone(),
        };
        // Another thread may have connected or closed the client meanwhile.
        let mut connections = process.connections.lock().unpoisoned();
        let connection = usable(&connections).unwrap_or_else(|| {
            let log = Log::new(|level, _, text| events::log(level, text));
            let shared = shares.then(|| Key::new(&settings, self.token.filter(|_| needs_token)));
            let open = || Connection::open(process.shared, settings, log);
            let connection = match shared {
                Some(shared) => process.copies.lock().unpoisoned().get(shared, !is_in_memory, open),
                None => open(),
            };
            connections.insert(key, Arc::clone(&connection));
            Ok(connection)
        });
        drop(connections);
        connection.map_err(raise)
    }

    /// Makes a task fail with `Closed` when this client is closed, even if its connection stays open.
    pub(crate) fn until_closed<T, F: Future<Output = Result<T>>>(
        &self,
        task: F,
    ) -> impl Future<Output = Result<T>> + use<T, F> {
        let closed = Process::current().map(|process| {
            process.closings.lock().unpoisoned().entry(self.address()).or_default().subscribe()
        });
        let is_closed = self.is_closed.load(Relaxed);
        let closed = async move {
            if !is_closed
                && let Some(mut closed) = closed
                && closed.changed().await.is_err()
            {
                pending::<()>().await;
            }
        };
        let task = Box::pin(task);
        async move {
            tokio::select! {
                biased;
                () = closed => Err(Failure::closed()),
                result = task => result,
            }
        }
    }

    fn url(&self, py: Python<'_>) -> PyResult<String> {
        let url = self.url.bind(py);
        let url = if url.is_instance_of::<PyString>() { url.clone() } else { url.call0()? };
        url.extract().map_err(|_| PyTypeError::new_err("the `url` function must return a str"))
    }

    /// Gives up the connections that this process has made: to the URL's engine, and to test engines.
    fn take_connections(&self) -> Vec<Arc<Connection>> {
        let Some(process) = Process::current() else { return Vec::new() };
        let (engines, mut connections) =
            (process.test_engines.lock().unpoisoned(), process.connections.lock().unpoisoned());
        engines
            .keys()
            .chain(&[0])
            .map(|isolation| (*isolation, self.address()))
            .flat_map(|key| {
                [
                    connections.remove(&key),
                    process.retired.lock().unpoisoned().remove(&key).and_then(|old| old.upgrade()),
                ]
            })
            .flatten()
            .collect()
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

#[pymethods]
impl Client {
    /// The defaults are those of a pickle.
    #[new]
    #[pyo3(signature = (url, ttl, owner, credentials, needs_correctness, token=None, is_copy=true))]
    fn new(
        url: Bound<'_, PyAny>,
        ttl: Option<f64>,
        owner: Option<String>,
        credentials: Option<Py<PyAny>>,
        needs_correctness: bool,
        token: Option<u64>,
        is_copy: bool,
    ) -> Self {
        let is_in_memory = url.extract::<&str>().is_ok_and(|url| url.starts_with("memory:")).into();
        let (url, is_closed) = (url.unbind(), false.into());
        Self { url, ttl, owner, credentials, needs_correctness, token, is_copy, is_in_memory, is_closed }
    }

    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyTuple>> {
        let Self { url, ttl, owner, credentials, needs_correctness, token, is_copy, is_in_memory, .. } =
            slf.get();
        let is_in_memory = is_in_memory.load(Relaxed);
        if is_in_memory && !is_copy {
            token.iter().copied().for_each(sharing::note_pickled);
        }
        // Without the random token, equal clients have equal pickles, which caches of tasks use as keys.
        let token = token.filter(|_| is_in_memory || credentials.is_some());
        (slf.get_type(), (url, ttl, owner, credentials, needs_correctness, token)).into_pyobject(slf.py())
    }

    #[getter]
    fn closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Ends the client's waits. Unless `reopen` is set, later calls fail.
    fn stop(&self, reopen: bool) {
        self.is_closed.fetch_or(!reopen, Relaxed);
        if let Some(closing) = Process::current()
            .and_then(|process| process.closings.lock().unpoisoned().remove(&self.address()))
        {
            closing.send_replace(());
        }
    }

    /// Releases the `unused` holds and disconnects. If other holds or copies use a connection, it closes after the last of them.
    fn close(
        &self,
        py: Python<'_>,
        timeout: Option<f64>,
        unused: Vec<Bound<'_, Hold>>,
        has_others: bool,
    ) -> PyResult<Option<Call>> {
        let timeout = duration(timeout)?;
        let Some(process) = Process::current() else { return Ok(None) };
        // A test runner drops its database after `close`, so no connection may stay open for later copies.
        let (own, recent) = (self.take_connections(), process.copies.lock().unpoisoned().take_recent());
        if own.is_empty() && recent.is_empty() && unused.is_empty() {
            return Ok(None);
        }
        let is_needed = has_others || own.iter().any(|connection| connection.has_kept_locks());
        let is_sole_user = !is_needed && !self.is_copy && !self.token.is_some_and(sharing::was_pickled_here);
        let (sole, shared) = if is_sole_user { (own, recent) } else { (Vec::new(), [own, recent].concat()) };
        let releases: Vec<_> = (unused.iter().filter(|_| !is_sole_user))
            .filter_map(|hold| hold.get().hold.release(End::Failed, false))
            .collect();
        let has_releases = !releases.is_empty();
        let shutdown = async move {
            let releases: Vec<_> = releases.into_iter().map(tokio::spawn).collect();
            let confirm = async {
                let mut is_confirmed = true;
                for release in releases {
                    is_confirmed &= release
                        .await
                        .is_ok_and(|result| result.err().is_none_or(|error| error.kind == "Lost"));
                }
                is_confirmed
            };
            let is_confirmed = within(timeout.filter(|_| has_releases), confirm).await;
            for connection in sole {
                connection.shutdown(timeout).await?;
            }
            for connection in shared {
                let is_last = process.copies.lock().unpoisoned().withdraw(&connection);
                if is_last {
                    connection.shutdown(timeout).await?;
                }
            }
            if is_confirmed == Some(true) {
                return Ok(());
            }
            let message = "not all claims were confirmed to be released; they are left to end with their TTL";
            Err(leasehold::Error::new(leasehold::ErrorKind::Unavailable, "close", message)
                .with_outcome(leasehold::Outcome::Unknown)
                .into())
        };
        Call::cleanup(py, shutdown).map(Some)
    }

    /// Starts one of the binding's queries. It and its result are JSON.
    fn query(&self, py: Python<'_>, question: String) -> PyResult<Call> {
        Call::start_with(
            py,
            self.until_closed(query::answer(self.connection(py)?, question)),
            |py, result| result.deliver().to_json().into_py_any(py),
        )
    }

    /// Starts a query that makes a reservation. Its result is the answer, and the query that undoes it, if there is one.
    fn reserve(&self, py: Python<'_>, question: String) -> PyResult<Call> {
        let connection = self.connection(py)?;
        let reserve = self.until_closed(query::answer(Arc::clone(&connection), question));
        let call = Call::start_with(py, reserve, |py, result| {
            let undo = result.undo();
            (result.deliver().to_json(), undo).into_py_any(py)
        })?;
        Ok(call.with_undo(Box::new(move |made| {
            let (_, Some(undo)) = made.extract::<(String, Option<String>)>()? else { return Ok(()) };
            let end = query::answer(Arc::clone(&connection), undo);
            Call::cleanup(made.py(), async { end.await.map(drop) }).map(drop)
        })))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.take_connections();
        if let Some(process) = Process::current() {
            process.closings.lock().unpoisoned().remove(&self.address());
        }
    }
}
