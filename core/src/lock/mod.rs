//! The lock types and their guards: mutex, reader/writer lock, semaphore, several mutexes at once, hierarchy, pool, election
//! and job. All of them are built on the same FIFO queue of claims, in which each claim has a weight and the holders' weights
//! must fit the lock's capacity.

mod all;
mod cache;
mod election;
mod guard;
mod hierarchy;
pub mod job;
mod lease;
mod mutex;
mod pool;
pub(crate) mod pool_order;
mod pool_ranges;
mod reservation;
mod rwlock;
mod semaphore;
mod sequence;
mod within;

use std::time::Duration;

use crate::client::{Client, Request, Timeout};
use crate::error::{Error, ErrorKind, Result};
use crate::testing::Target;

pub use all::{All, Guards};
pub(crate) use election::standby_among;
pub use election::{Campaign, Election, Leader, Role, Roles, STANDBY_COMPANION, Term, find_holder};
pub use guard::{AsHold, Guard, Mode, Permit};
pub use hierarchy::{DEPTH_MAX, Hierarchy, Node};
pub use lease::Lease;
pub use mutex::Mutex;
pub(crate) use pool::pool_of;
pub use pool::{Pool, PoolGuard};
pub(crate) use reservation::IdMark;
pub use reservation::{
    FoundReservation, OWNER_ID_BYTES_MAX, Reservation, ReservationState, ReservationView, Reserved,
    UndeliveredReservation, find_worker, finish_ended, hide_owner_id, work_companion,
};
pub use rwlock::RwLock;
pub use semaphore::Semaphore;
pub use within::IfFree;

/// The option setters of every kind of lock.
macro_rules! terms {
    () => {
        /// Sets how long the hold lasts after each renewal, which is also about how long a crashed holder blocks
        /// others. The default is the TTL of the route, or else of the client.
        #[must_use]
        pub fn ttl(mut self, ttl: std::time::Duration) -> Self {
            self.terms.ttl = Some(ttl);
            self
        }

        /// Keeps the lock taken for at least this long, even if it is released or the process dies earlier. To run
        /// work once for each occurrence of a schedule, use a [`Job`](crate::Job) instead.
        #[must_use]
        pub fn at_least(mut self, span: std::time::Duration) -> Self {
            self.terms.at_least = span;
            self
        }

        /// Ends the hold this long after it began, unless the holder [extends](crate::Lease::extend) it. The lock then counts as
        /// lost. A longer [`at_least`](Self::at_least) still keeps it taken.
        #[must_use]
        pub fn at_most(mut self, span: std::time::Duration) -> Self {
            self.terms.at_most = Some(span);
            self
        }

        /// Sets text that [`inspect`](crate::Client::inspect) shows beside the owner, such as a leader's address. The
        /// limit is 1,024 bytes.
        #[must_use]
        pub fn payload(mut self, payload: &str) -> Self {
            self.terms.payload = Some(payload.into());
            self
        }

        /// Lets a call exceed its timeout by up to 60 s, with a [warning](crate::warnings), if it is blocked only by
        /// claims that [look dead](crate::engine::ClaimView::looks_dead). The call observes them for their TTL and then
        /// takes the lock, unless one is renewed. A short-lived process needs this on DynamoDB, Kubernetes and S3. Jobs
        /// have it by default. The engine option `strict_timeout` turns the extra wait off.
        #[must_use]
        pub fn take_over_dead(mut self) -> Self {
            self.terms.takes_over = true;
            self
        }

        /// Declares that the storage checks this lock's token. A route with mandatory fencing refuses locks without this.
        /// A guard that is released although its token was never read is reported as
        /// [`TokenUnread`](crate::observe::What::TokenUnread).
        #[must_use]
        pub fn fenced(mut self) -> Self {
            self.terms.fenced = true;
            self
        }
    };
}
pub(crate) use terms;

/// Acquires the lock and wraps its lease in a guard.
async fn acquire<G>(
    client: &Client,
    request: Request<'_>,
    timeout: Timeout,
    wrap: impl FnOnce(Lease) -> G,
) -> Result<Option<G>> {
    let (client, test) = (client.lane(request.name)?, Target::one(client, request));
    if let Some(test) = &test
        && !test.admit(timeout.is_bounded()).await?
    {
        return Ok(None);
    }
    let started = client.acquire(request, timeout, None).await?;
    test.inspect(Target::apply_losses);
    Ok(started.map(|started| wrap(Lease::new(client, started, request.terms.fenced))))
}

/// Unwraps the result of a wait with [`Timeout::Never`], which is always a grant.
fn granted<G>(guard: Option<G>) -> G {
    guard.expect("a wait without a timeout cannot time out")
}

/// A guard that work can run under.
trait WorkGuard: Sized {
    /// The leases that the work receives.
    type Leases;

    /// Returns the leases, after [`Lease::begin_work`].
    fn begin(&self) -> Result<Self::Leases>;

    /// Resolves with the error to report when the hold ends.
    fn wait_for_loss(&self) -> impl Future<Output = Error> + Send;

    /// Fails with the same error immediately if the hold is no longer valid.
    fn check(&self) -> Result<()>;

    /// Releases the lock and waits for the engine to confirm it.
    fn release_guard(self) -> impl Future<Output = Result<()>> + Send;
}

/// Runs work under a guard. Cancels the work if the hold is lost, and releases the lock when the work is done.
async fn run_under<G: WorkGuard, T, Fut>(guard: G, work: impl FnOnce(G::Leases) -> Fut) -> Result<T>
where
    Fut: Future<Output = T>,
{
    let out = tokio::select! {
        biased;
        error = guard.wait_for_loss() => return Err(error),
        out = work(guard.begin()?) => out,
    };
    release_after_work(guard).await.map(|()| out)
}

/// Releases the lock, and fails only if it was lost.
async fn release_after_work(guard: impl WorkGuard) -> Result<()> {
    guard.check()?;
    match guard.release_guard().await {
        Err(error) if error.kind() == ErrorKind::Lost => Err(error),
        // Other errors are ignored, because the driver retries a release that fails.
        _ => Ok(()),
    }
}

/// Converts a caller's timeout. A zero duration means a try, which does not queue but still waits for the engine's reply.
fn timeout(span: Duration) -> Timeout {
    if span.is_zero() { Timeout::Zero } else { Timeout::After(span) }
}

/// What is left of a timeout after `elapsed`.
fn remaining(total: Timeout, elapsed: Duration) -> Timeout {
    match total {
        Timeout::After(span) => timeout(span.saturating_sub(elapsed)),
        other => other,
    }
}
