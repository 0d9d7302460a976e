//! Compares an engine with the ledger on random steps. The conformance suite runs this as its `differential` tests.
//!
//! In each step, the clock advances, the queues are listed, or one or more callers send one request each to the engines. The
//! answers must be linearizable per lock: the ledger must give the same answers for some legal order of the items. A sequence
//! that shows a difference is shrunk. The speed of the machine does not affect the verdict, because the comparison sets the clock.
//!
//! `operation.rs` defines the operations, `workload.rs` generates the steps, `run.rs` takes them, and `oracle.rs` searches for
//! a legal order.

mod operation;
mod oracle;
mod record;
mod run;
mod step;
#[cfg(test)]
mod tests;
mod workload;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::clock::BootClock;
use leasehold_core::{Clock, Engine, Moment};

use self::oracle::Oracle;
pub use self::record::RecordTable;
use self::run::Run;
use self::step::Step;
pub use self::workload::Profile;
use self::workload::Workload;
use crate::server::Server;

const _: () =
    assert!(WAITING_TTL_MAX.as_millis() == 5000, "the profiles keep their steps clear of this deadline");

/// How closely the clock that expires claims follows the ledger's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Precision {
    /// It is the engine's injected clock.
    #[default]
    Exact,
    /// It is the stopped clock of a server that may keep a claim 1 ms longer than it was asked to.
    Milliseconds,
    /// It must advance during a slow step, as PostgreSQL's must for lock timeouts and deadlock detection. It is then up to 4 s
    /// ahead, which only the [coarse](Comparison::run_coarse) profiles tolerate.
    Drifting,
}

/// What a comparison must know about the engines, beyond their `info()`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// How closely their clock follows the ledger's.
    pub precision: Precision,
    /// Faults are injected, so `Unavailable` is retried. Only [`Profile::Milliseconds`] tolerates that.
    pub faults: bool,
    /// A listing shows the claims of other clients under other ids. Only [`Profile::Milliseconds`] tolerates that.
    pub hides_ids: bool,
}

/// A series of runs on one clock, which only moves forward.
pub struct Comparison<'a> {
    conditions: Conditions,
    set_clock: &'a dyn Fn(Duration),
    now: Moment,
    /// How many sequences have run, including those of shrinking.
    runs: u64,
}

impl<'a> Comparison<'a> {
    /// `set_clock` stops the clock that expires claims at the given time after the start.
    pub fn new(conditions: Conditions, set_clock: &'a dyn Fn(Duration)) -> Self {
        Self { conditions, set_clock, now: Moment::BOOT, runs: 0 }
    }

    /// Runs the steps of one seed on one engine, or on two that share their data.
    ///
    /// # Errors
    /// If no legal order of the requests explains the answers. The text has the seed and the shrunk sequence.
    ///
    /// # Panics
    /// If a request fails or hangs.
    ///
    /// # Cancel safety
    /// The claims of a cancelled run stay until they expire. Later runs use other locks.
    pub async fn run(
        &mut self,
        engines: &[Arc<dyn Engine>],
        profile: Profile,
        seed: u64,
    ) -> Result<(), String> {
        let label = format!("profile {profile:?}, seed {seed}");
        let mut workload = Workload::new(profile, seed, self.conditions, engines[0].info(), engines.len());
        let mut run = Run::new(self, engines, profile, &label);
        while let Some(step) = workload.next_step(&run.oracles, run.now()) {
            if let Err(difference) = run.step(step).await {
                let (taken, failure) = (run.steps.len(), (run.steps, difference));
                let (steps, difference) = self.shrink(engines, profile, &label, failure).await;
                let lines: String =
                    steps.iter().enumerate().map(|(at, step)| format!("{at:3}: {step}\n")).collect();
                let left = steps.len();
                return Err(format!(
                    "{label}: a difference after {taken} steps, shrunk to {left}:\n{lines}{difference}"
                ));
            }
        }
        // With concurrent callers these counts depend on the order that the server chose.
        if profile == Profile::Sequential {
            let (holds, handoffs): (Vec<_>, Vec<_>) = run.oracles.iter().map(Oracle::coverage).unzip();
            assert!(
                holds.iter().all(|&holds| holds > 3) && handoffs.iter().sum::<usize>() > 2,
                "{label} tests too little: {holds:?} holds, {handoffs:?} handoffs"
            );
        }
        Ok(())
    }

    /// Runs every coarse profile with every seed, each time on two new engines. Their time passes in multiples of 10 s, and every
    /// TTL is an odd multiple of 5 s. The engines must offer permits and at-least holds, and should have no request timeout.
    ///
    /// # Errors
    /// As [`run`](Self::run), which also describes the panics.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub async fn run_coarse(
        &mut self,
        seeds: Range<u64>,
        open: impl AsyncFn() -> Arc<dyn Engine>,
    ) -> Result<(), String> {
        for seed in seeds {
            for profile in Profile::COARSE {
                self.run(&[open().await, open().await], profile, seed).await?;
            }
        }
        Ok(())
    }

    /// Removes ever smaller pieces of a sequence for as long as a replay still shows a difference. One that depends on a race may
    /// shrink little, but the result is always a sequence that did fail.
    async fn shrink(
        &mut self,
        engines: &[Arc<dyn Engine>],
        profile: Profile,
        label: &str,
        (mut steps, mut difference): (Vec<Step>, String),
    ) -> (Vec<Step>, String) {
        let label = format!("a replay of {label}");
        for count in [64, 16, 4, 1] {
            let mut first = 0;
            'pieces: while first < step::parts(&steps) {
                let mut run = Run::new(self, engines, profile, &label);
                for step in step::without(&steps, first, count) {
                    if let Err(other) = run.step(step).await {
                        (steps, difference) = (run.steps, other);
                        continue 'pieces;
                    }
                }
                first += count;
            }
        }
        (steps, difference)
    }
}

/// Returns a function that stops the fake clock of a server at the given time after the start.
pub fn clock_of(server: &Server) -> impl Fn(Duration) {
    // MariaDB passes wall-clock deadlines to the kernel. They would expire at once if its clock fell behind the machine's.
    let epoch = Duration::from_micros(BootClock.wall_micros()) + Duration::from_secs(3600);
    move |elapsed| server.stop_clock_at((epoch + elapsed).as_micros() as u64).unwrap()
}
