//! Acquires the lock that a plan asks for, runs the command under it, and releases it.

use std::ops::ControlFlow::{self, Break, Continue};

use leasehold::{ErrorKind, Guard, IfFree, Lease, Moment, Permit, Result};

use super::plan::Mode;
use super::refused::{self, Busy};
use super::session::Session;
use super::{loss, nested, pool, waiting};
use crate::exit::{End, Failure};
use crate::outage;
use crate::output::note;

const BEFORE_EXIT: &str = "before the command exited";

/// A held lock of any kind.
#[derive(Debug)]
pub(super) enum Hold {
    Guard(Guard),
    Permit(Permit),
}

impl Hold {
    /// The lease, which has the lock's deadline and token.
    pub(super) fn lease(&self) -> &Lease {
        match self {
            Self::Guard(guard) => guard,
            Self::Permit(permit) => permit,
        }
    }

    async fn release(self) -> Result<()> {
        match self {
            Self::Guard(guard) => guard.release().await,
            Self::Permit(permit) => permit.release().await,
        }
    }
}

/// Acquires the lock, and reports progress meanwhile. If it is busy, `on_busy` decides how the process ends.
pub(super) async fn acquire(
    session: &Session,
    on_busy: impl AsyncFnOnce(Busy) -> Result<End, Failure>,
) -> Result<ControlFlow<End, Hold>, Failure> {
    request(session, ask(session), on_busy).await
}

/// Like [`acquire`], for any request that yields `None` if the lock stays busy.
pub(super) async fn request<T>(
    session: &Session,
    request: impl Future<Output = Result<Option<T>>>,
    on_busy: impl AsyncFnOnce(Busy) -> Result<End, Failure>,
) -> Result<ControlFlow<End, T>, Failure> {
    let Session { client, plan, .. } = session;
    if let Some(end) = nested::refuse(session).await {
        return Ok(Break(end));
    }
    let answer = tokio::select! {
        biased;
        answer = request => answer,
        failure = nested::deadlock(session) => return Err(failure),
        failure = outage::longer_than(plan.reach, client, &plan.locks()[0]), if plan.reach < plan.wait => return Err(failure),
        never = waiting::tell(session) => match never {},
    };
    let busy = match answer {
        Ok(Some(hold)) => return Ok(Continue(hold)),
        Ok(None) => Busy::Held,
        Err(error) if error.kind() == ErrorKind::QueueFull => Busy::QueueFull(error),
        Err(error) => return Err(refused::failed(session, error).await),
    };
    on_busy(busy).await.map(Break)
}

/// Runs the command, and checks that the lock has lasted until its end. `began` is when the lock was acquired.
pub(super) async fn execute(session: &Session, lease: &Lease, began: Moment) -> Result<End, Failure> {
    crate::metrics::set_may_be_skipped(false);
    let end = session.supervise(lease, began, std::future::pending()).await?;
    if !session.ran.get() {
        return Ok(end);
    }
    if loss::is_removed(session, lease).await {
        lease.report_lost();
        return Err(loss::lost(lease, BEFORE_EXIT, Some(loss::REMOVED)));
    }
    if lease.is_valid() { Ok(end) } else { Err(loss::lost(lease, BEFORE_EXIT, None)) }
}

/// Releases the lock after the run. Returns `end`, the run's result, unless the release shows that the lock was lost.
pub(super) async fn release(
    session: &Session,
    hold: Hold,
    end: Result<End, Failure>,
) -> Result<End, Failure> {
    let lease = hold.lease().clone();
    if !session.ran.get() {
        // Drop the minimum hold. It is meant for work that was done, and another machine may have the program that this one
        // lacks.
        lease.disown();
    }
    // If the command did not start, the run failed or the lease has ended, the release's result no longer matters. Dropping the
    // hold sends the release, and the client's shutdown waits for it.
    if !session.ran.get() || end.is_err() || !lease.is_valid() {
        return end;
    }
    match hold.release().await {
        Err(e) if e.kind() == ErrorKind::Lost => Err(loss::lost(&lease, BEFORE_EXIT, Some(loss::REMOVED))),
        Err(e) => {
            note(format_args!(
                "the engine did not confirm the release, so the lock may stay taken until its TTL expires: {e}"
            ));
            end
        }
        Ok(()) => end,
    }
}

/// Sets the options that every kind of lock has.
macro_rules! on_terms {
    ($lock:expr, $plan:expr) => {{
        let mut lock = $lock.ttl($plan.timing.ttl).take_over_dead();
        if $plan.fenced {
            lock = lock.fenced();
        }
        if let Some(least) = $plan.at_least {
            lock = lock.at_least(least);
        }
        if let Some(most) = $plan.times.at_most {
            lock = lock.at_most(most);
        }
        if let Some(payload) = &$plan.payload {
            lock = lock.payload(payload);
        }
        lock
    }};
}
pub(super) use on_terms;

/// Requests the lock, and returns `None` if it stays busy. If there is a timeout, however long, requests to an engine that does
/// not answer are retried until the timeout ends.
async fn ask(session: &Session) -> Result<Option<Hold>> {
    let Session { client, info, plan, .. } = session;
    let (name, wait) = (plan.name.as_str(), session.wait);
    if let Some(under) = session.under.get() {
        return Ok(under.work(wait).await.if_free()?.map(Hold::Guard));
    }
    if !plan.members.is_empty() {
        let members = plan.members.iter().filter_map(|lock| pool::member(&plan.name, lock));
        let held = on_terms!(client.pool(name, members)?, plan).lock_within(wait).await.if_free()?;
        return Ok(held.map(|member| Hold::Guard(member.into_guard())));
    }
    let guard = match plan.mode {
        Mode::Permits(permits) => {
            let semaphore = on_terms!(client.semaphore(name, permits.of)?, plan);
            return Ok(semaphore
                .acquire_many_within(permits.wanted, wait)
                .await
                .if_free()?
                .map(Hold::Permit));
        }
        Mode::Shared => on_terms!(client.rwlock(name)?, plan).read_within(wait).await.if_free()?,
        // Take the write side of a reader/writer lock, so that runs with `--shared` can be its readers.
        Mode::Exclusive if info.shared => {
            on_terms!(client.rwlock(name)?, plan).write_within(wait).await.if_free()?
        }
        Mode::Exclusive => on_terms!(client.mutex(name)?, plan).lock_within(wait).await.if_free()?,
    };
    Ok(guard.map(Hold::Guard))
}
