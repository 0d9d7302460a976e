//! Applies steps to the engines and to the oracles.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::clock::BootClock;
use leasehold_core::engine::{ClockKind, QueueView};
use leasehold_core::{Claim, Clock, Engine, ErrorKind, Meta, Moment, Name, Query, Result, Standing};

use super::operation::{Item, Operation, Subject};
use super::oracle::{Answered, Oracle, Tolerance, claim_id, number};
use super::step::{Request, Step, retain_items};
use super::{Comparison, Precision, Profile};
use crate::events::within;

/// How far a drifting clock may advance during one step.
const DRIFT_MAX: Duration = Duration::from_secs(4);
const TICK: Duration = Duration::from_millis(10);

/// One sequence of steps, on locks and claims that no other sequence uses.
pub(super) struct Run<'a, 'c> {
    comparison: &'a mut Comparison<'c>,
    engines: &'a [Arc<dyn Engine>],
    profile: Profile,
    /// Names the profile and the seed in a panic.
    label: &'a str,
    /// The prefix of the names of its locks.
    prefix: String,
    /// One for each lock.
    pub(super) oracles: Vec<Oracle>,
    /// The lock and number of each claim that may not join again once it has ended.
    used: HashSet<(usize, u32)>,
    /// The steps so far, with the engines' answers.
    pub(super) steps: Vec<Step>,
}

impl<'a, 'c> Run<'a, 'c> {
    pub(super) fn new(
        comparison: &'a mut Comparison<'c>,
        engines: &'a [Arc<dyn Engine>],
        profile: Profile,
        label: &'a str,
    ) -> Self {
        comparison.runs += 1;
        let (info, rounds) = (engines[0].info(), comparison.conditions.precision != Precision::Exact);
        let tolerance = Tolerance {
            coarse: profile.is_coarse(),
            slack: Duration::from_millis(rounds.into()),
            // A server knows only the earliest deadline of the whole queue, and the death of another process has no deadline.
            polls_early: rounds || info.notices_death && engines.len() > 1,
            majority: info.majority,
        };
        let prefix = format!("ledger {}/", comparison.runs);
        let oracle = |lock: usize| Oracle::new(Name::new(&format!("{prefix}{lock:02}")).unwrap(), tolerance);
        let oracles = (0..profile.locks()).map(oracle).collect();
        let run = Self {
            comparison,
            engines,
            profile,
            label,
            prefix,
            oracles,
            used: HashSet::new(),
            steps: Vec::new(),
        };
        run.set_clock(Duration::ZERO);
        run
    }

    pub(super) fn now(&self) -> Moment {
        self.comparison.now
    }

    fn set_clock(&self, drift: Duration) {
        (self.comparison.set_clock)(self.now().since(Moment::BOOT) + drift);
    }

    fn drifts(&self) -> bool {
        self.comparison.conditions.precision == Precision::Drifting
    }

    /// Takes one step. The error describes a difference between the engine and the ledger.
    pub(super) async fn step(&mut self, mut step: Step) -> Result<(), String> {
        let event = format!("step {} of {} is answered", self.steps.len(), self.label);
        let outcome = within(&event, self.apply(&mut step)).await;
        self.steps.push(step);
        outcome
    }

    async fn apply(&mut self, step: &mut Step) -> Result<(), String> {
        if self.drifts() {
            self.set_clock(Duration::ZERO);
        }
        match step {
            Step::Inspect(engine) => return self.inspect(*engine).await,
            Step::Advance(span) => self.advance(*span).await,
            Step::Send(requests) => self.send(requests).await?,
        }
        // Leaves have no answer, so only the queue shows in which order they were applied.
        if self.oracles.iter().any(Oracle::is_ambiguous) {
            self.inspect(self.steps.len() % self.engines.len()).await?;
        }
        Ok(())
    }

    async fn advance(&mut self, span: Duration) {
        let info = self.engines[0].info();
        // A listing waits for the servers that a majority did not wait for, which would otherwise get a request at the later time.
        // An observing engine starts to count a TTL when it first sees another engine's renewal.
        if info.majority || info.clock == ClockKind::Observed && self.engines.len() > 1 {
            for engine in self.engines {
                self.list(&**engine).await;
            }
        }
        self.comparison.now = self.now() + span;
        self.set_clock(Duration::ZERO);
    }

    async fn send(&mut self, requests: &mut Vec<Request>) -> Result<(), String> {
        self.omit_ended_claims(requests);
        let batch = |request: &Request| request.items.iter().map(|item| (*item, self.claim(item))).collect();
        let batches: Vec<Vec<(Item, Claim)>> = requests.iter().map(batch).collect();
        // All requests start in one turn of the runtime, so that an engine can batch them.
        let calls = join_all(requests.iter().zip(&batches).map(|(request, batch)| self.call(request, batch)));
        let answers = tokio::select! {
            answers = tokio::task::coop::unconstrained(calls) => answers,
            never = self.drift(), if self.drifts() => match never {},
        };
        requests.iter_mut().zip(answers).for_each(|(request, answers)| request.answers = answers);

        let mut by_lock: Vec<Vec<Answered<'_>>> = self.oracles.iter().map(|_| Vec::new()).collect();
        for (caller, (request, batch)) in requests.iter().zip(&batches).enumerate() {
            for (item, answer) in batch.iter().zip(&request.answers) {
                by_lock[item.0.lock].push(Answered { caller, operation: request.operation, item, answer });
            }
        }
        self.check_each(|lock, oracle, now| oracle.check_answers(now, &by_lock[lock]))
    }

