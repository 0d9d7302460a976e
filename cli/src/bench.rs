//! `leasehold bench`: what an engine does for this user, on this machine.

use std::sync::{Arc, PoisonError};

use leasehold::route::Router;
use leasehold::{EngineInfo, Env, Error, ErrorKind, Name};
use leasehold_bench::{Case, Choice, Load, Ours, Progress, Row, Running, rounds, runtime, table};

use crate::args::BenchArgs;
use crate::engine::{LEAVE_PATIENCE, Source, leave};
use crate::exit::{End, Failure};
use crate::output::{data, json, note, warning};
use crate::signals::{Blocked, Either};

/// Measures. There is nobody to take turns with, so each row is run in one go.
pub(crate) fn bench(source: &Source, args: &BenchArgs) -> Result<End, Failure> {
    let choice =
        Choice { case: args.case, tasks: args.tasks, hold: args.hold, span: args.seconds, ttl: None };
    let loads = choice.loads()?;
    let blocked = Blocked::new().map_err(Failure::internal("signals"))?;
    // Not the runtime of the other commands: here many tasks are to run at once.
    let runtime = runtime()?;
    let measured = runtime.block_on(async {
        let signals = blocked.listen().map_err(Failure::internal("signals"))?;
        let running = Running::default();
        let work = measure(source, loads, args.case.is_some(), &running);
        let measured = signals.or(work).await.map_err(Failure::internal("signals"))?;
        // Broken off, by a signal or an error, it would leave thousands of locks to end with their TTL.
        let client = running.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(client) = client {
            leave(&client, &signals, LEAVE_PATIENCE).await;
        }
        Ok::<_, Failure>(measured)
    });
    // The system may still look for the address of an engine, and cannot be told to stop.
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
    // The bearer token of a lock service may allow less than the default.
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

/// Connects the route of the benchmark's names, and returns the info of its engine.
async fn routed_info(router: &dyn Router) -> leasehold::Result<EngineInfo> {
    let name = Name::new("leasehold-bench/0/0")?;
    if !router.route(&name).is_ok_and(|route| !route.fencing_required) {
        let message = "`bench` needs a route for `leasehold-bench/**` that does not require fencing; add one, or measure one \
                       engine with `--engine URL`";
        return Err(Error::new(ErrorKind::InvalidInput, "bench", message));
    }
    let route = router.connect(&name).await?;
    route.info.warnings.iter().for_each(warning);
    note(format_args!("measuring the route `{}`", route.pattern));
    Ok(route.info.clone())
}
