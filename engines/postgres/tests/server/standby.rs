//! The synchronous standby is absent, so commits hang until they are cancelled.

use std::fmt::Debug;

use leasehold_core::claim::Manner;
use leasehold_core::engine::Swap;
use leasehold_core::examine::Severity::Warning;
use leasehold_core::{Engine, Name, Outcome, Result};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::postgres::{Pooler, Postgres as Server};

use crate::support::*;

/// Cancels the request's wait for the standby, and asserts that the request fails with an unknown outcome.
async fn assert_unknown<T: Debug>(server: &Server, request: impl Future<Output = Result<T>>) {
    let cancel = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let (error, ()) = tokio::join!(async { request.await.unwrap_err() }, until_query(server, cancel, "1"));
    assert_says(&error.to_string(), "the commit is only local");
    assert!(error.is_transient() && error.outcome() == Outcome::Unknown, "{error:?}");
}

async fn assert_local_commits_are_unknown(is_pooled: bool, setup: &str) {
    let server = Server::builder().fake_clock().option("client_min_messages", "error").start().unwrap();
    server.stop_clock().unwrap();
    server.sql(leasehold_postgres::SCHEMA).unwrap();
    server.sql(setup).unwrap();
    let pooler = is_pooled.then(|| Pooler::before(&server).unwrap());
    let url = pooler.as_ref().map_or_else(|| server.url(), Pooler::url);
    let engine = try_open_in(&url, without_hedges()).await.unwrap();
    stall_commits(&server, true);
    until_commits_stall(&server).await;
    // The second round finds the rows of the first, which the standby still lacks.
    for _ in 0..2 {
        assert_unknown(&server, engine.try_join(claim("m", 1))).await;
        assert_unknown(&server, engine.try_join(claim("m", 2))).await;
        assert_unknown(&server, async { engine.try_claim(&[claim("t", 3)]).await.remove(0) }).await;
        assert_unknown(&server, engine.setting(Some(Swap { expected: None, new: "x".into() }))).await;
    }
    assert_unknown(&server, engine.try_refresh(&key("m", 1), 60 * SECOND)).await;
    let (jobs, name) = (engine.jobs().unwrap(), Name::new("job").unwrap());
    assert_unknown(&server, jobs.swap(&name, None, Some("started"))).await;
    assert_unknown(&server, jobs.read(&name)).await;
    // The last eviction finds no claim, but the standby still lacks its removal.
    for manner in [Manner::Revoke, Manner::Evict, Manner::Evict] {
        assert_unknown(&server, engine.try_leave(&key("t", 3), manner)).await;
    }
    engine.release(&key("m", 2)).await;
    stall_commits(&server, false);
    token(&engine.join_one(claim("m", 1)).await);
    assert_eq!(jobs.read(&name).await.unwrap().unwrap(), "started");
}

#[tokio::test]
async fn a_local_commit_is_an_unknown_outcome() {
    assert_local_commits_are_unknown(false, "").await;
}

#[tokio::test]
async fn a_local_commit_is_an_unknown_outcome_behind_a_pooler() {
    assert_local_commits_are_unknown(true, "").await;
}

#[tokio::test]
async fn a_local_commit_is_an_unknown_outcome_without_the_procedure() {
    // A client does not repair a later version.
    assert_local_commits_are_unknown(
        true,
        "DROP PROCEDURE leasehold_request; UPDATE leasehold_schema SET version = 199",
    )
    .await;
}

#[tokio::test]
async fn a_timeout_names_the_standby_and_leaves_no_server_process() {
    let server = Server::start().unwrap();
    server.sql(leasehold_postgres::SCHEMA).unwrap();
    server
        .sql("INSERT INTO distributed_locks VALUES ('old', 'leasehold:shared', now() - interval '2 days')")
        .unwrap();
    stall_commits(&server, true);
    until_commits_stall(&server).await;
    // The sweep that opening starts does not wait for the standby.
    let engine = open(&server.url()).await;
    assert_eq!(server.sql("SELECT count(*) FROM distributed_locks").unwrap(), "0");
    Findings::of(&engine).await.has("replication", Warning, "synchronous standby that does not confirm");
    let error = engine.try_join(claim("m", 1)).await.unwrap_err();
    assert_says(&error.to_string(), "`synchronous_standby_names = 'missing'`");
    assert_eq!(error.outcome(), Outcome::Unknown);
    until_query(&server, COMMITTING, "0").await;
}