    /// Omits the join of a claim that has ended, because a client never sends one. Shrinking can turn a repeated join into that.
    fn omit_ended_claims(&mut self, requests: &mut Vec<Request>) {
        if self.profile == Profile::ReusedIds {
            return;
        }
        retain_items(requests, |operation, item| {
            operation.subject() != Subject::Arriving
                || !self.used.contains(&(item.lock, item.number))
                || self.oracles[item.lock].live(self.now()).any(|entry| number(entry.id) == item.number)
        });
        // A leave may overtake its join, except where the engine may reorder requests.
        let uses = |operation: Operation| operation.subject() != Subject::Leaving || self.profile.is_coarse();
        let items =
            requests.iter().filter(|request| uses(request.operation)).flat_map(|request| &request.items);
        self.used.extend(items.map(|item| (item.lock, item.number)));
    }

    fn claim(&self, item: &Item) -> Claim {
        let Item { lock, number, weight, capacity, ttl, at_least, .. } = *item;
        let scope = if self.profile == Profile::ReusedIds { 0 } else { lock as u64 };
        let id = claim_id(number, self.comparison.runs << 8 | scope);
        // The SQL engines merge joins only if their owners are equal.
        let owner = if self.profile.is_coarse() { "test".to_owned() } else { id.to_string() };
        let meta = Meta { owner: owner.into(), payload: None };
        Claim {
            name: self.oracles[lock].name.clone(),
            id,
            capacity,
            weight,
            ttl,
            at_least,
            raise: None,
            meta,
        }
    }

    async fn call(&self, request: &Request, batch: &[(Item, Claim)]) -> Vec<Standing> {
        let (engine, operation) = (&*self.engines[request.engine], request.operation);
        let answers: Vec<_> =
            self.ask(async || operation.send(engine, batch).await.into_iter().collect()).await;
        assert_eq!(answers.len(), batch.len(), "{}: each item of a {operation:?} has one answer", self.label);
        answers
    }

    /// Makes a request. `Unavailable` is retried only where faults are injected.
    async fn ask<T>(&self, request: impl AsyncFn() -> Result<T>) -> T {
        loop {
            match request().await {
                Ok(answer) => return answer,
                Err(error) if self.comparison.conditions.faults && error.kind() == ErrorKind::Unavailable => {
                    tokio::task::yield_now().await;
                }
                Err(error) => panic!("step {} of {} failed: {error}", self.steps.len(), self.label),
            }
        }
    }

    /// Advances the clock during a slow step.
    async fn drift(&self) -> Infallible {
        let mut drift = Duration::ZERO;
        loop {
            BootClock.sleep_until(BootClock.now() + TICK).await;
            drift = DRIFT_MAX.min(drift + TICK);
            self.set_clock(drift);
        }
    }

    async fn inspect(&mut self, engine: usize) -> Result<(), String> {
        let mut queues = self.list(&*self.engines[engine]).await;
        let is_ours = |queue: &QueueView| self.oracles.iter().any(|oracle| oracle.name == queue.name);
        if !queues.is_sorted_by(|a, b| a.name < b.name) || !queues.iter().all(is_ours) {
            return Err(format!("the listing is out of order, or has other locks: {queues:?}"));
        }
        if self.comparison.conditions.hides_ids {
            for claim in queues.iter_mut().flat_map(|queue| &mut queue.claims) {
                claim.id = claim.meta.owner.parse().unwrap_or(claim.id);
            }
        }
        self.check_each(|_, oracle, now| oracle.check_listing(now, &queues))
    }

    /// The queues of this run's locks.
    async fn list(&self, engine: &dyn Engine) -> Vec<QueueView> {
        let mut query = Query { prefix: self.prefix.clone(), after: None, limit: self.oracles.len() };
        let mut queues = Vec::new();
        loop {
            let page = self.ask(async || engine.inspect(query.clone(), None).await).await;
            queues.extend(page.queues);
            query.after = page.next;
            if query.after.is_none() {
                return queues;
            }
        }
    }

    fn check_each(
        &mut self,
        check: impl Fn(usize, &mut Oracle, Moment) -> Result<(), String>,
    ) -> Result<(), String> {
        let now = self.now();
        let mut oracles = self.oracles.iter_mut().enumerate();
        oracles.try_for_each(|(lock, oracle)| {
            check(lock, oracle, now).map_err(|why| format!("On lock {lock}, {why}"))
        })
    }
}
