//! Compares the engine with the ledger on random requests, batches and concurrent callers.

use leasehold_testkit::ledger::compare_on;
use leasehold_testkit::redis::Redis as Server;

use crate::world::*;

#[tokio::test]
async fn random_requests_are_answered_as_the_ledger_answers_them() {
    let server = Server::builder().fake_clock().start().unwrap();
    let url = format!("{}?timeout=10m", server.url());
    compare_on(&server, 4, async || try_open_in(&url, without_time_outs()).await.unwrap()).await;
    // Only the fast path of `join_each` uses MSET.
    assert!(server.ask("INFO commandstats").text().contains("cmdstat_mset:"), "no batch reached `join_each`");
}
