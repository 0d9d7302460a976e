//! `leasehold run`: a command under a lock.
//!
//! [`command`], [`plan`] and [`timing`] validate the arguments, and [`session`] connects. [`hold`] acquires the lock, while
//! [`waiting`] reports progress and [`refused`] explains a failure. [`guarded`] runs the command under its guardian.

mod command;
mod guarded;
mod hold;
mod init;
mod plan;
mod refused;
mod session;
mod timing;
mod waiting;

use leasehold::{ErrorKind, Lease, Query};

use crate::args::RunArgs;
use crate::engine::{LEAVE_PATIENCE, Source, runtime};
use crate::exit::{End, Failure};
use crate::output::note;
use crate::signals::{Blocked, Either};

pub(crate) use command::CommandArgs;
use hold::acquire;
pub(crate) use plan::{Plan, Times};
pub(crate) use refused::failed;
pub(crate) use session::Session;
use session::lost;
#[cfg(test)]
pub(crate) use timing::Timing;

/// Why a lock was lost if it is gone from the engine and no renewal has failed.
const EVICTED: &str = "it expired, was removed by `unlock --force`, or the engine lost its session or data";

/// Runs as process 1 of a container, with a second `leasehold` as its child.
pub(crate) fn as_init() -> Result<End, Failure> {
    let blocked = Blocked::new().map_err(Failure::internal("signals"))?;
    runtime()?.block_on(init::supervise(&blocked)).map_err(Failure::internal("running as process 1"))
}

/// Runs the command under the lock.
pub(crate) fn run(engine: Source, args: RunArgs) -> Result<End, Failure> {
    Session::with(Plan::check(engine, args)?, locked)
}

/// Acquires the lock, runs the command under it, and releases it.
async fn locked(session: &mut Session) -> Result<End, Failure> {
    let hold = match session.or_signal(acquire(session)).await? {
        Either::Done(hold) => hold?,
        Either::Interrupted(signal) => return Ok(End::Signal(signal)),
    };
    let end = session.supervise(hold.lease()).await;
    if !session.ran {
        // An at-least hold is for what has been done under it, and another machine may have what this one lacks.
        hold.lease().disown();
    }
    if !session.ran || end.is_err() {
        // Nothing that the release could tell matters any more: it is sent now, and waited for when we leave.
        return end;
    }
    let lease = hold.lease().clone();
    let gone = is_gone(session, &lease).await;
    match hold.release().await {
        left if gone || left.as_ref().is_err_and(|e| e.kind() == ErrorKind::Lost) => {
            Err(lost(&lease, "before the command exited", EVICTED))
        }
        Err(e) => {
            note(format_args!(
                "the engine did not confirm the release, so the lock may stay taken until its TTL expires: {e}"
            ));
            end
        }
        Ok(()) => end,
    }
}

/// Whether the engine has given the lock away under the command. Most engines tell nobody, and the next renewal was not due; nor does the
/// release tell, for which "not there" is a success. One that was only revoked is there, and keeps the others out.
async fn is_gone(session: &Session, lease: &Lease) -> bool {
    let Session { client, info, .. } = session;
    // There only the release can tell, and does.
    if info.own_queues {
        return false;
    }
    let (name, clock) = (lease.name(), client.clock());
    // An engine that does not answer says nothing, and the release must still come in time.
    let patience = LEAVE_PATIENCE.min(lease.remaining() / 2);
    let seen = clock.in_time(clock.now() + patience, client.inspect(Query::exactly(name))).await;
    let Some(Ok(page)) = seen else { return false };
    page.queue(name).is_none_or(|queue| queue.claims.iter().all(|claim| *claim.meta.owner != *client.owner()))
}
