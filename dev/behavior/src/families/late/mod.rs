//! One [story] is played many times. Each time, a proxy holds back one request and delivers it after a later step or never, or
//! it drops one reply. No holds may overlap, tokens must rise, and no lock may stay blocked.

mod link;
#[cfg(feature = "server")]
mod service;
mod story;

use std::fmt;

use futures_util::{StreamExt, stream};
use leasehold_testkit::proxy::{Trap, Way};

#[cfg(feature = "server")]
use crate::broken::{queue, tokens, with};
use crate::setup::Setup;
use crate::test::Test;
use crate::verdict::{Verdict, ensure, note};
use link::{Link, Route};
use story::{Step, Story};

/// The stacks whose clients connect only to the addresses that they are given.
const WITH_SERVERS: &[&str] = &[
    "consul",
    "dynamodb",
    "etcd",
    "kubernetes",
    "mariadb",
    "mariadb+getlock",
    "mysql",
    "mysql+getlock",
    "postgres",
    "postgres+advisory",
    "redis",
    "redlock",
    "s3",
    "service",
    "service+etcd",
    "service+postgres",
    "service+redis",
    "valkey",
    "zookeeper",
];

/// The most requests of one step that are held back in turn. Only a step that polls has more.
const PER_STEP_MAX: usize = 4;

/// How many cases run at once. They mostly wait.
const CONCURRENT: usize = 32;

/// The cases of the gate.
const SAMPLE: [Case; 6] = [
    Case::request(Step::LocalWaiter, true, Step::Handoff),
    Case::request(Step::BusyReservation, true, Step::Release),
    Case::request(Step::AbandonedWait, false, Step::Release),
    Case::request(Step::FreeTry, false, Step::FreeTry),
    // The first request of this step lists the lock, and the second extends the reservation.
    Case {
        step: Step::Extension,
        trap: Trap { way: Way::ToServer, skip: 1, cuts: true },
        delivery: Some(Step::EndReservation),
    },
    Case { step: Step::Handoff, trap: Trap { way: Way::ToClient, skip: 0, cuts: true }, delivery: None },
];

pub(super) fn tests() -> Vec<Test> {
    let test = |name: &str, route, is_sample: bool| {
        let test = Test::new(format!("late::{name}"), move |setup| Box::pin(run(setup, route, is_sample)));
        if is_sample { test } else { test.long() }
    };
    vec![
        test("a_sample", Route::Direct, true).on(WITH_SERVERS),
        test("every_case", Route::Direct, false).on(WITH_SERVERS),
        test("a_sample_without_client_kill", Route::WithoutKill, true).on(&["redis"]),
        test("every_case_without_client_kill", Route::WithoutKill, false).on(&["redis", "redlock"]),
        #[cfg(feature = "server")]
        test("a_sample", Route::BeforeService, true)
            .on(&["memory"])
            .catches("ousts the holder", with::<queue::OustsHolder>)
            .catches("issues falling tokens", with::<tokens::TokensFall>),
        #[cfg(feature = "server")]
        test("every_case", Route::BeforeService, false).on(&["memory", "record", "sqlite"]),
        #[cfg(feature = "server")]
        test("a_sample_behind_the_service", Route::BehindService, true).on(&["postgres"]),
        #[cfg(feature = "server")]
        test("every_case_behind_the_service", Route::BehindService, false)
            .on(&["etcd", "mariadb", "postgres", "redis"]),
    ]
}

/// One fault in the story.
#[derive(Clone, Copy)]
struct Case {
    /// The trap is set just before this step.
    step: Step,
    trap: Trap,
    /// The step after which the proxy delivers what it has caught; `None` for never.
    delivery: Option<Step>,
}

impl Case {
    /// Holds back the first request of a step.
    const fn request(step: Step, cuts: bool, delivery: Step) -> Self {
        Self { step, trap: Trap { way: Way::ToServer, skip: 0, cuts }, delivery: Some(delivery) }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.trap.way == Way::ToServer { "request" } else { "reply" };
        let how = if self.trap.cuts { "cut" } else { "silent" };
        write!(f, "{:?}/{what}-{}/{how}/", self.step, self.trap.skip)?;
        match self.delivery {
            Some(step) => write!(f, "after-{step:?}"),
            None => f.write_str("never"),
        }
    }
}

async fn run(setup: Setup, route: Route, is_sample: bool) -> Verdict {
    // The timeouts are short, so a busy machine causes further faults.
    setup.expect_faults();
    let mut cases = if is_sample { SAMPLE.to_vec() } else { every_case(&setup, route).await? };
    if let Ok(part) = std::env::var("LEASEHOLD_LATE_CASES") {
        cases.retain(|case| case.to_string().contains(&part));
    }
    let (setup, label) = (&setup, format!("{} ({route:?})", setup.stack));
    // The cases connect one after another, because together they would overload the server until no request is answered in time.
    let mut results = stream::iter(&cases)
        .then(|case| Box::pin(async move { (case, prepare(setup, route, &case.to_string()).await) }))
        .map(async |(case, prepared)| (case, play(prepared, *case).await))
        .buffer_unordered(CONCURRENT);
    let (mut caught, mut failed, mut first) = (0, 0, None);
    while let Some((case, result)) = results.next().await {
        match result {
            Ok(has_caught) => caught += usize::from(has_caught),
            Err(failure) => {
                note(&format!("{label}: {case}: {failure}"));
                failed += 1;
                first.get_or_insert(failure);
            }
        }
    }
    if !is_sample {
        note(&format!(
            "{label}: of {} cases, {failed} fail, and {caught} pass with their fault",
            cases.len()
        ));
    }
    first.map_or(Ok(()), Err)?;
    ensure!(caught > 0, "the proxy has caught nothing in {} cases", cases.len());
    Ok(())
}

/// Plays the story without a fault, to count the requests and replies of each step.
async fn every_case(setup: &Setup, route: Route) -> Verdict<Vec<Case>> {
    let (link, mut story) = prepare(setup, route, "healthy").await?;
    let (steps, mut cases) = (story.steps(), Vec::new());
    for (nth, &step) in steps.iter().enumerate() {
        let before = [Way::ToServer, Way::ToClient].map(|way| (way, link.pieces(way)));
        story.play(step).await?;
        for (way, before) in before {
            let later = if way == Way::ToServer { &steps[nth..] } else { &[] };
            for skip in 0..(link.pieces(way) - before).min(PER_STEP_MAX) {
                for delivery in later.iter().copied().map(Some).chain([None]) {
                    cases.extend([true, false].map(|cuts| Case {
                        step,
                        trap: Trap { way, skip, cuts },
                        delivery,
                    }));
                }
            }
        }
    }
    Ok(cases)
}

async fn prepare<'a>(setup: &'a Setup, route: Route, name: &str) -> Verdict<(Link, Story<'a>)> {
    let link = Link::open(setup, route).await?;
    let story = Story::begin(setup, &link.client, name).await?;
    Ok((link, story))
}

/// Returns whether the proxy has caught something. It may not, because the number of requests depends on timing.
async fn play(prepared: Verdict<(Link, Story<'_>)>, case: Case) -> Verdict<bool> {
    let (link, mut story) = prepared?;
    for step in story.steps() {
        if step == case.step {
            link.set_trap(case.trap);
        }
        story.play(step).await?;
        if Some(step) == case.delivery {
            link.open_trap().await;
        }
    }
    story.play(Step::End).await?;
    Ok(link.has_caught())
}
