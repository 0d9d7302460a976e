//! A request for a lock or a campaign. It is also the sync API's context manager.
//!
//! `__enter__` and `__exit__` are native because a signal handler can raise an exception between any two Python bytecodes, and would
//! then leave the lock held.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::{Guard, Name, Pool, Result};
use pyo3::exceptions::{PyRuntimeError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::call::Call;
use crate::client::Client;
use crate::connection::Connection;
use crate::election::Campaign;
use crate::errors::{busy, duration, raise, warn_from_destructor};
use crate::events::{self, INFO};
use crate::hold::{Held, Hold, Key, Share, Undelivered};
use crate::job::{self, Schedule};
use crate::lock;
use crate::owner::Owner;

enum Kind {
    Mutex,
    Read,
    Write,
    Permits { capacity: u32, weight: u32 },
    All,
    Pool { members: Vec<String> },
    Job(Schedule),
    Campaign { grace: Option<Duration>, keep_trying: bool },
}

impl Kind {
    /// Reads a tuple of the kind's name and its parameters.
    fn parse(kind: &Bound<'_, PyTuple>) -> PyResult<Self> {
        let parameters = kind.get_slice(1, kind.len());
        Ok(match kind.get_item(0)?.extract::<&str>()? {
            "mutex" => Self::Mutex,
            "read" => Self::Read,
            "write" => Self::Write,
            "all" => Self::All,
            "permits" => parameters.extract().map(|(capacity, weight)| Self::Permits { capacity, weight })?,
            "pool" => parameters.extract().map(|(members,)| Self::Pool { members })?,
            "job" => Self::Job(Schedule::parse(&parameters)?),
            "campaign" => {
                let (grace, keep_trying) = parameters.extract()?;
                Self::Campaign { grace: duration(grace)?, keep_trying }
            }
            other => return Err(PyValueError::new_err(format!("unknown kind of lock: {other}"))),
        })
    }

    /// Whether this request can be granted only after its own owner has released `held`.
    fn waits_for(&self, held: &Share) -> bool {
        match self {
            Self::Read => held.is_exclusive,
            Self::Permits { capacity, weight } => {
                held.permits > 0 && held.permits + u64::from(*weight) > u64::from(*capacity)
            }
            Self::Mutex | Self::Write | Self::All | Self::Pool { .. } | Self::Job(_) => {
                held.is_exclusive || held.is_shared
            }
            Self::Campaign { .. } => false,
        }
    }
}

/// The `Terms` of `_arguments.py`: `ttl`, `at_least`, `at_most`, `payload` and `fenced`.
type Terms = (Option<f64>, Option<f64>, Option<f64>, Option<String>, bool);

/// The part of a request that its task needs.
struct Wanted {
    kind: Kind,
    /// Not empty.
    names: Vec<Name>,
    ttl: Option<Duration>,
    at_least: Duration,
    at_most: Option<Duration>,
    payload: Option<String>,
    is_fenced: bool,
    timeout: Option<Duration>,
}

pub(crate) enum Acquired {
    Held(Undelivered),
    Busy,
    /// Another caller has run this occurrence of the job, or is running it.
    Settled,
}

/// Sets the options of a request on one of the core's lock types.
macro_rules! with_terms {
    ($wanted:expr, $lock:expr) => {{
        let mut lock = $lock.at_least($wanted.at_least);
        if let Some(ttl) = $wanted.ttl {
            lock = lock.ttl(ttl);
        }
        if let Some(at_most) = $wanted.at_most {
            lock = lock.at_most(at_most);
        }
        if let Some(payload) = &$wanted.payload {
            lock = lock.payload(payload);
        }
        if $wanted.is_fenced { lock.fenced() } else { lock }
    }};
}

/// Awaits the first method without a timeout, and the second with one. The futures are boxed so that a task has room for only one.
macro_rules! acquire {
    ($wanted:expr, $lock:expr, $forever:ident / $timed:ident ($($argument:expr)?)) => {{
        let lock = with_terms!($wanted, $lock);
        match $wanted.timeout {
            None => Some(Box::pin(lock.$forever($($argument)?)).await?),
            Some(timeout) => Box::pin(lock.$timed($($argument,)? timeout)).await?,
        }
    }};
}

impl Wanted {
    async fn acquire(&self, connection: &Connection) -> Result<Acquired> {
        let client = connection.client(self.timeout).await?;
        let name = self.names[0].as_str();
        let single = |guard: Guard| Held::Guards(vec![guard], None);
        let lock = async |mutex: leasehold::Mutex| Ok(acquire!(self, mutex, lock / lock_timeout()));
        let held = match &self.kind {
            Kind::Mutex => lock(client.mutex(name)?).await?.map(single),
            Kind::Read => acquire!(self, client.rwlock(name)?, read / read_timeout()).map(single),
            Kind::Write => acquire!(self, client.rwlock(name)?, write / write_timeout()).map(single),
            &Kind::Permits { capacity, weight } => {
                acquire!(self, client.semaphore(name, capacity)?, acquire_many / acquire_many_timeout(weight))
                    .map(|permit| Held::Permit(permit, weight))
            }
            Kind::All => {
                acquire!(self, client.all(self.names.iter().map(Name::as_str))?, lock / lock_timeout())
                    .map(|guards| Held::Guards(guards.into_iter().collect(), None))
            }
            Kind::Pool { members } => acquire!(self, client.pool(name, members)?, lock / lock_timeout())
                .map(|held| single(held.into_guard())),
            Kind::Job(schedule) => {
                let mutex = lock(client.mutex(name)?.take_over_dead());
                return Box::pin(schedule.begin(connection, (&client, &self.names[0]), mutex)).await;
            }
            &Kind::Campaign { grace, keep_trying } => Some(self.campaign(&client, grace, keep_trying)?),
        };
        // The engines behind a `config:` URL connect at their first lock.
        if let Ok(Some(route)) = client.route(&self.names[0]) {
            route.info.warnings.iter().for_each(|warning| connection.warn_once(warning));
        }
        Ok(held.map_or(Acquired::Busy, |held| Acquired::Held(Undelivered::new(held))))
    }

    fn campaign(
        &self,
        client: &leasehold::Client,
        grace: Option<Duration>,
        keep_trying: bool,
    ) -> Result<Held> {
        let mut election = client.election(self.names[0].as_str())?;
        if let Some(ttl) = self.ttl {
            election = election.ttl(ttl);
        }
        if let Some(grace) = grace {
            election = election.grace(grace);
        }
        if self.is_fenced {
            election = election.fenced();
        }
        if keep_trying {
            election = election.keep_trying();
        }
        let campaign = election.campaign(self.payload.as_deref().unwrap_or_default())?;
        Ok(Held::Campaign(Campaign::new(campaign), self.names[0].clone()))
    }

    /// Creates the Python guard, with what it needs to know of a pool or a job.
    fn wrap(
        &self,
        held: Held,
        connection: Arc<Connection>,
        owner: Owner,
        class: &Bound<'_, PyAny>,
    ) -> PyResult<Py<PyAny>> {
        let scheduled = job::scheduled(&held);
        let guard = Hold::new(held, connection, Some(owner), self.is_fenced).wrap(class)?;
        if scheduled.is_some() {
            guard.setattr(class.py(), "_scheduled", scheduled)?;
        }
        if matches!(self.kind, Kind::Pool { .. }) {
            guard.setattr(class.py(), "_pool", self.names[0].as_str())?;
        }
        Ok(guard)
    }

    fn describe(&self) -> String {
        if matches!(self.kind, Kind::Pool { .. }) {
            return format!("the pool `{}`", self.names[0]);
        }
        let names: Vec<_> = self.names.iter().map(|name| format!("`{name}`")).collect();
        format!("{} {}", if names.len() == 1 { "the lock" } else { "one of the locks" }, names.join(", "))
    }

    /// Refuses a wait without a timeout for what its own owner holds. Renewal would make that deadlock permanent.
    fn refuse_deadlock(&self, connection: &Arc<Connection>, owner: &Owner) -> PyResult<()> {
        let is_own = |name: &&Name| {
            self.kind.waits_for(&connection.process.holds.share(&Key::new(connection, owner, name)))
        };
        let own = match &self.kind {
            _ if self.timeout.is_some() => None,
            Kind::Pool { members } => {
                let locks = Pool::names(self.names[0].as_str(), members);
                locks.is_ok_and(|locks| locks.iter().all(|name| is_own(&name))).then(|| &self.names[0])
            }
            _ => self.names.iter().find(is_own),
        };
        match own {
            None => Ok(()),
            Some(name) => Err(PyRuntimeError::new_err(format!(
                "deadlock: this thread or task already holds the lock `{name}`, which is not reentrant; release it first, or pass a \
                 timeout if another thread or task will release it"
            ))),
        }
    }
}

/// What a request does if the lock is still busy after its timeout.
#[derive(Clone, Copy)]
enum OnBusy {
    Raise,
    ReturnNone,
    /// Logs that, and returns `None`.
    Skip,
}

#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Request {
    client: Py<Client>,
    /// The Python class of the guard or campaign.
    class: Py<PyAny>,
    wanted: Arc<Wanted>,
    on_busy: OnBusy,
    is_used: AtomicBool,
    /// Set between `__enter__` and `__exit__`.
    is_entered: AtomicBool,
    hold: Mutex<Option<Py<Hold>>>,
}

