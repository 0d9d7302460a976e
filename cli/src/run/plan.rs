//! The arguments of `leasehold run` or `elect`, validated as far as that is possible without an engine.

use std::time::{Duration, SystemTime};

use leasehold::Name;

use super::args::{Permits, RunArgs};
use super::command::CommandArgs;
use super::job_args::JobPlan;
use super::timing::{Times, Timing};
use crate::engine::Source;
use crate::exit::{BUSY, Failure, USAGE};
use crate::guardian::Leftovers;
use crate::output::{span, warning};
use crate::reservation::Key;

/// How long to retry an unreachable engine by default: long enough for a restart or a failover, and short enough that
/// a mistyped URL in a crontab is reported.
pub(crate) const REACH: Duration = Duration::from_secs(60);

/// How the lock is to be held.
#[derive(Clone, Copy, Debug)]
pub(super) enum Mode {
    Exclusive,
    Shared,
    Permits(Permits),
}

/// Which lock a `run`, a `reserve` or an `elect` takes, how it waits for it, and how it holds it.
pub(crate) struct Plan {
    pub(super) engine: Source,
    pub(crate) name: Name,
    /// The locks of the members if `name` is a pool, and otherwise empty.
    pub(super) members: Vec<Name>,
    pub(super) mode: Mode,
    /// The reservation under which the command runs.
    pub(super) reservation: Option<Key>,
    /// The options that `timing` was derived from.
    pub(super) times: Times,
    pub(crate) timing: Timing,
    pub(crate) fenced: bool,
    pub(super) leftovers: Leftovers,
    /// See [`Signals::survives_reload`](crate::signals::Signals::survives_reload).
    pub(crate) survives_reload: bool,
    /// How long to wait for the lock; zero for not at all, `Duration::MAX` for no limit.
    pub(super) wait: Duration,
    /// For how much of `wait` an unreachable engine is retried.
    pub(super) reach: Duration,
    pub(super) at_least: Option<Duration>,
    pub(super) payload: Option<String>,
    pub(super) conflict_exit_code: u8,
    pub(crate) command: CommandArgs,
    pub(super) job: Option<JobPlan>,
}

impl Plan {
    /// Validates the arguments of a command that waits without limit for an exclusive lock.
    pub(crate) fn new(
        engine: Source,
        name: &str,
        times: Times,
        command: &CommandArgs,
    ) -> Result<Self, Failure> {
        let name = Name::new(name)?;
        let timing = times.on_route(&engine, &name)?;
        Ok(Self {
            engine,
            name,
            members: Vec::new(),
            mode: Mode::Exclusive,
            reservation: None,
            times,
            timing,
            fenced: command.fenced,
            leftovers: Leftovers::Stop,
            survives_reload: false,
            wait: Duration::MAX,
            reach: Duration::MAX,
            at_least: None,
            payload: None,
            conflict_exit_code: BUSY,
            command: command.clone(),
            job: None,
        })
    }

    /// Validates the arguments of `leasehold run`.
    pub(super) fn check(engine: Source, args: RunArgs, called: SystemTime) -> Result<Self, Failure> {
        let RunArgs { ttl, at_most, grace, .. } = args;
        let members = args.one_of.map(|list| list.names(&args.name)).transpose()?.unwrap_or_default();
        let routed = members.first().map_or(&*args.name, Name::as_str);
        let plan = Self::new(engine, routed, Times { ttl, at_most, grace }, &args.command)?;
        let timing = plan.timing;
        if let Some(most) = at_most.filter(|&most| args.grace.is_none() && timing.lead() > most / 2) {
            warning(format_args!(
                "`--at-most` of {} includes the grace period of {}, so the command gets SIGTERM after {}; set \
                 `--grace` to change that",
                span(most),
                span(timing.grace),
                span(most.saturating_sub(timing.lead()))
            ));
        }
        let mode = match (args.shared, args.permits) {
            (_, Some(permits)) => Mode::Permits(permits),
            (true, None) => Mode::Shared,
            (false, None) => Mode::Exclusive,
        };
        let job = JobPlan::check(args.job, mode, called)?;
        if job.is_some() {
            plan.engine.require_named("a job")?;
        }
        let reservation = Key::of(args.token, args.owner_id);
        if reservation.is_some() {
            plan.engine.require_named(crate::reservation::WHAT)?;
        }
        if job.is_some() && reservation.is_some() {
            let message = "a job needs a lock of its own, not `--token` or `--owner-id`; make `leasehold run NAME --owner-id ID CMD` the job's command";
            return Err(Failure::new(USAGE, message));
        }
        if job.is_some() && !members.is_empty() {
            let message = "a job needs a lock of its own, not `--one-of`; make `leasehold run POOL --one-of LIST CMD` the job's command";
            return Err(Failure::new(USAGE, message));
        }
        Ok(Self {
            name: Name::new(&args.name)?,
            members,
            mode,
            reservation,
            leftovers: match (args.stop_leftovers || args.daemon, args.close) {
                (true, _) => Leftovers::Stop,
                (_, true) => Leftovers::Leave,
                _ => Leftovers::Await,
            },
            at_least: args.at_least,
            conflict_exit_code: args.conflict_exit_code,
            payload: args.payload,
            job,
            ..plan.waiting(args.no_wait, args.wait)
        })
    }

    /// Applies `--no-wait` and `--wait`.
    pub(super) fn waiting(self, no_wait: bool, limit: Option<Duration>) -> Self {
        let wait = if no_wait { Duration::ZERO } else { limit.unwrap_or(Duration::MAX) };
        Self { wait, reach: if limit.is_some() { wait } else { wait.min(REACH) }, ..self }
    }

    /// The locks of which the run acquires one: the members of the pool, or else just `name`. The first decides the route.
    pub(super) fn locks(&self) -> &[Name] {
        if self.members.is_empty() { std::slice::from_ref(&self.name) } else { &self.members }
    }
}
