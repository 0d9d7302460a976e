//! An engine wrapper that defers each request until its reply is polled, so that nodes can be asked one after
//! another.

use std::sync::Arc;

use leasehold_core::engine::{Left, Standing};
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Batch, Claim, Engine, Leave, Refresh, Reply};

use crate::queue::cleanup::poll_once;

/// An engine that sends a request only when its reply is first polled.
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
        Reply::new(async move {
            let mut reply = call(&*engine, &items);
            reply.answers().await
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

    /// Sends the release at once, even if its future is dropped. The reply is polled once here, because some engines
    /// send a request only when its reply is polled.
    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let mut reply = self.0.leave(claims);
        poll_once(&mut reply).map_or(reply, Reply::ready)
    }
}