#[pyfunction]
pub(crate) fn check_name(py: Python<'_>, name: &str) -> PyResult<()> {
    Name::new(name).map(drop).map_err(|error| raise(py, &error))
}

#[pyfunction]
pub(crate) fn check_pool(py: Python<'_>, name: &str, members: Vec<String>) -> PyResult<()> {
    Pool::names(name, members).map(drop).map_err(|error| raise(py, &error))
}

#[pymethods]
impl Request {
    #[new]
    fn new(
        client: Py<Client>,
        kind: &Bound<'_, PyTuple>,
        names: Vec<String>,
        terms: Terms,
        timeout: Option<f64>,
        on_busy: &str,
        result_class: Py<PyAny>,
    ) -> PyResult<Self> {
        let names = names.iter().map(|name| Name::new(name)).collect::<Result<Vec<_>>>();
        let names = names.map_err(|error| raise(kind.py(), &error))?;
        if names.is_empty() {
            return Err(PyValueError::new_err("no lock was named; name at least one"));
        }
        let (ttl, at_least, at_most, payload, is_fenced) = terms;
        let wanted = Arc::new(Wanted {
            kind: Kind::parse(kind)?,
            names,
            ttl: duration(ttl)?,
            at_least: duration(at_least)?.unwrap_or_default(),
            at_most: duration(at_most)?,
            payload,
            is_fenced,
            timeout: duration(timeout)?,
        });
        let on_busy = match on_busy {
            "raise" => OnBusy::Raise,
            "skip" => OnBusy::Skip,
            _ => OnBusy::ReturnNone,
        };
        let (is_used, is_entered, hold) = Default::default();
        Ok(Self { client, class: result_class, wanted, on_busy, is_used, is_entered, hold })
    }

