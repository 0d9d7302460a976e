//! The same random operations on the ledger and on the engine, with one clock, must give the same answers.
//!
//! [`leasehold_testkit::ledger`] is the comparison. These tests give it a stack's engines and clocks.

mod server;

use std::sync::Arc;
use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::sqlite::{Config, Sqlite};
use leasehold::{Clock, Engine, Env, Moment};
use leasehold_testkit::ledger::{Comparison, Conditions, Precision, Profile, clock_of};
use leasehold_testkit::time::{ManualClock, Timers};

use crate::broken::{queue, time, tokens, with};
use crate::setup::Setup;
use crate::test::{ALONE, ANYONE, PROCESSES, STOPPED_CLOCK, Test, test};
use crate::verdict::{Failure, Verdict, ensure};

use server::LoggingServer;

/// How many seeds of [`Profile::Milliseconds`] a test runs.
const SEEDS: u64 = 70;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("differential", one_engine_does_as_the_ledger)
            .needs(&[ALONE, STOPPED_CLOCK])
            .catches("moves who refreshes to the end", with::<queue::RefreshLosesPlace>)
            .catches("revives the dead", with::<queue::RevivesTheDead>)
            .catches("queues a repeated join twice", with::<queue::JoinQueuesTwice>)
            .catches("renews at the hand-over", with::<time::HandOverRenews>)
            .catches("lets tokens fall", with::<tokens::TokensFall>)
            .catches("repeats tokens", with::<tokens::TokensRepeat>),
        test!("differential", two_engines_on_the_same_data_do_as_the_ledger).needs(&[
            ALONE,
            STOPPED_CLOCK,
            PROCESSES,
            ANYONE,
        ]),
        test!("differential", concurrent_callers_are_answered_as_by_the_ledger).on(server::SCHEMES),
        test!("differential", reused_ids_are_answered_as_by_the_ledger_in_both_modes).on(&["sqlite"]),
    ]
}

async fn one_engine_does_as_the_ledger(setup: Setup) -> Verdict {
    on_one_thread(in_milliseconds(&setup, 1))
}

/// Each request goes to one of two engines, as if from two processes.
async fn two_engines_on_the_same_data_do_as_the_ledger(setup: Setup) -> Verdict {
    on_one_thread(in_milliseconds(&setup, 2))
}

async fn in_milliseconds(setup: &Setup, count: usize) -> Verdict {
    compare(setup, Profile::Milliseconds, SEEDS, async |env| {
        let mut engines = Vec::new();
        for _ in 0..count {
            engines.push(setup.engine_on(env).await?);
        }
        Ok(engines)
    })
    .await
}

/// No URL opens a file in service mode, and the clock of a replica cannot be stopped.
async fn reused_ids_are_answered_as_by_the_ledger_in_both_modes(setup: Setup) -> Verdict {
    on_one_thread(async {
        compare(&setup, Profile::ReusedIds, 8, async |env| Ok(vec![setup.engine_on(env).await?])).await?;
        compare(&setup, Profile::ReusedIds, 1, async |env| {
            let config = Config::new(setup.file("service.db")?).for_service();
            Ok(vec![Arc::new(Sqlite::open(config, env.clone()).await?) as Arc<dyn Engine>])
        })
        .await
    })
}

/// Runs a profile with that many seeds. The engines that `open` returns and the test's own servers share one stopped clock.
async fn compare(
    setup: &Setup,
    profile: Profile,
    seeds: u64,
    open: impl AsyncFnOnce(&Env) -> Verdict<Vec<Arc<dyn Engine>>>,
) -> Verdict {
    let start = Moment::BOOT + Duration::from_secs(1000);
    // Servers count whole milliseconds.
    let clock = Arc::new(ManualClock::new(start, setup.env.clock.wall_micros() / 1000 * 1000));
    let engines = open(&Env { clock: clock.clone(), ..setup.env.clone() }).await?;
    let servers = setup.own_servers();
    let set_clock = |elapsed: Duration| {
        clock.advance((start + elapsed).since(clock.now()));
        for server in &servers {
            server.stop_clock_at(clock.wall_micros()).expect("a test's own server has a fake clock");
        }
    };
    let conditions = Conditions {
        precision: if servers.is_empty() { Precision::Exact } else { Precision::Milliseconds },
        faults: setup.stack.has_faults(),
        hides_ids: setup.stack.is_service(),
    };
    let mut comparison = Comparison::new(conditions, &set_clock);
    for seed in setup.seed..setup.seed + seeds {
        comparison.run(&engines, profile, seed).await.map_err(Failure::Violation)?;
    }
    Ok(())
}

/// The server's log must also show that the requests reached each of the engine's paths for batches.
async fn concurrent_callers_are_answered_as_by_the_ledger(setup: Setup) -> Verdict {
    let logging = LoggingServer::start(setup.stack.scheme())?;
    let url = format!("{}?timeout=10m", logging.url());
    // Short timers fire, so that the backoff before a retry ends. Longer timers never fire, so that nothing times out.
    let env = || Timers::UpTo(Duration::from_millis(100)).on(BootClock);
    let open = async || leasehold::open_on(&url, env()).await.expect("the server is up");
    let set_clock = clock_of(logging.server());
    let conditions = Conditions { precision: Precision::Drifting, ..Conditions::default() };
    let mut comparison = Comparison::new(conditions, &set_clock);
    let seeds = setup.seed..setup.seed + logging.seeds();
    on_one_thread(async { comparison.run_coarse(seeds, open).await.map_err(Failure::Violation) })?;
    let log = logging.log()?;
    for path in logging.batch_paths(setup.stack.scheme()) {
        ensure!(log.contains(path), "no batch reached `{path}`");
    }
    Ok(())
}

/// On one thread, an engine's tasks run only after all requests of a step have started, so it batches them alike in each replay.
fn on_one_thread(test: impl Future<Output = Verdict>) -> Verdict {
    tokio::task::block_in_place(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(test)
    })
}
