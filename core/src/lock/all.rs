//! Several mutexes at once, without deadlock.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::coop::unconstrained;

use super::lease::loss_first;
use super::sequence::{acquire_in_order, any_lost};
use super::within::{busy, within};
use super::{Guard, Lease, Mode, WorkGuard, granted, run_under, terms, timeout};
use crate::client::{Client, Request, Terms, Timeout};
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;

/// Mutexes that are held together or not at all. Every client acquires them in the order of their names,
/// so callers cannot deadlock by listing them in different orders.
///
/// After the first lock, a call that may wait tries up to 64 locks at once. If one is busy, the call releases the later ones
/// and waits for that one. So a call that does not get all the locks may still hold any of them for a moment.
///
/// Taking a further lock while you hold these does not follow that order, and can deadlock. A maximum hold (`at_most`) caps
/// the TTL, and begins when all locks are held. A minimum hold (`at_least`) begins for each lock when that lock is acquired.
#[derive(Clone, Debug)]
pub struct All {
    client: Client,
    /// The names of the mutexes, in the order in which the caller listed them.
    names: Vec<Name>,
    terms: Terms,
}

impl Client {
    /// Returns a handle that locks all of these mutexes together.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad name (see [`Name::new`]), an empty list or a duplicate name.
    pub fn all<N: AsRef<str>>(&self, names: impl IntoIterator<Item = N>) -> Result<All> {
        let names = names.into_iter().map(|name| Name::new(name.as_ref())).collect::<Result<Vec<_>>>()?;
        let refuse = |why: String| Err(Error::new(ErrorKind::InvalidInput, "lock", why));
        if names.is_empty() {
            return refuse("no lock was named; name at least one".into());
        }
        let mut seen = BTreeSet::new();
        if let Some(twice) = names.iter().find(|name| !seen.insert(*name)) {
            return refuse(format!(
                "the lock `{twice}` is named twice, and would wait for itself; name it once"
            ));
        }
        Ok(All { client: self.clone(), names, terms: Terms::default() })
    }
}

impl All {
    terms!();
    within!(lock_within: run_within, run_detached(leases: Vec<Lease>));

    fn name(&self) -> String {
        let shown: Vec<_> = self.names.iter().take(5).map(Name::as_str).collect();
        match self.names.len() - shown.len() {
            0 => shown.join(" or "),
            more => format!("{} or {more} more", shown.join(", ")),
        }
    }

    /// Waits until all mutexes are held. If one is lost while another is awaited, starts again.
    ///
    /// # Errors
    /// As [`Mutex::lock`](super::Mutex::lock). The mutexes acquired so far are released.
    ///
    /// # Cancel safety
    /// Dropping the future releases the mutexes acquired so far. A future that is kept but not polled keeps them.
    pub async fn lock(&self) -> Result<Guards> {
        self.acquire(Timeout::Never).await.map(granted)
    }

    /// Acquires all mutexes without waiting in a queue. Fails as `Busy` if any of them has a holder or a waiter.
    ///
    /// # Errors
    /// As [`lock`](Self::lock).
    ///
    /// # Cancel safety
    /// As [`lock`](Self::lock).
    pub async fn try_lock(&self) -> Result<Guards> {
        self.lock_within(Duration::ZERO).await
    }

    /// Waits for at most `span` in total. Fails as `Busy` if the time ends and a lock was seen taken.
    ///
    /// # Errors
    /// As [`Mutex::lock_within`](super::Mutex::lock_within), and [`Unavailable`](ErrorKind::Unavailable) if `span` is too short
    /// for this many free locks.
    ///
    /// # Cancel safety
    /// As [`lock`](Self::lock).
    pub async fn lock_within(&self, span: Duration) -> Result<Guards> {
        self.acquire(timeout(span)).await?.ok_or_else(|| busy(self.name(), span))
    }

