//! Fault injection: kills, stops, pauses or partitions one member at a time, so that the others stay available. A seed
//! determines the faults.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::ensemble::{Ensemble, Kind};
use super::running::Servers;
use crate::verdict::note;

/// What is done to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Fault {
    /// It is killed (-9), and started again later.
    Kill,
    /// It is stopped gracefully (SIGTERM), and started again later.
    Stop,
    /// It stands still (SIGSTOP), and goes on later.
    Pause,
    /// The others do not hear it, nor it them, for a while.
    CutOff,
}

/// Which faults are injected, and when.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Each round injects all of them, in a random order.
    pub(crate) faults: Vec<Fault>,
    /// How much longer a pause lasts than other faults.
    pub(crate) pause_extra: Duration,
    peace_ms: Range<u64>,
    seed: u64,
}

impl Plan {
    pub(crate) fn new(kind: Kind, seed: u64) -> Self {
        let (faults, peace_ms) = if kind.is_service() {
            // Replicas need no time to elect a leader.
            (vec![Fault::Kill, Fault::Stop, Fault::Pause], 500..1_500)
        } else {
            (vec![Fault::Kill, Fault::Pause, Fault::CutOff], PEACE_MS)
        };
        Self { faults, pause_extra: Duration::ZERO, peace_ms, seed }
    }
}

/// How many faults were injected.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FaultCounts {
    pub(crate) kills: usize,
    pub(crate) stops: usize,
    pub(crate) pauses: usize,
    pub(crate) cuts: usize,
    /// How many of them hit the leader.
    pub(crate) leaders: usize,
}

impl FaultCounts {
    pub(crate) fn total(&self) -> usize {
        self.kills + self.stops + self.pauses + self.cuts
    }
}

/// The pause between two faults, and how long each fault lasts, in milliseconds.
const PEACE_MS: Range<u64> = 1_500..4_000;
const TROUBLE_MS: Range<u64> = 500..3_000;

/// The longest time from the start of one fault to the start of the next, not counting a server's restart.
pub(crate) const FAULT_INTERVAL_MAX: Duration = Duration::from_millis(PEACE_MS.end + TROUBLE_MS.end);

/// An ensemble whose members fail one after the other, until [`peace`](Self::peace).
pub(crate) struct FaultInjector {
    pub(crate) ensemble: Arc<dyn Ensemble>,
    nemesis: Option<(mpsc::Sender<()>, JoinHandle<io::Result<FaultCounts>>)>,
}

impl FaultInjector {
    /// Starts the servers and the fault injection.
    pub(crate) fn start(kind: Kind, plan: Plan) -> io::Result<Self> {
        let ensemble = kind.start()?;
        let (stop, stopped) = mpsc::channel();
        let target = Arc::clone(&ensemble);
        let nemesis = std::thread::spawn(move || inject_faults(&target, &plan, &stopped));
        Ok(Self { ensemble, nemesis: Some((stop, nemesis)) })
    }

    /// Ends the fault injection, and returns how many faults were injected. All members are healthy afterwards. This method
    /// blocks.
    pub(crate) fn peace(&mut self) -> io::Result<FaultCounts> {
        let Some((stop, nemesis)) = self.nemesis.take() else { return Ok(FaultCounts::default()) };
        drop(stop);
        nemesis.join().unwrap_or_else(|_| Err(io::Error::other("the fault injection has panicked")))
    }
}

impl Drop for FaultInjector {
    fn drop(&mut self) {
        if let Err(why) = self.peace() {
            note(&format!("fault injection ended early: {why}"));
        }
    }
}

impl Servers for FaultInjector {
    fn url(&self) -> String {
        self.ensemble.url()
    }
}

/// Injects faults until the sender of `stop` is dropped. All members are healthy when this returns.
fn inject_faults(ensemble: &Arc<dyn Ensemble>, plan: &Plan, stop: &Receiver<()>) -> io::Result<FaultCounts> {
    let mut rng = StdRng::seed_from_u64(plan.seed);
    let mut counts = FaultCounts::default();
    let mut round = Vec::new();
    let wait = |span| !matches!(stop.recv_timeout(span), Err(RecvTimeoutError::Disconnected));
    while wait(Duration::from_millis(rng.random_range(plan.peace_ms.clone()))) {
        if round.is_empty() {
            round.clone_from(&plan.faults);
            round.shuffle(&mut rng);
        }
        let Some(fault) = round.pop() else { continue };
        // Target the leader, if there is one, most of the time and at least once, because its failure is the most
        // disruptive.
        let anyone = rng.random_range(0..ensemble.members().len());
        let leader = ensemble.leader().ok();
        let victim = leader.filter(|_| counts.leaders == 0 || rng.random_bool(0.7)).unwrap_or(anyone);
        let extra = if fault == Fault::Pause { plan.pause_extra } else { Duration::ZERO };
        let span = Duration::from_millis(rng.random_range(TROUBLE_MS)) + extra;
        strike(&**ensemble, fault, victim, &mut counts, || wait(span))?;
        counts.leaders += usize::from(leader == Some(victim));
    }
    Ok(counts)
}

/// Injects one fault, and then ends it.
fn strike(
    ensemble: &dyn Ensemble,
    fault: Fault,
    victim: usize,
    counts: &mut FaultCounts,
    wait: impl FnOnce() -> bool,
) -> io::Result<()> {
    let members = ensemble.members();
    let member = members[victim];
    match fault {
        Fault::Kill => {
            counts.kills += 1;
            member.kill()?;
            wait();
            member.restart()
        }
        Fault::Stop => {
            counts.stops += 1;
            member.stop()?;
            wait();
            member.restart()
        }
        Fault::Pause => {
            counts.pauses += 1;
            member.pause()?;
            wait();
            member.resume()
        }
        Fault::CutOff => {
            counts.cuts += 1;
            ensemble.cut_off(victim)?;
            wait();
            ensemble.join_again(victim)
        }
    }
}
