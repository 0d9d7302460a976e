//! `leasehold run`: a command under a lock.
//!
//! [`args`] declares the arguments, [`command`], [`job_args`], [`plan`] and [`timing`] validate them, and [`session`] connects.
//! [`hold`] acquires and releases the lock, while [`waiting`] reports progress and [`refused`] explains a failure.
//! [`guarded`] runs the command under the guardian that [`launch`] starts; [`program`] explains a failed start, and [`loss`] a lost lock.
//! [`job`] adds the steps of a job, [`pool`] reads a list of members, and [`nested`] ends a run that would wait for its own ancestor.
//! [`mod@reserve`] takes the same steps without a command, and [`under`] works under such a reservation.

mod args;
mod command;
mod guarded;
mod hold;
mod init;
mod job;
mod job_args;
mod launch;
mod loss;
mod nested;
mod plan;
mod pool;
mod program;
mod refused;
mod reserve;
mod session;
mod timing;
mod under;
mod waiting;

use std::ops::ControlFlow::{Break, Continue};
use std::time::SystemTime;

use crate::engine::{Source, runtime};
use crate::exit::{End, Failure};
use crate::signals::{Blocked, Either};

pub(crate) use args::RunArgs;
pub(crate) use command::CommandArgs;
pub(crate) use launch::Launch;
pub(crate) use nested::worker_above;
pub(crate) use plan::{Plan, REACH};
pub(crate) use program::command_problem;
pub(crate) use refused::failed;
pub(crate) use reserve::{ReserveArgs, reserve};
pub(crate) use session::Session;
pub(crate) use timing::Times;
#[cfg(test)]
pub(crate) use timing::Timing;

/// Runs as process 1 of a container, with a second `leasehold` as its child.
pub(crate) fn as_init() -> Result<End, Failure> {
    let blocked = Blocked::new().map_err(Failure::internal("signals"))?;
    runtime()?.block_on(init::supervise(&blocked)).map_err(Failure::internal("running as process 1"))
}

/// Runs the command under the lock. `called` is when the process started.
pub(crate) fn run(engine: Source, args: RunArgs, called: SystemTime) -> Result<End, Failure> {
    if args.daemon {
        crate::metrics::declare_daemon();
    }
    Session::with(Plan::check(engine, args, called)?, async |session| match &session.plan.job {
        Some(plan) => job::run(session, plan).await,
        None => locked(session).await,
    })
}

/// Acquires the lock, runs the command under it, and releases it.
async fn locked(session: &Session) -> Result<End, Failure> {
    let acquired = async {
        if let Some(under) = under::find(session).await? {
            session.under.get_or_init(|| under);
        }
        hold::acquire(session, async |busy| Ok(refused::busy(session, busy).await)).await
    };
    let hold = match session.or_signal(acquired).await? {
        Either::Done(Ok(Continue(hold))) => hold,
        Either::Done(Ok(Break(end))) => return Ok(end),
        Either::Done(Err(failure)) => return Err(failure),
        Either::Interrupted(signal) => return Ok(End::Signal(signal)),
    };
    let end = hold::execute(session, hold.lease(), session.client.clock().now()).await;
    hold::release(session, hold, end).await
}
