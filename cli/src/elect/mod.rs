//! `leasehold elect`: runs a command in each term that this process leads.

mod args;
mod check;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use leasehold::{Campaign, ErrorKind, Name, Role, Term};
use leasehold_core::kit::backoff::Backoff;

use crate::engine::{Source, url};
use crate::exit::{End, Failure, LOST, USAGE};
use crate::metrics::leader;
use crate::outage::Outages;
use crate::output::{note, printable, span, warning};
use crate::run::{Plan, Session, Times, command_problem, failed};
use crate::signals::{Either, Signals};

pub(crate) use args::ElectArgs;
use check::Check;

/// The longest delay before this process becomes a candidate again. A command that has run this long resets the backoff.
const RESTART_MAX: Duration = Duration::from_secs(10);
/// The delay before this process becomes a candidate again after the command has ended.
const RESTART: Backoff = Backoff::new(Duration::from_millis(250), RESTART_MAX);
/// How often a standby checks that its command can still be found.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// If the command keeps running after a stop signal: the seconds until the first report of that, and between later reports.
const DRAIN_SECONDS: (u64, u64) = (5, 60);

/// Campaigns for leadership until a signal arrives or an error cannot be retried.
pub(crate) fn elect(source: Source, args: &ElectArgs) -> Result<End, Failure> {
    args.command.check_name_is_present(&args.name, &std::env::args_os().collect::<Vec<_>>()).map_err(
        |why| Failure::new(USAGE, format!("{why}; write `leasehold elect NAME --address ADDRESS -- CMD`")),
    )?;
    if url::is_engine_url(&args.name) && url::may_have_secret(&args.name) {
        let message = "an election's name is published in metrics, and this one may hold a password; pass the URL with `--engine`";
        return Err(Failure::new(USAGE, message));
    }
    source.require_named("an election")?;
    let times = Times { ttl: args.ttl, at_most: None, grace: args.grace };
    crate::metrics::register_election(&source, &Name::new(&args.name)?);
    let mut plan = Plan::new(source, &args.name, times, &args.command)?;
    plan.survives_reload = args.survive_reload;
    if let Some(problem) = command_problem(&plan.command) {
        warning(problem);
    }
    Session::with(plan, async |session| match start(session, args) {
        Ok(campaign) => serve(session, &campaign, &args.check).await,
        Err(error) => Err(failed(session, error).await),
    })
}

fn start(session: &Session, args: &ElectArgs) -> leasehold::Result<Campaign> {
    let Plan { name, timing, fenced, .. } = &session.plan;
    // The election's grace period includes the margin, so that the leader steps down at the moment when the guardian sends
    // SIGTERM to the command.
    let election = session.client.election(name.as_str())?.ttl(timing.ttl).grace(timing.lead());
    let election = if args.keep_trying { election.keep_trying() } else { election };
    if *fenced { election.fenced() } else { election }.campaign(&args.address)
}

/// Runs the command in each term.
async fn serve(session: &Session, campaign: &Campaign, check: &Check) -> Result<End, Failure> {
    let (name, clock) = (&session.plan.name, session.client.clock());
    let (mut restart, mut outages) = (RESTART, Outages::default());
    loop {
        let waited = tokio::select! {
            biased;
            waited = session.or_signal(elected(campaign, name.as_str(), &mut outages)) => waited?,
            never = watch_command(session) => match never {},
        };
        let term = match waited {
            Either::Done(term) => term?,
            Either::Interrupted(signal) => return Ok(End::Signal(signal)),
        };
        note(format_args!("leading `{name}` in term {}", term.token()));
        let began = clock.now();
        leader::publish(Some((term.clone(), Arc::clone(&session.running))));
        let end = tokio::select! {
            biased;
            end = session.supervise(&term, began, check.failed(session, &term)) => end,
            never = outages.monitor(&term) => match never {},
            never = report_drain(session) => match never {},
        };
        leader::publish(None);
        if is_final(&end, &session.signals) {
            // Shutting the client down gives up the leadership.
            return end;
        }
        if clock.now().since(began) >= RESTART_MAX {
            restart.reset();
        }
        let delay = restart.next_delay();
        if let Either::Interrupted(signal) = session.or_signal(pause(session, campaign, &end, delay)).await? {
            return Ok(End::Signal(signal));
        }
        campaign.stand();
    }
}

/// Waits until this process leads, and reports the other leaders meanwhile.
async fn elected(campaign: &Campaign, name: &str, outages: &mut Outages) -> Result<Term, Failure> {
    let (mut roles, mut reported) = (campaign.roles(), None);
    while let Some(role) = roles.next().await {
        let role = role?;
        outages.report(roles.outage());
        if let Role::Leader(term) = role {
            return Ok(term);
        }
        if let Some(leader) = role.leader().filter(|leader| reported != Some(leader.token)) {
            let address = printable(&leader.address);
            note(format_args!("waiting: `{address}` leads `{name}` in term {}", leader.token));
            reported = Some(leader.token);
        }
    }
    Err(Failure::internal("election")("the campaign has ended"))
}

/// While this process waits to lead, warns if the command's program can no longer be found or executed, as after a failed
/// deployment. Otherwise that would show only at the failover.
async fn watch_command(session: &Session) -> Infallible {
    let (clock, mut known) = (session.client.clock(), command_problem(&session.plan.command));
    loop {
        clock.sleep_until(clock.now() + LOOKUP_INTERVAL).await;
        let problem = command_problem(&session.plan.command);
        if let Some(problem) = problem.as_ref().filter(|_| problem != known) {
            warning(problem);
        }
        known = problem;
    }
}

/// Reports a command that keeps running after a stop signal. The command may be draining, so this process stays the leader.
async fn report_drain(session: &Session) -> Infallible {
    let (clock, (first, interval), mut seconds) = (session.client.clock(), DRAIN_SECONDS, 0);
    loop {
        clock.sleep_until(clock.now() + Duration::from_secs(1)).await;
        seconds += u64::from(session.signals.stop().is_some());
        if seconds % interval == first {
            warning(format_args!(
                "the command is still running about {seconds} s after the stop signal, and `{}` stays held until it exits; if it \
                 hangs, kill it with SIGKILL",
                session.plan.name
            ));
        }
    }
}

/// Whether this process exits, instead of standing for election again, after a term whose command ended with `end`.
fn is_final(end: &Result<End, Failure>, signals: &Signals) -> bool {
    let received = signals.received();
    signals.stop().is_some()
        || match end {
            Ok(End::Code(_) | End::Skipped(_)) => false,
            Ok(End::Signal(number)) => received.iter().any(|signal| signal as i32 == i32::from(*number)),
            Err(failure) => failure.code != LOST,
        }
}

/// Resigns, says why the term has ended, and waits for `delay`.
async fn pause(session: &Session, campaign: &Campaign, end: &Result<End, Failure>, delay: Duration) {
    match campaign.resign().await {
        Err(error) if error.kind() != ErrorKind::Lost => {
            note(format_args!("the engine did not confirm the resignation: {error}"));
        }
        _ => {}
    }
    let why = match end {
        Ok(End::Code(code) | End::Skipped(code)) => format!("the command exited with code {code}"),
        Ok(End::Signal(signal)) => format!("the command was terminated by signal {signal}"),
        Err(failure) => failure.message.clone(),
    };
    note(format_args!("{why}; standing again in {}", span(delay)));
    let clock = session.client.clock();
    clock.sleep_until(clock.now() + delay).await;
}
