//! A client of the memory engine on a manual clock, and its events.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::observe::{Event, Observer, What};
use leasehold_core::{ClaimRef, Client, Engine, Env, Lease, Manner, Memory};

use super::ManualClock;
use crate::common::queue_lengths;

pub(crate) const TTL: Duration = Duration::from_secs(30);

pub(crate) struct World {
    pub(crate) client: Client,
    clock: Arc<ManualClock>,
    events: Arc<Events>,
}

#[derive(Debug, Default)]
struct Events(Mutex<Vec<What>>);

impl Observer for Events {
    fn observe(&self, event: &Event<'_>) {
        self.0.lock().unwrap().push(event.what);
    }
}

impl World {
    pub(crate) fn new() -> Self {
        Self::on(|memory| memory)
    }

    pub(crate) fn on<E: Engine>(engine: impl FnOnce(Memory) -> E) -> Self {
        let clock = Arc::new(ManualClock::default());
        let (env, events) = (Env { clock: clock.clone(), ..Env::system() }, Arc::new(Events::default()));
        let builder = Client::builder(engine(Memory::new(env.clone()))).env(env).ttl(TTL);
        Self { client: builder.observer(events.clone()).spawn().unwrap(), clock, events }
    }

    pub(crate) fn advance(&self, span: Duration) {
        self.clock.advance(span);
    }

    pub(crate) fn count(&self, event: impl Fn(&What) -> bool) -> usize {
        self.events.0.lock().unwrap().iter().filter(|what| event(what)).count()
    }

    /// The lengths of all queues, in the order of their names.
    pub(crate) async fn queues(&self) -> Vec<usize> {
        queue_lengths(self.client.engine().as_ref()).await
    }

    /// Lets the other tasks of this single-threaded runtime run until the queues have these lengths.
    pub(crate) async fn expect_queues(&self, lengths: &[usize]) {
        for _ in 0..100 {
            if self.queues().await == lengths {
                return;
            }
            tokio::task::yield_now().await;
        }
        assert_eq!(self.queues().await, lengths);
    }

    /// Ends a hold at the engine, and advances the clock past the renewal at which the client finds out.
    pub(crate) async fn evict(&self, lease: &Lease) {
        self.client
            .unlock(ClaimRef { name: lease.name().clone(), id: lease.id() }, Manner::Evict)
            .await
            .unwrap();
        self.advance(TTL * 2 / 5);
    }
}
