//! What a Python guard, term or campaign owns, and the process's registry of it.

use std::collections::{HashMap, HashSet};
use std::ffi::c_ulong;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use futures_util::future::{join_all, select_all};
use leasehold::job::{End, Started};
use leasehold::{Error, ErrorKind, Guard, Lease, Mode, Name, Permit, Result, Term, Token};
use leasehold_fence::Sequencer;
use pyo3::prelude::*;

use crate::call::Call;
use crate::connection::Connection;
use crate::election::{self, Campaign};
use crate::errors::{busy, duration, raise, warn_from_destructor};
use crate::events::{self, WARNING};
use crate::owner::{Acquirer, Owner, OwnerId};
use crate::process::Process;
use crate::runtime::within;
use crate::{job, lock};

pub(crate) enum Held {
    /// One or several locks, and the run of a job under the first.
    Guards(Vec<Guard>, Option<Started>),
    /// A permit, and its weight.
    Permit(Permit, u32),
    Campaign(Campaign, Name),
    Term(Term),
}

impl Held {
    /// The leases, each with its mode; a permit has none.
    fn leases(&self) -> Vec<(&Lease, Option<Mode>)> {
        match self {
            Self::Guards(guards, _) => guards.iter().map(|guard| (&**guard, Some(guard.mode()))).collect(),
            Self::Permit(permit, _) => vec![(permit, None)],
            Self::Campaign(..) => Vec::new(),
            Self::Term(term) => vec![(term, Some(Mode::Exclusive))],
        }
    }

    async fn release(self, end: End) -> Result<()> {
        match self {
            Self::Guards(guards, run) => {
                if let Some(started) = run {
                    job::finish(started, &guards[0], end).await;
                }
                let results = join_all(guards.into_iter().map(Guard::release)).await;
                // A loss comes first, because the work may have overlapped with another holder's.
                let errors = results.into_iter().filter_map(Result::err);
                errors.min_by_key(|error| error.kind() != ErrorKind::Lost).map_or(Ok(()), Err)
            }
            Self::Permit(permit, _) => permit.release().await,
            // The end of a term is no error, and a failed campaign has reported its error to `elected`.
            Self::Campaign(campaign, _) => campaign.resign().await.or(Ok(())),
            Self::Term(_) => Ok(()),
        }
    }
}

/// A lock that its caller has not received yet. If it is dropped, it is released without its minimum hold.
pub(crate) struct Undelivered(Option<Held>);

impl Undelivered {
    pub(crate) fn new(held: Held) -> Self {
        Self(Some(held))
    }

    pub(crate) fn set_run(&mut self, started: Started) {
        if let Some(Held::Guards(_, run)) = &mut self.0 {
            *run = Some(started);
        }
    }

    pub(crate) fn deliver(mut self) -> Held {
        self.0.take().expect("only this method and `drop` take it")
    }
}

impl Drop for Undelivered {
    fn drop(&mut self) {
        self.0.iter().flat_map(Held::leases).for_each(|(lease, _)| lease.disown());
    }
}

#[pyclass(frozen, module = "leasehold_locks._native")]
pub(crate) struct Hold(Arc<State>);

struct State {
    process: &'static Process,
    /// The name, token and mode of each lease. They outlive the release, which lets go of the connection.
    grants: Vec<(Name, Token, Option<Mode>)>,
    /// `None` once it is released.
    owned: Mutex<Option<(Held, Arc<Connection>)>>,
    /// Its keys in [`Holds`].
    keys: Vec<Key>,
    /// Keeps the keys unique.
    _owner: Option<Owner>,
    thread: Acquirer,
    must_read_token: AtomicBool,
}

impl Hold {
    /// A term has no `owner`, because its campaign releases it.
    pub(crate) fn new(
        held: Held,
        connection: Arc<Connection>,
        owner: Option<Owner>,
        is_fenced: bool,
    ) -> Self {
        let grants: Vec<_> = held
            .leases()
            .into_iter()
            .map(|(lease, mode)| (lease.name().clone(), lease.token(), mode))
            .collect();
        let campaign = if let Held::Campaign(_, name) = &held { Some(name) } else { None };
        let names = grants.iter().map(|(name, ..)| name).chain(campaign);
        let keys = names.filter_map(|name| Some(Key::new(&connection, owner.as_ref()?, name))).collect();
        let state = Arc::new(State {
            process: connection.process,
            must_read_token: AtomicBool::new(is_fenced && !grants.is_empty()),
            grants,
            owned: Mutex::new(Some((held, connection))),
            keys,
            _owner: owner,
            thread: Acquirer::current(),
        });
        state.process.holds.insert(&state);
        Self(state)
    }

    /// Creates an instance of a Python class around this hold, without running Python code.
    pub(crate) fn wrap(self, class: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
        let wrapper = class.call0()?;
        wrapper.setattr("_hold", self)?;
        Ok(wrapper.unbind())
    }

    /// Reads what is held; `None` after the release, and in a forked child.
    fn with<T>(&self, read: impl FnOnce(&Held, &Arc<Connection>) -> T) -> Option<T> {
        let owned = lock(&self.0.owned);
        owned
            .as_ref()
            .filter(|_| self.0.process.is_current())
            .map(|(held, connection)| read(held, connection))
    }

