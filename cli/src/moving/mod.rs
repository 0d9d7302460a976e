//! `leasehold move`: shows how far a route's move has got, and performs its cut-over.

mod report;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use leasehold::tiers::{Config, MoveStage, Phase, RouteMove};
use leasehold::{Client, Env, UrlConnector};

use crate::check::check_ttls;
use crate::engine::samples::samples;
use crate::engine::{Source, runtime};
use crate::exit::{End, Failure, UNAVAILABLE, USAGE};
use crate::output::{printable, span};
use crate::view::in_tier_time;
use report::{EngineRow, Report};

/// The timeout for reading a move's records. `STEP_TIMEOUT` is for the cut-over and its rehearsal, which also list the route's
/// locks.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// Show or advance the move of a route to another engine
///
/// Needs a configuration file: use --config or LEASEHOLD_CONFIG. You start a move by adding the key `move` to a route in
/// that file. Without options, this command changes nothing, and prints the state of each engine and the next safe step.
/// With --cut-over, it makes the new engine issue the route's fencing tokens.
#[derive(Debug, clap::Args)]
#[command(after_help = include_str!("../help/move.txt"))]
pub(crate) struct MoveArgs {
    /// Select the route that has this `pattern` in the configuration file [default: every route that has a `move`, or all
    /// routes if none is moving]
    pattern: Option<String>,

    /// If the route has `regions`, act only on this region [default: all regions]
    #[arg(long)]
    region: Option<String>,

    /// Perform the cut-over, after which the new engines issue the route's fencing tokens
    ///
    /// First set `phase = "both"` in the route's `move` setting, in the configuration file of every client. When all clients use
    /// that setting, run this command. The command first checks the engines of every region and shard of the route. It is
    /// safe to repeat.
    #[arg(long)]
    cut_over: bool,

