//! Clients that wait for a lock while a test disturbs its servers.

use leasehold_core::{Client, Engine, Error, Guard, Name, Query, Token};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinHandle;

use crate::events::{until, within};

const WAITERS: usize = 4;

/// Waits until `count` claims hold the lock or wait for it.
pub async fn until_queue_has(engine: &dyn Engine, name: &Name, count: usize) {
    until("all claims are in the queue", async || {
        let page = engine.inspect(Query::exactly(name), None).await.unwrap();
        page.queues.first().is_some_and(|queue| queue.name == *name && queue.claims.len() == count)
    })
    .await;
}

/// Four clients that each acquire a mutex and release it.
#[derive(Debug)]
pub struct Waiters {
    first: Token,
    /// In the order of the holds.
    tokens: UnboundedReceiver<Token>,
    releases: Vec<JoinHandle<Result<(), Error>>>,
}

impl Waiters {
    /// Returns once all wait behind `held`. `client` creates a client with its own engine.
    pub async fn behind(held: &Guard, client: impl AsyncFn() -> Client) -> Self {
        let (sender, tokens) = unbounded_channel();
        let mut releases = Vec::new();
        for _ in 0..WAITERS {
            let (client, sender, name) = (client().await, sender.clone(), held.name().clone());
            releases.push(tokio::spawn(async move {
                let guard = client.mutex(name.as_str()).unwrap().lock().await.unwrap();
                sender.send(guard.token()).unwrap();
                guard.release().await
            }));
        }
        until_queue_has(&**client().await.engine(), held.name(), 1 + WAITERS).await;
        Self { first: held.token(), tokens, releases }
    }

    /// Asserts that each gets the lock, with a higher token than the holder before it. Returns the errors of their releases.
    pub async fn served(mut self) -> Vec<Error> {
        let (mut last, mut errors) = (self.first, Vec::new());
        for release in self.releases {
            errors.extend(within("a waiter gets the lock", release).await.unwrap().err());
            let token = self.tokens.recv().await.unwrap();
            assert!(token > last, "{token} after {last}");
            last = token;
        }
        errors
    }
}
