//! An engine wrapper that defers each request until its reply is polled, so that nodes can be asked one after
//! another.

use std::sync::Arc;

use leasehold_core::engine::{Left, Standing};
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Batch, Claim, Engine, Leave, Refresh, Reply};

use crate::cleanup::look;

/// An engine whose requests leave when their answers are first asked for, not when they are made.
#[derive(Debug)]
pub(crate) struct Sequential(pub(crate) Arc<dyn Engine>);

impl Sequential {
    fn later<A, T>(
        &self,
        items: &[A],
        call: impl FnOnce(&dyn Engine, &[A]) -> Reply<T> + Send + 'static,
    ) -> Reply<T>
    where
        A: Clone + Send + 'static,
        T: Send + 'static,
    {
        let (engine, items) = (Arc::clone(&self.0), Batch::from(items));
        Reply::later(async move {
            let reply = call(&*engine, &items);
            reply.await
        })
    }
}

impl Wrapper for Sequential {
    fn inner(&self) -> &dyn Engine {
        &*self.0
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.later(claims, |engine, claims| engine.join(claims))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.later(claims, |engine, claims| engine.try_claim(claims))
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.later(claims, |engine, claims| engine.refresh(claims))
    }

    /// At once: who drops the answer has left all the same. Some engines send only when they are asked for the answer.
    fn leave_checked(&self, claims: &[Leave]) -> Reply<Left> {
        let mut reply = self.0.leave_checked(claims);
        look(&mut reply).map_or(reply, Reply::ready)
    }
}
