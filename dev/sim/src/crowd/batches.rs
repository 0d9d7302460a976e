//! An engine with one batch in flight, as most have. A request that just misses a batch waits for a further round trip.

use std::future::ready;

use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold_core::engine::Left;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Batch, Claim, Client, Engine, Leave, Name, Refresh, Reply, Standing};
use tokio::sync::oneshot;

use super::server::SlowServer;
use super::stage::Stage;

/// Which requests share a batch.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Batches {
    /// No request waits for another, as on Redis.
    Unbatched,
    /// All of them, as on MariaDB.
    Shared,
    /// Names are spread over two lanes, and leaves have batches of their own, as on PostgreSQL.
    Lanes,
}

impl Batches {
    pub(super) fn client(self, stage: &Stage) -> Client {
        if self == Self::Unbatched {
            return stage.client();
        }
        let batchers = [(); 4].map(|()| {
            let executor = stage.executor.clone();
            Batcher::new(usize::MAX, |all| Box::pin(join_all(all)), move |rest| executor.spawn(0, rest))
        });
        stage.start(Client::builder(Batching { server: stage.server.clone(), batches: self, batchers }))
    }
}

#[derive(Debug)]
struct Batching {
    server: SlowServer,
    batches: Batches,
    batchers: [Batcher<Work<()>, ()>; 4],
}

impl Batching {
    fn submit<A: Clone + Send + 'static, T: Send + 'static>(
        &self,
        items: &[A],
        (name, is_leave): (&Name, bool),
        send: fn(&SlowServer, &[A]) -> Reply<T>,
    ) -> Reply<T> {
        let lane = name.as_str().bytes().last().map_or(0, |byte| usize::from(byte % 2));
        let batcher = if self.batches == Batches::Lanes { 2 * lane + usize::from(is_leave) } else { 0 };
        let (server, items, (sender, receiver)) =
            (self.server.clone(), Batch::from(items), oneshot::channel());
        let request =
            ready(()).then(move |()| send(&server, &items)).map(|answers| drop(sender.send(answers)));
        let batch = self.batchers[batcher].submit(Box::pin(request), 1);
        Reply::later(async move {
            batch.await;
            receiver.await.unwrap_or_default()
        })
    }
}

impl Wrapper for Batching {
    fn inner(&self) -> &dyn Engine {
        &self.server
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.submit(claims, (&claims[0].name, false), Engine::join)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.submit(claims, (&claims[0].name, false), Engine::try_claim)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.submit(claims, (&claims[0].claim.name, false), Engine::refresh)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.submit(claims, (&claims[0].claim.name, true), Engine::leave)
    }
}
