//! How many requests and statements each operation takes.

use futures_util::future::join_all;
use leasehold_core::claim::{Leave, Manner, Refresh};
use leasehold_core::{Engine, Query};
use leasehold_testkit::postgres::Postgres as Server;
use leasehold_testkit::{forgotten, missing};

use crate::support::*;

#[tokio::test]
async fn uncontended_operations_take_one_request_and_no_notify() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    let (before, installed) = (executed(&server), server.log().len());
    let first = token(&engine.join_one(claim("m", 1)).await);
    assert_eq!(executed(&server), before + 1);
    engine.release(&key("m", 1)).await;
    assert_eq!(executed(&server), before + 2);
    // A lock whose holder has expired also takes one request each, whether that holder was a plain client or leasehold.
    for (id, owner) in [(2, "plain"), (3, "leasehold:00000000000000000000000000000009 1 1 1 1000 dead")] {
        let before = executed(&server);
        let dead =
            format!("INSERT INTO distributed_locks VALUES ('m', '{owner}', now() - interval '1 s', now())");
        server.sql(&dead).unwrap();
        assert!(token(&engine.join_one(claim("m", id)).await) > first);
        engine.release(&key("m", id)).await;
        assert_eq!(executed(&server), before + 2, "{owner}");
    }
    assert_eq!(server.sql("SELECT count(*) FROM distributed_locks").unwrap(), "0");
    // No `NOTIFY` is sent either if the successor is in the same engine. It would be sent after the reply, so the log is
    // checked only once the engine's sessions have closed.
    token(&engine.join_one(claim("m", 4)).await);
    ahead(&engine.join_one(claim("m", 5)).await);
    engine.release(&key("m", 4)).await;
    token(&engine.look(&key("m", 5)).await);
    drop(engine);
    let theirs = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold'";
    until("its sessions are closed", async || server.sql(theirs).unwrap() == "0").await;
    assert!(!server.log()[installed..].contains("pg_notify"));
}

/// This matters because every `leasehold run` connects anew.
#[tokio::test]
async fn connecting_takes_few_requests() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    drop(open(&server.url()).await);
    let sent = || server.log().matches("LOG:  statement: ").count() + executed(&server);
    let before = sent();
    drop(open(&server.url()).await);
    // Four statements check the server's role and set up the session. Five check the tables, raise the token sequence and
    // clean up. Four collect the facts for `info()`.
    assert_eq!(sent() - before, 4 + 5 + 4);
}

#[tokio::test]
async fn a_batch_of_locks_takes_one_request() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    let engine = open(&server.url()).await;
    let before = executed(&server);
    let claims: Vec<_> = (0..100).map(|id| claim(&format!("lock {id}"), id)).collect();
    for standing in engine.join(&claims).await {
        token(&standing.unwrap());
    }
    let leaves: Vec<_> =
        claims.iter().map(|claim| Leave { claim: claim.key(), manner: Manner::Release }).collect();
    for left in engine.leave(&leaves).await {
        left.unwrap();
    }
    assert_eq!(executed(&server), before + 2);
    assert_eq!(server.sql("SELECT count(*) FROM distributed_locks").unwrap(), "0");
}

#[tokio::test]
async fn concurrent_reads_of_single_locks_share_a_statement() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    let engine = open(&server.url()).await;
    let claims: Vec<_> = (1..=50).map(|id| claim(&id.to_string(), id)).collect();
    engine.join(&claims[..25]).await;
    let (before, twice) = (executed(&server), claims.iter().chain(&claims));
    let pages = join_all(twice.clone().map(|claim| engine.inspect(Query::exactly(&claim.name), None))).await;
    assert_eq!(executed(&server), before + 1);
    for (claim, page) in twice.zip(pages) {
        let found: Vec<_> =
            page.unwrap().queues.into_iter().flat_map(|queue| queue.claims).map(|it| it.id).collect();
        assert_eq!(found, Vec::from_iter((claim.id.0 <= 25).then_some(claim.id)));
    }
}

#[tokio::test]
async fn renewal_statements_do_not_grow_with_the_batch() {
    let server = Server::builder()
        .option("shared_preload_libraries", "pg_stat_statements")
        .option("pg_stat_statements.track", "all")
        // PostgreSQL 15 counts only the first execution of a prepared `CALL`.
        .option("pg_stat_statements.track_utility", "off")
        .start()
        .unwrap();
    server.sql("CREATE EXTENSION pg_stat_statements").unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    // This count includes the statements inside the SQL functions.
    let count = "SELECT sum(calls) FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat_statements%'";
    let mut runs = Vec::new();
    for many in [10, 1000] {
        let claims: Vec<_> = (0..many).map(|id| claim(&format!("{many}: {id}"), id)).collect();
        engine.join(&claims).await;
        let renewals: Vec<_> =
            claims.iter().map(|claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None }).collect();
        // Measure twice, because the first renewal also moves each claim from `distributed_locks` into `leasehold_claim`.
        for _ in 0..2 {
            server.sql("SELECT pg_stat_statements_reset()").unwrap();
            for standing in engine.refresh(&renewals).await {
                token(&standing.unwrap());
            }
            let run: u32 = server.sql(count).unwrap().parse().unwrap();
            assert!((1..=20).contains(&run), "{run} statements for {many}");
            runs.push(run);
        }
    }
    assert_eq!(runs[..2], runs[2..]);
}

#[tokio::test]
async fn connecting_deletes_rows_that_expired_a_day_ago() {
    let server = Server::start().unwrap();
    let sql = |statements: &str| server.sql(statements).unwrap();
    let age = |hours: u64| {
        sql(&format!(
            "UPDATE distributed_locks SET expires_at = expires_at - interval '{hours} hours';
             UPDATE leasehold_claim SET deadline = deadline - interval '{hours} hours'"
        ));
    };
    forgotten::is_taken_away(async || open(&server.url()).await, sql, age).await;
}

#[tokio::test]
async fn a_release_reports_a_missing_claim() {
    let server = Server::start().unwrap();
    missing::is_reported(&open(&server.url()).await, |sql| server.sql(sql).unwrap()).await;
}

#[tokio::test]
async fn leaving_the_fast_path_reports_no_released_claim_as_missing() {
    let server = Server::start().unwrap();
    open(&server.url()).await.join(&[share("s", 1, (1, 2)), share("s", 2, (1, 2))]).await;
    let both = "SELECT kind FROM leasehold_line('', 's', '{3}', '{9}', '{1}', '{1}', '{0}', '{x}', '{NULL}', ARRAY[lpad('1', 32, '0')])";
    assert_eq!(server.sql(both).unwrap(), "capacity");
}
