//! The arguments of `leasehold run` or `elect`, validated as far as that is possible without an engine.

use std::ffi::OsString;
use std::time::{Duration, SystemTime};

use leasehold::job::Calendar;
use leasehold::{Client, EngineInfo, Name, TTL_DEFAULT};

use super::args::{Permits, RunArgs};
use super::command::CommandArgs;
use super::job_args::JobArgs;
use super::timing::Timing;
use crate::engine::Source;
use crate::engine::url::{abbreviated, is_engine_url};
use crate::exit::{BUSY, Failure, USAGE};
use crate::guardian::Leftovers;
use crate::output::{printable, span, warning};
use crate::reservation::Key;
use crate::verbose;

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

/// The options `--ttl`, `--at-most` and `--grace`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Times {
    pub(crate) ttl: Option<Duration>,
    pub(crate) at_most: Option<Duration>,
    pub(crate) grace: Option<Duration>,
}

/// The validated settings of a `run` or an `elect`.
pub(crate) struct Plan {
    pub(super) engine: Source,
    /// Whether the command inherits the engine's URL and credentials.
    pub(super) export_engine: bool,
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
    /// Whether the command gets no grace period once the lock is known to be lost.
    pub(super) kill_on_loss: bool,
    pub(super) leftovers: Leftovers,
    /// See [`Signals::survives_reload`](crate::signals::Signals::survives_reload).
    pub(crate) survives_reload: bool,
    /// How long to wait for the lock; zero for not at all, `Duration::MAX` for no limit.
    pub(super) wait: Duration,
    /// For how much of `wait` an unreachable engine is retried.
    pub(super) reach: Duration,
    pub(super) at_least: Option<Duration>,
    pub(super) at_most: Option<Duration>,
    pub(super) payload: Option<String>,
    pub(super) conflict_exit_code: u8,
    pub(super) command: Vec<OsString>,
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
        let Times { ttl, at_most, grace } = times;
        let name = Name::new(name)?;
        let routed = if ttl.is_none() { route_ttl(&engine, &name)? } else { None };
        let timing = Timing::new(ttl.or(routed), at_most, grace).map_err(|why| {
            let tip = routed
                .map(|ttl| format!("\n  tip: the route of `{name}` sets the default TTL to {}", span(ttl)));
            Failure::new(USAGE, why + &tip.unwrap_or_default())
        })?;
        Ok(Self {
            engine,
            export_engine: !command.no_engine_env,
            name,
            members: Vec::new(),
            mode: Mode::Exclusive,
            reservation: None,
            times,
            timing,
            fenced: command.fenced,
            kill_on_loss: command.kill_on_loss,
            leftovers: Leftovers::Stop,
            survives_reload: false,
            wait: Duration::MAX,
            reach: Duration::MAX,
            at_least: None,
            at_most,
            payload: None,
            conflict_exit_code: BUSY,
            command: command.words(),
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

    /// If the command's program is missing or not executable now, returns a message that says so. That is no reason to stop
    /// waiting for the lock, because its current holder may still install the program.
    pub(crate) fn command_problem(&self) -> Option<String> {
        let program = self.command.first().filter(|program| which::which(program).is_err())?;
        let text = program.to_string_lossy();
        let exists = text.contains('/') && std::fs::exists(program).unwrap_or(true);
        let name = if is_engine_url(&text) { abbreviated(&text).into() } else { printable(&text) };
        let problem = if exists { "is not executable" } else { "was not found" };
        Some(format!("`{name}` {problem}; it will be looked up again once the lock is acquired"))
    }

    /// If the engine is a lock service and `--ttl` was not given, adopts the service's default TTL: that of the name's route,
    /// capped at the limit of the bearer token. Both are known only after connecting. `info` describes the engine of the plan's
    /// lock.
    pub(super) fn adopt_service_ttl(&mut self, client: &Client, info: &EngineInfo) -> Result<(), Failure> {
        let Times { ttl, at_most, grace } = self.times;
        if ttl.is_some() || !info.is_service {
            return Ok(());
        }
        let route = client.engine().router().map(|router| router.route(&self.locks()[0])).transpose()?;
        let (default, max) = route.map_or((None, None), |route| (route.ttl, route.max_ttl));
        let ttl = default.unwrap_or(self.timing.ttl).min(max.unwrap_or(Duration::MAX)).min(info.ttl_max);
        self.timing = Timing::new(Some(ttl), at_most, grace).map_err(|why| {
            Failure::new(
                USAGE,
                format!("{why}\n  tip: the lock service sets the default TTL to {}", span(ttl)),
            )
        })?;
        Ok(())
    }
}

/// The default TTL of this name's route, if the engine is a configuration and the route changes the default.
fn route_ttl(engine: &Source, name: &Name) -> Result<Option<Duration>, Failure> {
    let Some(config) = engine.config()? else { return Ok(None) };
    let route = &config.routes[config.locate(name)?.route];
    Ok(Some(route.default_ttl()).filter(|&ttl| ttl != TTL_DEFAULT))
}

/// The valid job options of a run.
pub(super) struct JobPlan {
    pub(super) args: JobArgs,
    pub(super) calendar: Option<Calendar>,
    /// When the process started, which decides its occurrence.
    pub(super) called: SystemTime,
}

impl JobPlan {
    /// The time of `--schedule` that this call is for.
    pub(super) fn scheduled(&self) -> Option<SystemTime> {
        self.calendar.as_ref()?.occurrence(self.called)
    }

    /// When the occurrence after that of this call is due, if the job has a schedule or a period.
    pub(super) fn next_run(&self) -> Option<SystemTime> {
        match &self.calendar {
            Some(calendar) => calendar.next_after(self.scheduled()?),
            None => Some(self.called + self.args.once_per?),
        }
    }

    /// Returns `None` if the run is not a job.
    fn check(mut args: JobArgs, mode: Mode, called: SystemTime) -> Result<Option<Self>, Failure> {
        let calendar =
            args.schedule.as_ref().map(|cron| Calendar::new(cron, args.timezone.as_deref())).transpose()?;
        let has_period_or_key = args.once_per.is_some() || args.once_for.is_some();
        let is_scheduled = calendar.is_some() || has_period_or_key;
        let problem = match mode {
            _ if calendar.is_some() && has_period_or_key => {
                "`--schedule` replaces `--once-per` and `--once-for`; keep one of them"
            }
            _ if args.attempts.is_some() && !is_scheduled => {
                "`--attempts` needs an occurrence; add `--schedule CRON`, `--once-per PERIOD` or `--once-for KEY`"
            }
            _ if args.once_per.is_some() && args.once_for.is_some() => {
                "`--once-per` and `--once-for` exclude each other; keep one, or put the date into the key"
            }
            _ if args.at_most_once && !is_scheduled => {
                "`--at-most-once` needs an occurrence; add `--once-per PERIOD`, `--once-for KEY` or `--schedule CRON`"
            }
            _ if args.finishes_on_stop && !is_scheduled && !args.record => {
                "`--finishes-on-stop` needs a job; add `--schedule CRON`, `--once-per PERIOD`, `--once-for KEY` or `--record`"
            }
            _ if !is_scheduled && !args.record => return Ok(None),
            Mode::Shared => "a job needs an exclusive lock; remove `--shared`",
            Mode::Permits(permits) if permits.wanted < permits.of => {
                "a job needs an exclusive lock; remove `--permits`, or take all of them"
            }
            _ => {
                verbose::info(format_args!(
                    "the job was called at {}",
                    humantime::format_rfc3339_millis(called)
                ));
                args.finishes_on_stop |= all_finish_on_stop()?;
                return Ok(Some(Self { args, calendar, called }));
            }
        };
        Err(Failure::new(USAGE, problem))
    }
}

/// Whether `LEASEHOLD_FINISHES_ON_STOP` turns on `--finishes-on-stop`. It is called only for jobs, because that flag is an
/// error for other runs.
fn all_finish_on_stop() -> Result<bool, Failure> {
    match std::env::var_os("LEASEHOLD_FINISHES_ON_STOP").unwrap_or_default().to_ascii_lowercase().to_str() {
        Some("1" | "true") => Ok(true),
        Some("0" | "false" | "") => Ok(false),
        _ => Err(Failure::new(USAGE, "LEASEHOLD_FINISHES_ON_STOP must be `1`, `true`, `0` or `false`")),
    }
}
