//! A memory engine that does some things only when it is told to.

use std::sync::Arc;

use leasehold_core::ListingHandle;
use leasehold_core::engine::{Alarms, Left};
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Claim, Engine, Env, Leave, Memory, Page, Query, Reply, Result, Standing};
use tokio::sync::{Notify, Semaphore};

/// The engine.
#[derive(Clone, Debug)]
pub(crate) struct Told {
    pub(crate) memory: Memory,
    /// Rings the alarm.
    pub(crate) bell: Arc<Notify>,
    /// How many answers to `join` and `leave` may be given, if not all.
    pub(crate) answers: Option<Arc<Semaphore>>,
}

impl Default for Told {
    fn default() -> Self {
        Self { memory: Memory::new(Env::system()), bell: Arc::default(), answers: None }
    }
}

impl Told {
    fn tell<T: Send + 'static>(&self, reply: Reply<T>) -> Reply<T> {
        let Some(answers) = self.answers.clone() else { return reply };
        Reply::later(connected(
            async move { answers.acquire().await.expect("it is never closed").forget() },
            reply,
        ))
    }
}

/// An answer that comes over a connection, which is opened on the way.
async fn connected<T>(
    opening: impl Future<Output = ()> + Send + 'static,
    reply: impl Future<Output = T>,
) -> T {
    tokio::spawn(opening).await.expect("its runtime goes on");
    reply.await
}

impl Wrapper for Told {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.tell(self.memory.try_claim(claims))
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.tell(self.memory.join(claims))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.tell(self.memory.leave(claims))
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        Box::pin(connected(async {}, self.memory.inspect(query, handle)))
    }

    fn alarms(&self) -> Alarms {
        let bell = Arc::clone(&self.bell);
        Box::pin(futures_util::stream::unfold(bell, async |bell| {
            bell.notified().await;
            Some(((), bell))
        }))
    }
}

/// How many claims stand in each queue.
pub(crate) async fn queue_lengths(engine: &dyn Engine) -> Vec<usize> {
    let page = engine.inspect(Query { limit: 100, ..Query::default() }, None).await.unwrap();
    page.queues.iter().map(|q| q.claims.len()).collect()
}
