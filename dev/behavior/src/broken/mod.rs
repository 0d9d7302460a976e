//! Engines that are broken on purpose, each in one way. The contract tests must detect every one.
//!
//! A fault wraps the engine under test and changes its requests or replies, one item at a time.

pub(crate) mod jobs;
pub(crate) mod queue;
pub(crate) mod setting;
pub(crate) mod time;
pub(crate) mod tokens;
pub(crate) mod tries;

use std::collections::HashMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leasehold::job::{Call, JobStore, Records};
use leasehold::{Env, Name, Result};
use leasehold_core::ListingHandle;
use leasehold_core::claim::{Claim, ClaimId, ClaimRef, Leave, Manner, Refresh};
use leasehold_core::engine::Swap;
use leasehold_core::engine::{Batch, Engine, Hints, Left, Page, Query, Refusal, Reply, Standing};
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::sync::Unpoisoned;

const BUSY: Standing = Standing::Refused(Refusal::Busy);

/// Breaks an engine in one way.
pub(crate) type Break = fn(Arc<dyn Engine>, &Env) -> Arc<dyn Engine>;

/// One way of being broken. The methods that a fault does not override forward to the inner engine.
pub(crate) trait Fault: fmt::Debug + Send + Sync + 'static {
    fn join(&self, to: &Inner, claim: Claim) -> impl Future<Output = Result<Standing>> + Send {
        to.join(claim)
    }

    /// By default, `try_claim` has the same faults as `join`.
    fn try_claim(&self, to: &Inner, claim: Claim) -> impl Future<Output = Result<Standing>> + Send {
        async move {
            let leave = Leave { claim: claim.key(), manner: Manner::Evict };
            match self.join(to, claim).await? {
                Standing::Queued { .. } => self.leave(to, leave).await.map(|()| BUSY),
                standing => Ok(standing),
            }
        }
    }

    fn refresh(&self, to: &Inner, ask: Refresh) -> impl Future<Output = Result<Standing>> + Send {
        to.refresh(ask)
    }

    fn leave(&self, to: &Inner, ask: Leave) -> impl Future<Output = Result<()>> + Send {
        to.leave(ask)
    }

    /// By default, this has the same faults as `leave`, and never reports a claim as missing.
    fn leave_and_report(&self, to: &Inner, ask: Leave) -> impl Future<Output = Result<Left>> + Send {
        async move { self.leave(to, ask).await.map(|()| Left::Done) }
    }

    fn watch(&self, to: &Inner, claim: &ClaimRef) -> Hints {
        to.0.watch(claim)
    }

    fn inspect(&self, to: &Inner, query: Query) -> impl Future<Output = Result<Page>> + Send {
        to.inspect(query)
    }

    fn setting(
        &self,
        to: &Inner,
        change: Option<Swap>,
    ) -> impl Future<Output = Result<Option<String>>> + Send {
        to.0.setting(change)
    }

    fn read_job(&self, to: &Inner, name: &Name) -> impl Future<Output = Result<Option<String>>> + Send {
        async move { to.jobs().read(name).await }
    }

    fn swap_job(
        &self,
        to: &Inner,
        name: &Name,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> impl Future<Output = Result<bool>> + Send {
        async move { to.jobs().swap(name, expected, new).await }
    }

    fn list_jobs(&self, to: &Inner, query: &Query) -> impl Future<Output = Result<Records>> + Send {
        async move { to.jobs().list(query, None).await }
    }

    /// Alters the replies to a batch.
    fn answers(&self, _answers: &mut Batch<Result<Standing>>) {}

    /// In which order the items of a batch take effect.
    fn order(&self, items: usize) -> Vec<usize> {
        (0..items).collect()
    }
}

/// The wrapped engine, with methods that send one item at a time.
#[derive(Clone, Debug)]
pub(crate) struct Inner(Arc<dyn Engine>);

impl Inner {
    pub(crate) async fn join(&self, claim: Claim) -> Result<Standing> {
        only(self.0.join(&[claim]).await)
    }

    pub(crate) async fn try_claim(&self, claim: Claim) -> Result<Standing> {
        only(self.0.try_claim(&[claim]).await)
    }

    pub(crate) async fn refresh(&self, ask: Refresh) -> Result<Standing> {
        only(self.0.refresh(&[ask]).await)
    }

    pub(crate) async fn leave(&self, ask: Leave) -> Result<()> {
        only(self.0.leave(&[ask]).await).map(drop)
    }

    pub(crate) async fn inspect(&self, query: Query) -> Result<Page> {
        self.0.inspect(query, None).await
    }