    fn with_campaign<T>(
        &self,
        py: Python<'_>,
        read: impl FnOnce(&Campaign, &Arc<Connection>) -> T,
    ) -> PyResult<T> {
        let result = self.with(|held, connection| match held {
            Held::Campaign(campaign, _) => Some(read(campaign, connection)),
            _ => None,
        });
        result.flatten().ok_or_else(|| raise(py, &election::ended()))
    }

    /// Clones of the lease at `index`, or of all leases.
    fn leases(&self, index: Option<usize>) -> Option<Vec<Lease>> {
        self.with(|held, _| {
            let leases = held.leases().into_iter().enumerate();
            leases
                .filter(|(at, _)| index.is_none_or(|index| index == *at))
                .map(|(_, (lease, _))| lease.clone())
                .collect()
        })
    }

    fn grant(&self, index: usize) -> PyResult<&(Name, Token, Option<Mode>)> {
        self.0.grants.get(index).ok_or_else(|| pyo3::exceptions::PyIndexError::new_err(index))
    }
}

#[pymethods]
impl Hold {
    fn __len__(&self) -> usize {
        self.0.grants.len()
    }

    fn name(&self, index: usize) -> PyResult<&str> {
        Ok(self.grant(index)?.0.as_str())
    }

    fn token(&self, index: usize) -> PyResult<u64> {
        self.0.must_read_token.store(false, Relaxed);
        Ok(self.grant(index)?.1.get())
    }

    fn mode(&self, index: usize) -> PyResult<&'static str> {
        Ok(match self.grant(index)?.2 {
            Some(Mode::Exclusive) => "exclusive",
            Some(Mode::Shared) => "shared",
            None => "permit",
        })
    }

    /// `None` for a permit.
    fn sequencer(&self, index: usize) -> PyResult<Option<String>> {
        self.0.must_read_token.store(false, Relaxed);
        let (name, token, mode) = self.grant(index)?;
        Ok(mode.map(|mode| Sequencer::new(name.clone(), *token, mode).to_string()))
    }

    /// The seconds for which the lease at `index` is valid, or all leases are.
    fn remaining(&self, index: Option<usize>) -> f64 {
        self.leases(index).iter().flatten().map(Lease::remaining).min().unwrap_or_default().as_secs_f64()
    }

    fn check(&self, py: Python<'_>, index: Option<usize>) -> PyResult<()> {
        let Some(leases) = self.leases(index) else {
            let message = if self.0.process.is_current() {
                "the lock has been released"
            } else {
                "the lock belongs to the parent of this forked process"
            };
            let name = &self.grant(index.unwrap_or(0))?.0;
            return Err(raise(py, &Error::new(ErrorKind::Lost, "check", message).with("lock", name)));
        };
        leases.iter().try_for_each(Lease::check).map_err(|error| raise(py, &error))
    }

    /// Whether `release` or `exit` has been called, or this is a forked child.
    #[getter]
    fn released(&self) -> bool {
        self.with(|_, _| ()).is_none()
    }

    /// Starts the release. Returns `None` if there is nothing to release.
    fn release(&self) -> Option<Call> {
        self.0.release(End::Succeeded, |result| result)
    }

    /// Starts the release at the end of a `with` block. Only a loss is an error, and only if the block has raised none.
    pub(crate) fn exit(&self, exception: Option<&Bound<'_, PyAny>>) -> Option<Call> {
        let has_failed = exception.is_some();
        self.0.release(job::end_of(exception), move |result| match result {
            Err(error) if error.kind() != ErrorKind::Lost => {
                events::log(WARNING, format!("a release is not confirmed, and is being retried: {error}"));
                Ok(())
            }
            _ if has_failed => Ok(()),
            result => result,
        })
    }

    /// Waits until a lease or the term has ended. The result is false after `timeout`, and the call is `None` after the release.
    fn ended(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Option<Call>> {
        let timeout = duration(timeout)?;
        let Some(leases) = self.leases(None).filter(|leases| !leases.is_empty()) else { return Ok(None) };
        let term = self
            .with(|held, _| if let Held::Term(term) = held { Some(term.clone()) } else { None })
            .flatten();
        let ended = async move {
            match term {
                Some(term) => term.ended().await,
                None => drop(select_all(leases.iter().map(|lease| Box::pin(lease.lost()))).await),
            }
        };
        Call::start(py, self.0.process, async move { Ok(within(timeout, ended).await.is_some()) }).map(Some)
    }

    /// Whether this is a term that has not ended.
    #[getter]
    fn is_current(&self) -> bool {
        self.with(|held, _| matches!(held, Held::Term(term) if term.is_current())).unwrap_or(false)
    }

    /// Waits until this campaign leads. The result is an instance of `term_class`.
    fn elected(&self, py: Python<'_>, term_class: Py<PyAny>, timeout: Option<f64>) -> PyResult<Call> {
        let timeout = duration(timeout)?;
        let (elected, connection) = self
            .with_campaign(py, |campaign, connection| (campaign.elected(timeout), Arc::clone(connection)))?;
        Call::start_with(py, self.0.process, elected, move |py, term| {
            let term =
                term.ok_or_else(|| busy(py, "this process was not elected in time; it remains a candidate"))?;
            Self::new(Held::Term(term), connection, None, false).wrap(term_class.bind(py))
        })
    }

    /// This campaign's current term, as an instance of `term_class`.
    fn term(&self, term_class: &Bound<'_, PyAny>) -> PyResult<Option<Py<PyAny>>> {
        let term = self.with(|held, connection| match held {
            Held::Campaign(campaign, _) => Some((campaign.term()?, Arc::clone(connection))),
            _ => None,
        });
        let hold =
            term.flatten().map(|(term, connection)| Self::new(Held::Term(term), connection, None, false));
        hold.map(|hold| hold.wrap(term_class)).transpose()
    }

    fn resign(&self, py: Python<'_>) -> PyResult<Call> {
        Ok(Call::cleanup(self.0.process, self.with_campaign(py, |campaign, _| campaign.resign())?))
    }

    fn stand(&self, py: Python<'_>) -> PyResult<()> {
        self.with_campaign(py, |campaign, _| campaign.stand())
    }
}

