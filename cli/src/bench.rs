//! `leasehold bench`: measures an engine's performance from this machine.

use std::sync::Arc;
use std::time::Duration;

use leasehold::route::Router;
use leasehold::url::parse_duration;
use leasehold::{EngineInfo, Env, Error, ErrorKind, Name};
use leasehold_bench::{
    Case, Choice, Load, Ours, Progress, Row, Running, parse_seconds, parse_tasks, rounds, runtime, table,
};
use leasehold_core::sync::Unpoisoned;

use crate::engine::{LEAVE_PATIENCE, Source, leave};
use crate::exit::{End, Failure};
use crate::output::{data, json, note};
use crate::signals::{Blocked, Either};

/// Measure the engine's throughput and latency
///
/// The benchmark has three cases. In `pair`, each task acquires and releases its own lock in a loop. It runs with 1 task,
/// and then with 64.
///
/// In `handoff`, 8 tasks and then 16 tasks compete for one lock. It counts how often the lock passes to another task. It
/// does not count acquisitions, because if tasks release the lock at once, that count would favour engines whose waiters
/// poll.
///
/// `renew` holds 10,000 locks, and counts the requests that renew them. On DynamoDB, Kubernetes and S3, this case is
/// skipped unless you pass `--case renew`, because it would leave 10,000 records in the engine.
///
/// The benchmark runs in one process and uses its own lock names. Wait times are measured from request to acquisition.
/// Fairness is Jain's index: 1 if all n tasks acquired the lock equally often, 1/n if only one task did.
#[derive(Debug, clap::Args)]
pub(crate) struct BenchArgs {
    /// Run only this case: pair, handoff or renew
    #[arg(long)]
    case: Option<Case>,

    /// Number of concurrent tasks; in the case `renew`, the number of locks
    #[arg(long, value_name = "N", value_parser = parse_tasks, allow_hyphen_values = true)]
    tasks: Option<usize>,

    /// Hold each lock this long [default: 0; the case `handoff` runs once with 0 and once with 1ms]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    hold: Option<Duration>,

    /// How many seconds to measure for each row of the results [default: 2; the case `renew` takes at least 10]
    #[arg(long, value_name = "S", value_parser = parse_seconds, allow_hyphen_values = true)]
    seconds: Option<Duration>,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark. Each row is measured in one run, because there is no other implementation to alternate with.
pub(crate) fn bench(source: &Source, args: &BenchArgs) -> Result<End, Failure> {
    let choice =
        Choice { case: args.case, tasks: args.tasks, hold: args.hold, span: args.seconds, ttl: None };
    let loads = choice.loads()?;
    let blocked = Blocked::new().map_err(Failure::internal("signals"))?;
    // Unlike the other subcommands, the benchmark needs a runtime that runs many tasks in parallel.
    let runtime = runtime()?;
    let measured = runtime.block_on(async {
        let signals = blocked.listen().map_err(Failure::internal("signals"))?;
        let running = Running::default();
        let work = measure(source, loads, args.case.is_some(), &running);
        let measured = signals.or(work).await.map_err(Failure::internal("signals"))?;
        // Shut the client down. Otherwise a signal or an error would leave thousands of locks held until their TTL ends.
        let client = running.lock().unpoisoned().take();
        if let Some(client) = client {
            leave(&client, &signals, LEAVE_PATIENCE).await;
        }
        Ok::<_, Failure>(measured)
    });
    // A DNS lookup may still be running, and cannot be cancelled.
    runtime.shutdown_background();
    let rows = match measured? {
        Either::Done(rows) => rows?,
        Either::Interrupted(signal) => return Ok(End::Signal(signal)),
    };
    if args.json {
        json(&rows)?
    } else {
        data(table(&rows))?
    }
    Ok(End::Code(0))
}

async fn measure(
    source: &Source,
    mut loads: Vec<Load>,
    chosen: bool,
    running: &Running,
) -> leasehold::Result<Vec<Row>> {
    let env = Env::system();
    let engine = leasehold::open_with(source.url(), source.credentials(), env.clone()).await?;
    let info = match engine.router() {
        Some(router) => routed_info(router).await?,
        None => engine.info().clone(),
    };
    if info.keeps_records && !chosen {
        loads.retain(|load| load.case != Case::Renew);
        note(
            "skipping `renew`, because each of its locks would leave a record in the engine; run it with `--case renew`",
        );
    }
    // The bearer token of a lock service may limit the TTL to less than the default.
    loads.iter_mut().for_each(|load| load.ttl = load.ttl.min(engine.info().ttl_max));
    let us = [Ours::entrant_with(Arc::clone(&engine), &env, running)];
    let progress = Progress::new(loads.len());
    let mut rows = Vec::with_capacity(loads.len());
    for load in &loads {
        rows.push(rounds::run(info.engine, load, 1, &us, &mut |step| progress.step(step)).await?);
        progress.row();
    }
    progress.end();
    Ok(rows)
}

/// With a configuration file, connects the route that the benchmark's lock names take, and returns the info of its engine.
async fn routed_info(router: &dyn Router) -> leasehold::Result<EngineInfo> {
    let name = Name::new("leasehold-bench/0/0")?;
    if !router.route(&name).is_ok_and(|route| !route.fencing_required) {
        let message = "`bench` needs a route for `leasehold-bench/**` that does not require fencing; add one, or measure one \
                       engine with `--engine URL`";
        return Err(Error::new(ErrorKind::InvalidInput, "bench", message));
    }
    let route = router.connect(&name).await?;
    route.info.findings.iter().for_each(crate::output::finding);
    note(format_args!("measuring the route `{}`", route.pattern));
    Ok(route.info.clone())
}
