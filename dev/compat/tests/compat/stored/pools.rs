//! The pool that fbaa161d stored. Both members are held, one caller waits in their queues, and another for the turnstile.

use std::sync::Arc;

use leasehold::{Client, Engine, IfFree};
use leasehold_testkit::events::until;

use super::engines::{UPTIME, queues, stopped};

/// The lock that orders the callers of these members.
const TURNSTILE: &str = "gpu/0#leasehold-pool-119b1b18";

/// Each lock on which the newcomer has a claim, with the number of claims ahead of it.
async fn positions(engine: &dyn Engine) -> Vec<(String, usize)> {
    let queues = queues(engine).await;
    let positions = queues.iter().filter_map(|queue| {
        let ahead = queue.claims.iter().position(|claim| &*claim.meta.owner == "newcomer")?;
        Some((queue.name.to_string(), ahead))
    });
    positions.collect()
}

/// A new caller gets no member, and waits behind both stored callers. It then withdraws, which leaves the queues as they were.
pub(super) async fn assert_pool_continues(engine: &Arc<dyn Engine>) {
    let client = Client::builder_dyn(engine.clone()).env(stopped(UPTIME)).owner("newcomer").spawn().unwrap();
    let pool = client.pool("gpu", [1, 0]).unwrap();
    assert!(pool.try_lock().await.if_free().unwrap().is_none());
    let until_queued = async |is_queued: bool| {
        until("the pool's queues change", async || positions(&**engine).await.is_empty() != is_queued).await;
        positions(&**engine).await
    };
    tokio::select! {
        guard = pool.lock() => panic!("every member is held, but the newcomer got {guard:?}"),
        positions = until_queued(true) => assert_eq!(positions, [(TURNSTILE.to_owned(), 2)]),
    }
    until_queued(false).await;
}