    /// Starts to acquire the lock for this asyncio task, or else for the current thread or greenlet.
    #[pyo3(signature = (task=None))]
    fn start<'py>(&self, py: Python<'py>, task: Option<Bound<'py, PyAny>>) -> PyResult<Call> {
        self.is_used.store(true, Relaxed);
        let (connection, owner) = (self.client.get().connection(py)?, Owner::current(py, task)?);
        self.wanted.refuse_deadlock(&connection, &owner)?;
        let (process, wanted) = (connection.process, Arc::clone(&self.wanted));
        let task = async move { Ok((wanted.acquire(&connection).await?, connection)) };
        let (wanted, class, on_busy) = (Arc::clone(&self.wanted), self.class.clone_ref(py), self.on_busy);
        Call::start_with(py, process, task, move |py, (acquired, connection)| match (acquired, on_busy) {
            (Acquired::Held(held), _) => wanted.wrap(held.deliver(), connection, owner, class.bind(py)),
            (Acquired::Busy, OnBusy::Raise) => {
                let seconds = wanted.timeout.unwrap_or_default().as_secs_f64();
                Err(busy(py, &format!("{} is still busy after {seconds} s", wanted.describe())))
            }
            (Acquired::Busy, OnBusy::Skip) => {
                events::log(INFO, format!("skipped a call, because {} is busy", wanted.describe()));
                Ok(py.None())
            }
            (Acquired::Busy, OnBusy::ReturnNone) | (Acquired::Settled, _) => Ok(py.None()),
        })
    }

    fn __enter__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        if self.is_entered.swap(true, Relaxed) {
            return Err(PyRuntimeError::new_err(
                "this context manager is in use; call lock() again for each `with`",
            ));
        }
        let enter = || {
            let guard = Call::wait(&Bound::new(py, self.start(py, None)?)?)?;
            if !guard.is_none(py) {
                *lock(&self.hold) = Some(guard.bind(py).getattr("_hold")?.cast_into::<Hold>()?.unbind());
            }
            Ok(guard)
        };
        enter().inspect_err(|_: &PyErr| self.is_entered.store(false, Relaxed))
    }

    #[pyo3(signature = (_class, exception, _traceback, /))]
    fn __exit__(
        &self,
        py: Python<'_>,
        _class: &Bound<'_, PyAny>,
        exception: Option<&Bound<'_, PyAny>>,
        _traceback: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let hold = lock(&self.hold).take();
        self.is_entered.store(false, Relaxed);
        match hold.and_then(|hold| hold.get().exit(exception)) {
            Some(release) => Call::wait(&Bound::new(py, release)?).map(drop),
            None => Ok(()),
        }
    }

    /// Suppresses the warning about an unused request, because its misuse is reported otherwise.
    fn dismiss(&self) {
        self.is_used.store(true, Relaxed);
    }

    fn __aenter__(&self) -> PyResult<()> {
        self.dismiss();
        Err(PyTypeError::new_err("this lock blocks its thread; for `async with`, take it from `locks.aio`"))
    }

    /// Python looks this up before it calls `__aenter__`.
    fn __aexit__(&self) {}
}

impl Drop for Request {
    fn drop(&mut self) {
        // A signal handler can raise an exception just before `with` or `start` would have used it.
        if !self.is_used.load(Relaxed) && Python::try_attach(PyErr::occurred) == Some(false) {
            warn_from_destructor(format!(
                "{} was never taken, because lock(), read(), write() and campaign() only return a context manager; use `with`",
                self.wanted.describe()
            ));
        }
    }
}
