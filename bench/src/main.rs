//! Compares an engine with its bare client and with other lock libraries, in one run. See bench/README.md.

mod apart;
mod args;
mod builds;
mod child;
mod clients;
mod contest;
mod crowd;
mod dropped;
mod election;
mod features;
mod fleet;
mod link;
mod listing;
mod network;
mod overload;
mod pool;
mod processes;
mod servers;
mod service;
mod shop;
mod survey;
mod trips;
mod usage;
mod whole;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use leasehold_bench::rounds::{self, Step};
use leasehold_bench::{Load, Progress, Row, runtime, table};
use leasehold_core::engine::Reach;
use leasehold_core::{Env, Error, ErrorKind, Result};

use args::{Args, Role, Which};
use contest::Contest;
use servers::Servers;
use service::polls;

#[expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the figures are for standard output, errors are not"
)]
fn main() -> ExitCode {
    let args = Args::parse();
    let said = runtime().and_then(|runtime| match &args.role {
        Some(Role::Worker(worker)) => runtime.block_on(processes::work(worker)),
        Some(Role::Servers { what, reply_delay }) => {
            Servers::start(*what, false, *reply_delay)?.lend(*reply_delay).map(|()| String::new())
        }
        Some(Role::Survey { engine }) => runtime.block_on(survey::work(engine)).map(|()| String::new()),
        Some(Role::Serve { engine }) => {
            runtime.block_on(service::process::serve(engine)).map(|()| String::new())
        }
        None => runtime.block_on(bench(&args)),
    });
    match said {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs what was asked for; the results as text.
async fn bench(args: &Args) -> Result<String> {
    if (args.through_service || args.delay.is_some())
        && !matches!(
            args.case,
            Some(Which::Fleet | Which::Usage | Which::Overload | Which::Link | Which::Shop | Which::Listing)
        )
    {
        let message = "`--through-service` and `--delay` need the case `fleet`, `usage`, `overload`, `link`, `shop` or `listing`; for pairs and \
                       handoffs through the service, use `--case service`";
        return Err(Error::new(ErrorKind::InvalidInput, "bench", message));
    }
    let env = Env::system();
    if args.case == Some(Which::Election) {
        let row = election::run(args.rounds, &env).await?;
        return if args.json { json(&[row]) } else { Ok(election::table(&row)) };
    }
    let default_limits =
        matches!(args.case, Some(Which::Usage | Which::Overload | Which::Link | Which::Shop));
    let servers = args.start.map(|what| Servers::start(what, default_limits, None)).transpose()?;
    let url = servers.as_ref().map_or_else(|| args.engine.clone(), |servers| servers.url.clone());
    let contest = Contest::open(&url, &env).await?;
    if args.case == Some(Which::Crowd) {
        let rows = crowd::run(&contest, args.holding(1, Duration::ZERO)?, &args.only).await?;
        return if args.json { json(&rows) } else { Ok(crowd::table(&rows)) };
    }
    if args.case == Some(Which::Fleet) {
        let row = fleet::run(contest, args).await?;
        return if args.json { json(&[row]) } else { Ok(fleet::table(&row)) };
    }
    if args.case == Some(Which::Usage) {
        let rows = usage::run(contest, args).await?;
        return if args.json { json(&rows) } else { Ok(usage::table(&rows)) };
    }
    if args.case == Some(Which::Overload) {
        let rows = overload::run(contest, args).await?;
        return if args.json { json(&rows) } else { Ok(overload::table(&rows)) };
    }
    if args.case == Some(Which::Link) {
        let rows = link::run(contest, args).await?;
        return if args.json { json(&rows) } else { Ok(link::table(&rows)) };
    }
    if args.case == Some(Which::Shop) {
        let rows = shop::run(contest, args).await?;
        return if args.json { json(&rows) } else { Ok(shop::table(&rows)) };
    }
    if args.case == Some(Which::Listing) {
        let rows = listing::run(contest, args).await?;
        return if args.json { json(&rows) } else { Ok(listing::table(&rows)) };
    }
    if args.case == Some(Which::Trips) {
        let rows = trips::run(&contest, args).await?;
        return if args.json { json(&rows) } else { Ok(trips::table(&rows)) };
    }
    if args.case == Some(Which::Pool) {
        let row = pool::run(&contest, args)?;
        return if args.json { json(&[row]) } else { Ok(pool::table(&row)) };
    }
    if args.case == Some(Which::Features) {
        let rows = features::run(&contest, args).await?;
        return if args.json { json(&rows) } else { Ok(table(&rows)) };
    }
    if args.case == Some(Which::Service) {
        let rows = service::run(&contest, args).await?;
        return if args.json { json(&rows) } else { Ok(table(&rows)) };
    }
    if args.case == Some(Which::Polls) {
        let row = polls::run(&contest, args.holding(polls::POLLS, polls::HOLD)?).await?;
        return if args.json { json(&[row]) } else { Ok(polls::table(&row)) };
    }
    let rows = plan(args, &contest)?;
    let progress = Progress::new(rows.len());
    let mut show = |step: &Step<'_>| progress.step(step);
    let mut results = Vec::new();
    for (which, load) in rows {
        let mut entrants = match which {
            Which::Of(_) if let Some(other) = &args.against => builds::entrants(contest.url(), other)?,
            Which::Of(_) => contest.entrants(&load)?,
            Which::Processes => processes::entrants(&contest)?,
            Which::Run => whole::entrants(&contest, args.cli()?),
            Which::Crowd
            | Which::Fleet
            | Which::Usage
            | Which::Overload
            | Which::Link
            | Which::Shop
            | Which::Listing
            | Which::Trips
            | Which::Pool
            | Which::Features
            | Which::Service
            | Which::Polls
            | Which::Election => {
                unreachable!("the case `{which}` has rows of its own")
            }
        };
        entrants
            .retain(|entrant| args.only.is_empty() || args.only.iter().any(|name| name == entrant.name()));
        let row = rounds::run(contest.engine(), &load, args.rounds, &entrants, &mut show).await?;
        results.push(Row { case: which.to_string(), ..row });
        progress.row();
    }
    progress.end();
    if args.json { json(&results) } else { Ok(table(&results)) }
}

fn json(rows: &impl serde::Serialize) -> Result<String> {
    serde_json::to_string_pretty(rows).map_err(|e| {
        Error::new(ErrorKind::Unexpected, "bench", "cannot serialize the rows as JSON").with_source(e)
    })
}

/// The rows to run: what was asked for, or all that this engine and this machine can do.
fn plan(args: &Args, contest: &Contest) -> Result<Vec<(Which, Load)>> {
    let mut rows = Vec::new();
    let asked = |which: Which| args.case == Some(which);
    if args.case.is_none_or(|case| matches!(case, Which::Of(_))) {
        rows.extend(args.choice().loads()?.into_iter().map(|load| (Which::Of(load.case), load)));
    }
    let shared = contest.reach() > Reach::Process;
    if !shared && (asked(Which::Processes) || asked(Which::Run)) {
        let message = "this case needs an engine that processes can share, such as `sqlite:`";
        return Err(Error::new(ErrorKind::InvalidInput, "bench", message));
    }
    if asked(Which::Processes) || args.case.is_none() && shared {
        rows.push((Which::Processes, args.alone(2)?));
    }
    // Asked for, it is an error that the command is not there; it is not built with this program.
    if asked(Which::Run) || args.case.is_none() && shared && args.cli().is_ok() {
        args.cli()?;
        rows.push((Which::Run, args.alone(1)?));
    }
    Ok(rows)
}