impl State {
    /// Starts the release, whose result goes through `report`.
    fn release(
        &self,
        end: End,
        report: impl FnOnce(Result<()>) -> Result<()> + Send + 'static,
    ) -> Option<Call> {
        let (held, connection) = lock(&self.owned).take_if(|_| self.process.is_current())?;
        self.process.holds.remove(self);
        if self.must_read_token.load(Relaxed) {
            let name = &self.grants[0].0;
            connection
                .warn_once(&format!("the lock `{name}` is declared as fenced, but its token was not read"));
        }
        Some(Call::cleanup(self.process, async move {
            let _connection = connection;
            report(held.release(end).await)
        }))
    }
}

impl Drop for State {
    fn drop(&mut self) {
        let Some(owned) = lock(&self.owned).take() else { return };
        if self.process.is_current() {
            self.process.holds.remove(self);
        }
        // The interpreter's shutdown drops a daemon thread's guard, although that thread may still be in a C function.
        if !self.process.is_current() || self.process.is_exiting() {
            return std::mem::forget(owned);
        }
        let is_held = !self.keys.is_empty() && owned.0.leases().iter().any(|(lease, _)| lease.is_valid());
        drop(owned);
        if is_held {
            warn_from_destructor(format!(
                "the lock `{}` was released because its guard was discarded; keep the guard and call release(), or use `with`",
                self.grants[0].0
            ));
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    connection: usize,
    owner: OwnerId,
    name: Name,
}

impl Key {
    pub(crate) fn new(connection: &Arc<Connection>, owner: &Owner, name: &Name) -> Self {
        Self { connection: Arc::as_ptr(connection).addr(), owner: owner.id(), name: name.clone() }
    }
}

/// The unreleased holds of a process. They are created, used and dropped only with the GIL.
#[derive(Default)]
pub(crate) struct Holds(Mutex<HashMap<Key, Vec<Weak<State>>>>);

/// What one owner has of one lock.
#[derive(Default)]
pub(crate) struct Share {
    pub(crate) is_exclusive: bool,
    pub(crate) is_shared: bool,
    pub(crate) permits: u64,
}

impl Holds {
    fn insert(&self, state: &Arc<State>) {
        let mut holds = lock(&self.0);
        state.keys.iter().for_each(|key| holds.entry(key.clone()).or_default().push(Arc::downgrade(state)));
    }

    fn remove(&self, state: &State) {
        let mut holds = lock(&self.0);
        for key in &state.keys {
            let Some(states) = holds.get_mut(key) else { continue };
            states.retain(|other| !std::ptr::eq(other.as_ptr(), state));
            if states.is_empty() {
                holds.remove(key);
            }
        }
    }

    /// Sums the valid holds under this key.
    pub(crate) fn share(&self, key: &Key) -> Share {
        let states: Vec<_> = lock(&self.0).get(key).into_iter().flatten().filter_map(Weak::upgrade).collect();
        let mut share = Share::default();
        for state in states {
            let Some((held, _)) = &*lock(&state.owned) else { continue };
            match (
                held,
                held.leases().into_iter().find(|(lease, _)| *lease.name() == key.name && lease.is_valid()),
            ) {
                (_, None) => {}
                (Held::Permit(_, weight), _) => share.permits += u64::from(*weight),
                (_, Some((_, Some(Mode::Shared)))) => share.is_shared = true,
                _ => share.is_exclusive = true,
            }
        }
        share
    }

    /// Starts the release of all holds but those that these threads have acquired.
    pub(crate) fn release_except(&self, threads: &HashSet<c_ulong>) {
        let states: Vec<_> = lock(&self.0).values().flatten().filter_map(Weak::upgrade).collect();
        for state in states.iter().filter(|state| !state.thread.is_among(threads)) {
            // A job whose function has not returned has not succeeded.
            state.release(End::Failed, |result| result);
        }
    }
}
