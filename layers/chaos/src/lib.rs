//! A fault-injection layer that simulates an unreliable network around an engine. It delays, drops and duplicates
//! requests and hints, and delays and drops replies. A seed determines the faults.
//!
//! This crate is internal to leasehold, so its Rust interface may change in any release.
//!
//! It is meant for tests: every guarantee of an engine must still hold under this layer, although calls take longer.
//! ```
//! # use std::sync::Arc;
//! # use leasehold_core::{Client, Env, Memory, Result};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<()> {
//! use leasehold_chaos::{Chaos, Plan};
//! let engine = Chaos::new(Arc::new(Memory::new(Env::system())), Env::system(), Plan::seeded(7));
//! let locks = Client::new(engine)?;
//! locks.mutex("m")?.lock().await?.release().await
//! # }
//! ```

mod jobs;
mod plan;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use leasehold_core::Batch;
use leasehold_core::claim::{Claim, ClaimRef, Leave, Refresh};
use leasehold_core::engine::{
    Engine, EngineInfo, Hints, Left, ListingHandle, Page, Query, Reply, Standing, Wakeups,
};
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Env, Error, ErrorKind, Outcome, Result};

pub use plan::Plan;
use plan::{Dice, Fate};

/// An engine that injects the faults of a [`Plan`] into another engine. It needs a tokio runtime, because a request
/// continues in its own task even if its reply is dropped.
pub struct Chaos {
    inner: Arc<dyn Engine>,
    env: Env,
    info: EngineInfo,
    dice: Arc<Dice>,
}

impl Chaos {
    /// Wraps an engine.
    pub fn new(inner: Arc<dyn Engine>, env: Env, plan: Plan) -> Self {
        let mut info = inner.info().clone();
        if plan.hint_lost > 0 {
            // Waiters must poll if hints can be lost.
            info.wakeups = Wakeups::Poll;
        }
        Self { inner, env, info, dice: Arc::new(Dice::new(plan)) }
    }

    /// Sends a batch. Its faults are drawn at the call, so that they depend only on the order of the calls.
    fn send<A, T>(
        &self,
        operation: &'static str,
        fate: Fate,
        batch: &[A],
        call: fn(&dyn Engine, &[A]) -> Reply<T>,
    ) -> Reply<T>
    where
        A: Clone + Send + Sync + 'static,
        T: Send + 'static,
    {
        let (inner, items, batch) = (Arc::clone(&self.inner), batch.len(), batch.to_vec());
        let answers = deliver(&self.env, fate, move || {
            let mut reply = call(&*inner, &batch);
            async move { reply.answers().await }
        });
        Reply::new(async move {
            answers
                .await
                .unwrap_or_else(|| (0..items).map(|_| Err(unknown(operation))).collect::<Batch<_>>().into())
        })
    }
}

/// Sends a request with these faults. The result is `None` if the request or its reply is lost, or the runtime shuts down.
fn deliver<C, F>(env: &Env, fate: Fate, call: C) -> impl Future<Output = Option<F::Output>> + use<C, F>
where
    C: Fn() -> F + Send + Sync + 'static,
    F: Future<Output: Send + 'static> + Send,
{
    let (env, call) = (env.clone(), Arc::new(call));
    let journey = tokio::spawn(async move {
        pause(&env, fate.before).await;
        if fate.request_lost {
            return None;
        }
        if let Some(later) = fate.again {
            let (call, env) = (Arc::clone(&call), env.clone());
            tokio::spawn(async move {
                pause(&env, later).await;
                // The reply to the late duplicate is discarded, because the sender uses the first reply.
                drop(call().await);
            });
        }
        let mut answer = call().await;
        if fate.doubled {
            // Use the second reply, because the sender cannot tell which of the two copies was answered.
            answer = call().await;
        }
        pause(&env, fate.after).await;
        (!fate.reply_lost).then_some(answer)
    });
    async move { journey.await.ok().flatten() }
}

async fn pause(env: &Env, span: Duration) {
    if !span.is_zero() {
        env.clock.sleep_until(env.now() + span).await;
    }
}

fn unknown(operation: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, operation, "lost in chaos").with_outcome(Outcome::Unknown)
}

impl Chaos {
    /// Sends a read after a delay, unless it or its reply is lost.
    fn read(
        &self,
        send: impl FnOnce(&dyn Engine) -> Work<Result<Page>> + Send + 'static,
    ) -> Work<Result<Page>> {
        let fate = self.dice.fate();
        let (inner, env) = (Arc::clone(&self.inner), self.env.clone());
        Box::pin(async move {
            pause(&env, fate.before).await;
            if fate.request_lost || fate.reply_lost {
                return Err(unknown("inspect"));
            }
            send(&*inner).await
        })
    }
}

impl Wrapper for Chaos {
    fn inner(&self) -> &dyn Engine {
        &*self.inner
    }

    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.send("join", self.dice.fate(), claims, |engine, claims| engine.join(claims))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.send("join", self.dice.fate(), claims, |engine, claims| engine.try_claim(claims))
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.send("refresh", self.dice.fate(), claims, |engine, claims| engine.refresh(claims))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let fate = self.dice.fate();
        let reply = self.send("leave", fate, claims, |engine, claims| engine.leave(claims));
        // Either copy may find that the other has removed the claim.
        if fate.doubled || fate.again.is_some() { reply.map_each(|_| Left::Done) } else { reply }
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        let (env, dice) = (self.env.clone(), Arc::clone(&self.dice));
        let told = self.inner.watch(claim).then(move |hint| {
            let (env, fate) = (env.clone(), dice.hint());
            async move {
                pause(&env, fate.delay).await;
                stream::iter(std::iter::repeat_n(hint, fate.copies))
            }
        });
        Box::pin(told.flatten())
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let handle = handle.cloned();
        self.read(move |inner| inner.inspect(query, handle.as_ref()))
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(Arc::new(jobs::Jobs {
            inner: self.inner.jobs()?,
            env: self.env.clone(),
            dice: Arc::clone(&self.dice),
        }))
    }
}

impl fmt::Debug for Chaos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Chaos").field("inner", &self.inner).field("dice", &self.dice).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
