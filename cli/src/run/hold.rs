//! Getting the lock that a plan asks for.

use leasehold::{Guard, Lease, Permit, Result};

use super::plan::Mode;
use super::session::Session;
use super::{refused, waiting};
use crate::exit::Failure;

/// A held lock of any kind.
#[derive(Debug)]
pub(super) enum Hold {
    Guard(Guard),
    Permit(Permit),
}

impl Hold {
    /// Until when it holds, and with which token.
    pub(super) fn lease(&self) -> &Lease {
        match self {
            Self::Guard(guard) => guard,
            Self::Permit(permit) => permit,
        }
    }

    /// Lets go of it.
    pub(super) async fn release(self) -> Result<()> {
        match self {
            Self::Guard(guard) => guard.release().await,
            Self::Permit(permit) => permit.release().await,
        }
    }
}

/// Acquires the lock, and reports progress meanwhile.
pub(super) async fn acquire(session: &Session) -> Result<Hold, Failure> {
    let answer = tokio::select! {
        biased;
        answer = ask(session) => answer,
        never = waiting::tell(session) => match never {},
    };
    match answer {
        Ok(Some(hold)) => Ok(hold),
        Ok(None) => Err(refused::busy(&session.client, &session.plan).await),
        Err(error) => Err(refused::failed(session, error).await),
    }
}

/// Sets the terms that every kind of lock has.
macro_rules! on_terms {
    ($lock:expr, $plan:expr) => {{
        let mut lock = $lock.ttl($plan.timing.ttl);
        if $plan.fenced {
            lock = lock.fenced();
        }
        if let Some(least) = $plan.at_least {
            lock = lock.at_least(least);
        }
        if let Some(most) = $plan.at_most {
            lock = lock.at_most(most);
        }
        if let Some(payload) = &$plan.payload {
            lock = lock.payload(payload);
        }
        lock
    }};
}

/// Asks for the lock. With a time, however long, an engine that does not answer is waited for all that time.
async fn ask(session: &Session) -> Result<Option<Hold>> {
    let Session { client, info, plan, .. } = session;
    let (name, wait) = (plan.name.as_str(), session.wait);
    let guard = match plan.mode {
        Mode::Permits(permits) => {
            let semaphore = on_terms!(client.semaphore(name, permits.of)?, plan);
            return Ok(semaphore.acquire_many_timeout(permits.wanted, wait).await?.map(Hold::Permit));
        }
        Mode::Shared => on_terms!(client.rwlock(name)?, plan).read_timeout(wait).await?,
        // The writer of a reader/writer lock, so that those who run with `--shared` are its readers.
        Mode::Exclusive if info.shared => on_terms!(client.rwlock(name)?, plan).write_timeout(wait).await?,
        Mode::Exclusive => on_terms!(client.mutex(name)?, plan).lock_timeout(wait).await?,
    };
    Ok(guard.map(Hold::Guard))
}
