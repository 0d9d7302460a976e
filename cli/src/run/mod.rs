//! `leasehold run`: a command under a lock.
//!
//! [`command`], [`plan`] and [`timing`] validate the arguments, and [`session`] connects. [`hold`] acquires the lock, while
//! [`waiting`] reports progress and [`refused`] explains a failure. [`guarded`] runs the command under the guardian that
//! [`launch`] starts, and [`loss`] explains a lost lock.

mod command;
mod guarded;
mod hold;
mod init;
mod launch;
mod loss;
mod plan;
mod refused;
mod session;
mod timing;
mod waiting;

use leasehold::ErrorKind;

use crate::args::RunArgs;
use crate::engine::{Source, runtime};
use crate::exit::{End, Failure};
use crate::output::note;
use crate::signals::{Blocked, Either};

pub(crate) use command::CommandArgs;
use hold::acquire;
pub(crate) use launch::Launch;
pub(crate) use plan::{Plan, Times};
pub(crate) use refused::failed;
pub(crate) use session::Session;
#[cfg(test)]
pub(crate) use timing::Timing;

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
async fn locked(session: &Session) -> Result<End, Failure> {
    let hold = match session.or_signal(acquire(session)).await? {
        Either::Done(hold) => hold?,
        Either::Interrupted(signal) => return Ok(End::Signal(signal)),
    };
    let end = session.supervise(hold.lease(), std::future::pending()).await;
    if !session.ran.get() {
        // An at-least hold is for what has been done under it, and another machine may have what this one lacks.
        hold.lease().disown();
    }
    if !session.ran.get() || end.is_err() {
        // Nothing that the release could tell matters any more: it is sent now, and waited for when we leave.
        return end;
    }
    let lease = hold.lease().clone();
    let is_removed = loss::is_removed(session, &lease).await;
    if is_removed {
        lease.report_lost();
    }
    let (when, was_valid) = ("before the command exited", lease.is_valid());
    match hold.release().await {
        _ if is_removed => Err(loss::lost(&lease, when, Some(loss::REMOVED))),
        Err(e) if e.kind() == ErrorKind::Lost => {
            Err(loss::lost(&lease, when, was_valid.then_some(loss::REMOVED)))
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