    /// Delete the record of the route's earlier moves; use this if one of its engines is lost for good
    ///
    /// New fencing tokens may then be lower than earlier ones, so stop the route's clients first.
    #[arg(long, requires = "pattern", conflicts_with = "cut_over")]
    forget: bool,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Reports on the selected routes, after the action that the options ask for.
pub(crate) fn run(source: &Source, args: &MoveArgs) -> Result<End, Failure> {
    let Some(file) = source.config_file()? else {
        let message = "`move` needs a configuration file; use `--config FILE` or set LEASEHOLD_CONFIG";
        return Err(Failure::new(USAGE, message));
    };
    let runtime = runtime()?;
    let reports = runtime.block_on(act(&file.config, args));
    // The name lookup of an engine that timed out may still be running, and cannot be cancelled.
    runtime.shutdown_background();
    report::print(&reports?, args.json)
}

async fn act(config: &Config, args: &MoveArgs) -> Result<Vec<Report>, Failure> {
    let moves = select(config, args)?;
    if args.forget {
        try_join_all(moves.iter().map(|one| within(READ_TIMEOUT, one.forget()))).await?;
    }
    let mut reports = join_all(moves.iter().map(|one| examine(config, one))).await;
    if !args.cut_over {
        return Ok(reports);
    }
    for (one, report) in moves.iter().zip(&mut reports).filter(|(_, report)| report.failure.is_none()) {
        report.failure = within(STEP_TIMEOUT, one.rehearse()).await.err();
    }
    if reports.iter().all(|report| report.failure.is_none()) {
        for (one, report) in moves.iter().zip(&mut reports) {
            let result = within(STEP_TIMEOUT, one.cut_over()).await;
            *report = examine(config, one).await;
            if let Err(failure) = result {
                report.failure = Some(failure);
                break;
            }
        }
    }
    Ok(reports)
}

fn phase(config: &Config, one: &RouteMove) -> Option<Phase> {
    config.routes[one.route()].moving.as_ref().filter(|_| one.is_moving()).map(|moving| moving.phase)
}

fn select(config: &Config, args: &MoveArgs) -> Result<Vec<RouteMove>, Failure> {
    let mut moves = RouteMove::all(config, Arc::new(UrlConnector::new(Env::system())), Env::system())?;
    let require_some = |moves: &[RouteMove], why: String| {
        if moves.is_empty() { Err(Failure::new(USAGE, why)) } else { Ok(()) }
    };
    if let Some(pattern) = &args.pattern {
        moves.retain(|one| config.routes[one.route()].pattern.as_str() == pattern);
        let known: Vec<_> = config.routes.iter().map(|route| format!("`{}`", route.pattern)).collect();
        require_some(
            &moves,
            format!("no route has the pattern `{}`; use one of {}", printable(pattern), known.join(", ")),
        )?;
    } else if moves.iter().any(RouteMove::is_moving) {
        moves.retain(RouteMove::is_moving);
    }
    if let Some(region) = &args.region {
        moves.retain(|one| one.region() == Some(region));
        require_some(
            &moves,
            format!("no selected route has the region `{}`; omit `--region` to see all", printable(region)),
        )?;
    }
    if args.cut_over {
        moves.retain(|one| phase(config, one) > Some(Phase::Old));
        let why = "no selected route has a `move` in the phase `both` or `new`; deploy the phase `both` to all clients first";
        require_some(&moves, why.to_owned())?;
    }
    Ok(moves)
}

/// Reads a route's state, and checks its next step. It changes nothing.
async fn examine(config: &Config, one: &RouteMove) -> Report {
    let route = &config.routes[one.route()];
    let old = route.placement.engines(one.region()).unwrap_or_default();
    let new = route.moving.as_ref().and_then(|moving| moving.to.engines(one.region())).unwrap_or(old);
    let names = old.iter().chain(new.iter().filter(|name| !old.contains(name)));
    let rows = join_all(names.map(async |name| {
        EngineRow::new(
            name,
            old.contains(name),
            new.contains(name),
            within(READ_TIMEOUT, one.state(name)).await,
        )
    }));
    let mut report = Report::new(route.pattern.as_str(), one.region(), phase(config, one), rows.await);
    if report.failure.is_none() {
        report.failure = check(config, one, &mut report.stage).await.err();
    }
    report.warn_of(&one.lost_features());
    report
}

/// Checks that the move's next step is safe, and stores the progress of its cut-over in `stage`. It connects to every shard as
/// a client in the next phase would, which checks the route's `require`, its TTLs and its agreement with the running clients.
async fn check(config: &Config, one: &RouteMove, stage: &mut Option<MoveStage>) -> Result<(), Failure> {
    *stage = within(READ_TIMEOUT, one.stage()).await?;
    let mut next = config.clone();
    let route = &mut next.routes[one.route()];
    let Some(moving) = route.moving.as_mut().filter(|_| one.is_moving()) else { return Ok(()) };
    moving.phase = if moving.phase == Phase::Old { Phase::Both } else { Phase::New };
    if route.is_per_region() {
        next.region = one.region().map(str::to_owned);
    }
    let engine =
        leasehold::tiers::open(next.clone(), Arc::new(UrlConnector::new(Env::system())), Env::system())?;
    let client = Client::builder_dyn(engine).spawn()?;
    let samples = samples(&next, one.route());
    let connections = samples.iter().filter(|(_, at)| at.region == one.region()).map(async |(name, _)| {
        let route = in_tier_time(&client, client.connect_route(name)).await?;
        route.as_deref().and_then(check_ttls).map_or(Ok(()), Err)
    });
    try_join_all(connections).await.map(drop)
}

async fn within<T>(limit: Duration, step: impl Future<Output = leasehold::Result<T>>) -> Result<T, Failure> {
    let clock = Env::system().clock;
    let late = || {
        Failure::new(
            UNAVAILABLE,
            format!("no answer within {}; check the servers and the network", span(limit)),
        )
    };
    Ok(clock.in_time(clock.now() + limit, step).await.ok_or_else(late)??)
}