    fn jobs(&self) -> Arc<dyn JobStore> {
        self.0.jobs().expect("faults are put around engines with job records")
    }

    pub(crate) fn ttl_min(&self) -> Duration {
        self.0.info().ttl_min
    }
}

fn only<T>(mut answers: Batch<Result<T>>) -> Result<T> {
    answers.pop().expect("an engine answers each item")
}

/// An engine with a fault.
#[derive(Debug)]
pub(crate) struct Broken<F> {
    fault: Arc<F>,
    inner: Inner,
}

/// Puts a fault around an engine.
pub(crate) fn broken(fault: impl Fault, engine: Arc<dyn Engine>) -> Arc<dyn Engine> {
    Arc::new(Broken { fault: Arc::new(fault), inner: Inner(engine) })
}

/// The usual way to break an engine: wraps it in a fault that has its default state.
pub(crate) fn with<F: Fault + Default>(engine: Arc<dyn Engine>, _env: &Env) -> Arc<dyn Engine> {
    broken(F::default(), engine)
}

impl<F: Fault> Broken<F> {
    fn standings<A, Fut>(&self, batch: &[A], one: fn(Arc<F>, Inner, A) -> Fut) -> Reply<Standing>
    where
        A: Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<Standing>> + Send + 'static,
    {
        let (fault, inner, batch) = (Arc::clone(&self.fault), self.inner.clone(), batch.to_vec());
        Reply::later(async move {
            let mut answers: Vec<Option<Result<Standing>>> = vec![None; batch.len()];
            for at in fault.order(batch.len()) {
                answers[at] = Some(one(Arc::clone(&fault), inner.clone(), batch[at].clone()).await);
            }
            let mut answers = answers.into_iter().map(|a| a.expect("each item has its turn")).collect();
            fault.answers(&mut answers);
            answers
        })
    }
}

impl<F: Fault> Wrapper for Broken<F> {
    fn inner(&self) -> &dyn Engine {
        &*self.inner.0
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.standings(claims, |fault, inner, claim| async move { fault.join(&inner, claim).await })
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.standings(claims, |fault, inner, claim| async move { fault.try_claim(&inner, claim).await })
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.standings(claims, |fault, inner, ask| async move { fault.refresh(&inner, ask).await })
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let (fault, inner, claims) = (Arc::clone(&self.fault), self.inner.clone(), claims.to_vec());
        Reply::later(async move {
            let mut answers = Batch::new();
            for ask in claims {
                answers.push(fault.leave_and_report(&inner, ask).await);
            }
            answers
        })
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.fault.watch(&self.inner, claim)
    }

    fn inspect(&self, query: Query, _: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (fault, inner) = (Arc::clone(&self.fault), self.inner.clone());
        Box::pin(async move { fault.inspect(&inner, query).await })
    }

    fn setting(&self, change: Option<Swap>) -> Pin<Box<dyn Future<Output = Result<Option<String>>> + Send>> {
        let (fault, inner) = (Arc::clone(&self.fault), self.inner.clone());
        Box::pin(async move { fault.setting(&inner, change).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        self.inner.0.jobs()?;
        Some(Arc::new(Self { fault: Arc::clone(&self.fault), inner: self.inner.clone() }))
    }
}

impl<F: Fault> JobStore for Broken<F> {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(self.fault.read_job(&self.inner, name))
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(self.fault.swap_job(&self.inner, name, expected, new))
    }

    fn list<'a>(&'a self, query: &'a Query, _: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(self.fault.list_jobs(&self.inner, query))
    }

    leasehold_core::without!(warning);
}

/// What a fault remembers of claims.
#[derive(Debug)]
pub(crate) struct Memo<T>(Mutex<HashMap<ClaimId, T>>);

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Memo<T> {
    fn lock(&self) -> MutexGuard<'_, HashMap<ClaimId, T>> {
        self.0.lock().unpoisoned()
    }

    pub(crate) fn put(&self, id: ClaimId, value: T) -> Option<T> {
        self.lock().insert(id, value)
    }

    pub(crate) fn get(&self, id: ClaimId) -> Option<T> {
        self.lock().get(&id).cloned()
    }

    pub(crate) fn take(&self, id: ClaimId) -> Option<T> {
        self.lock().remove(&id)
    }

    pub(crate) fn all(&self) -> Vec<T> {
        self.lock().values().cloned().collect()
    }

    /// Returns the value stored for this claim. If there is none, stores `value` first.
    pub(crate) fn first(&self, id: ClaimId, value: impl FnOnce() -> T) -> T {
        self.lock().entry(id).or_insert_with(value).clone()
    }
}
