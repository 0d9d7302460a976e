//! Worlds in which many separate clients try one mutex, or wait for it with a short timeout, over a link with a fixed delay.
//!
//! The rules are about events, not rates: a try is refused only while another caller has the lock or is getting it, and grants
//! do not keep going to callers that have left.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Client, IfFree, Result, Token};

use super::ITEM;
use super::server::Cost;
use super::stage::Stage;
use crate::check::{Rule, Violation};
use crate::dice::Dice;
use crate::executor::{Executor, True, nanos};
use crate::sample::sample;

const SPAN: Duration = Duration::from_secs(5);
/// The longest pause of a client before each call.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How many grants in a row may go to callers that have left. In a short queue, a caller's plain withdrawal can cross its grant.
const WASTED_MAX: u64 = 3;
const REFUSED_IN_VAIN: &str = "a try was refused, and nobody had the lock or got it";
const GRANTED_IN_VAIN: &str = "grants in a row went to callers that had left";

/// What the callers have seen.
#[derive(Debug, Default)]
struct History {
    /// Each call that got the lock, from its start to the confirmation of its release, in the order of the holds.
    won: Vec<(Range<True>, Token)>,
    /// Each call that found the lock busy.
    refused: Vec<Range<True>>,
    error: Option<String>,
}

/// Runs a seed: tries if it is even, and timeouts if it is odd. With `queues_tries` the engine treats a try as a `join`.
pub(super) fn run(seed: u64, queues_tries: bool) -> Result<(), Violation> {
    let dice = &mut Dice::new(seed, 1);
    let round_trip = dice.span(Duration::from_micros(400), Duration::from_millis(30));
    let timeout = (seed % 2 == 1).then(|| dice.span(round_trip * 8, Duration::from_millis(500)));
    let work = dice.span(Duration::from_millis(10), Duration::from_millis(100));
    let mut stage = Stage::new(seed, Cost { base: Duration::from_micros(100), per_row: Duration::ZERO }, 16);
    (stage.server.delay, stage.server.queues_tries) = (round_trip / 2, queues_tries);
    let history = Arc::new(Mutex::new(History::default()));
    for nth in 0..dice.between(10, 100) {
        let caller = Caller { executor: stage.executor.clone(), client: stage.client(), timeout, work };
        let (history, dice) = (Arc::clone(&history), Dice::new(seed, 10 + nth));
        stage.spawn(async move {
            if let Err(error) = caller.call_until_end(dice, &history).await {
                history.lock().unpoisoned().error = Some(error.to_string());
            }
        });
    }
    stage.run_for(2 * SPAN);
    let mut history = history.lock().unpoisoned();
    history.won.sort_by_key(|(_, token)| *token);
    match &history.error {
        Some(error) => Err(Violation::new(Rule::NoSurprise, error)),
        None if history.won.len() < 2 => Err(Violation::new(Rule::Liveness, "the lock was used only once")),
        None if timeout.is_none() => history.check_refusals(),
        None => history.check_grants(),
    }
}

struct Caller {
    executor: Executor,
    client: Client,
    /// `None` for tries.
    timeout: Option<Duration>,
    work: Duration,
}

impl Caller {
    async fn call_until_end(&self, mut dice: Dice, history: &Mutex<History>) -> Result<()> {
        let (mutex, end) = (self.client.mutex(ITEM)?, self.executor.now() + nanos(SPAN));
        while self.executor.now() < end {
            self.executor.sleep(dice.span(Duration::ZERO, PAUSE_MAX)).await;
            let began = self.executor.now();
            let guard = match self.timeout {
                Some(timeout) => mutex.lock_within(timeout).await.if_free()?,
                None => mutex.try_lock().await.if_free()?,
            };
            let Some(guard) = guard else {
                history.lock().unpoisoned().refused.push(began..self.executor.now());
                continue;
            };
            let token = guard.token();
            self.executor.sleep(self.work).await;
            guard.release().await?;
            history.lock().unpoisoned().won.push((began..self.executor.now(), token));
        }
        Ok(())
    }
}

impl History {
    fn check_refusals(&self) -> Result<(), Violation> {
        let has_winner = |call: &&Range<True>| {
            self.won.iter().any(|(won, _)| won.start <= call.end && call.start <= won.end)
        };
        self.refused
            .iter()
            .find(|call| !has_winner(call))
            .map_or(Ok(()), |call| Err(Violation::at(call.end, Rule::Liveness, REFUSED_IN_VAIN)))
    }

    /// The ledger's tokens are consecutive, so a gap between two holds counts the grants that no caller used.
    fn check_grants(&self) -> Result<(), Violation> {
        for pair in self.won.windows(2) {
            let wasted = pair[1].1.get() - pair[0].1.get() - 1;
            if wasted > WASTED_MAX {
                let what = format!("{wasted} {GRANTED_IN_VAIN}");
                return Err(Violation::at(pair[0].0.end, Rule::Liveness, what));
            }
        }
        Ok(())
    }
}

#[test]
fn a_wanted_lock_is_used_by_tries_and_by_callers_with_timeouts() {
    for seed in sample(0..40, 2) {
        assert_eq!(run(seed, false), Ok(()), "seed {seed}");
    }
}

#[test]
fn an_engine_that_queues_tries_breaks_both_rules() {
    let broken: Vec<_> =
        sample(0..12, 2).filter_map(|seed| run(seed, true).err()).map(|found| found.what).collect();
    for rule in [REFUSED_IN_VAIN, GRANTED_IN_VAIN] {
        assert!(broken.iter().any(|what| what.ends_with(rule)), "{broken:?}");
    }
}