    /// Acquires all mutexes, runs `work` and releases them. The work receives the leases in the caller's order, and is
    /// cancelled (dropped) as soon as one is lost.
    ///
    /// # Errors
    /// As [`Mutex::run`](super::Mutex::run).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work and releases the locks in the background.
    pub async fn run<T, Fut>(&self, work: impl FnOnce(Vec<Lease>) -> Fut) -> Result<T>
    where
        Fut: Future<Output = T>,
    {
        run_under(self.lock().await?, work).await
    }

    async fn acquire(&self, timeout: Timeout) -> Result<Option<Guards>> {
        let mut order: Vec<usize> = (0..self.names.len()).collect();
        order.sort_unstable_by_key(|&at| &self.names[at]);
        let requests: Vec<_> = (order.iter())
            .map(|&at| Request { name: &self.names[at], capacity: 1, weight: 1, terms: &self.terms })
            .collect();
        let Some(held) = acquire_in_order(&self.client, &requests, timeout).await? else { return Ok(None) };
        let mut held: Vec<_> = order.into_iter().zip(held).collect();
        held.sort_unstable_by_key(|&(at, _)| at);
        Ok(Some(Guards(held.into_iter().map(|(_, held)| Guard::sole(Mode::Exclusive, held)).collect())))
    }
}

/// The guards of several mutexes, in the caller's order. Dropping them releases the locks in the background.
#[must_use = "the locks are released as soon as their guards are dropped"]
pub struct Guards(Vec<Guard>);

impl Guards {
    /// Whether every lease is valid now.
    pub fn is_valid(&self) -> bool {
        self.iter().all(|guard| guard.is_valid())
    }

    /// The shortest remaining time among the leases; zero once one of them has ended.
    pub fn remaining(&self) -> Duration {
        self.iter().map(|guard| guard.remaining()).min().unwrap_or_default()
    }

    /// [Extends](Lease::extend) the maximum hold of every lease.
    ///
    /// # Errors
    /// [`Lost`](ErrorKind::Lost) if one of them is no longer valid.
    pub fn extend(&self, span: Duration) -> Result<()> {
        self.check()?;
        self.iter().try_for_each(|guard| guard.extend(span))
    }

    /// Resolves when any of the holds ends: it is lost, past its deadline, or released.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) {
        any_lost(&self.0).await;
    }

    /// Releases all locks concurrently, and waits for the engine to confirm it.
    ///
    /// # Errors
    /// The first loss among the guards, or else the first error of [`Guard::release`]. The other locks are still released.
    ///
    /// # Cancel safety
    /// If the future is dropped, the releases continue in the background.
    pub async fn release(self) -> Result<()> {
        // Bypass tokio's cooperative budget. With it, each poll would visit every release but complete only 128, which takes
        // quadratic time.
        loss_first(unconstrained(join_all(self.0.into_iter().map(Guard::release))).await)
    }
}

impl Guards {
    /// See [`Lease::begin_work`].
    #[doc(hidden)]
    pub fn begin_work(&self) -> Result<()> {
        self.iter().try_for_each(|guard| guard.begin_work())
    }
}

impl WorkGuard for Guards {
    type Leases = Vec<Lease>;

    fn begin(&self) -> Result<Vec<Lease>> {
        self.begin_work().map(|()| self.iter().map(|guard| Lease::clone(guard)).collect())
    }

    async fn wait_for_loss(&self) -> Error {
        any_lost(&self.0).await.lost_error()
    }

    fn check(&self) -> Result<()> {
        self.iter().try_for_each(|guard| Lease::check(guard))
    }

    async fn release_guard(self) -> Result<()> {
        self.release().await
    }
}

impl Deref for Guards {
    type Target = [Guard];

    fn deref(&self) -> &[Guard] {
        &self.0
    }
}

impl IntoIterator for Guards {
    type Item = Guard;
    type IntoIter = std::vec::IntoIter<Guard>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl fmt::Debug for Guards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
