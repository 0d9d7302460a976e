//! How many requests what takes.

use leasehold_core::Engine;
use leasehold_core::claim::{Leave, Manner, Refresh};
use leasehold_testkit::postgres::Postgres as Server;
use leasehold_testkit::{forgotten, missing};

use crate::support::*;

#[tokio::test]
async fn a_lock_that_nobody_else_wants_is_one_request_each_and_nobody_is_notified() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    let (before, installed) = (asked(&server), server.log().len());
    let first = token(&engine.join_one(claim("m", 1)).await);
    assert_eq!(asked(&server), before + 1);
    engine.release(&key("m", 1)).await;
    assert_eq!(asked(&server), before + 2);
    // So is one whose holder is dead, whoever that was.
    for (id, owner) in [(2, "plain"), (3, "leasehold:00000000000000000000000000000009 1 1 1 1000 dead")] {
        let before = asked(&server);
        let dead =
            format!("INSERT INTO distributed_locks VALUES ('m', '{owner}', now() - interval '1 s', now())");
        server.sql(&dead).unwrap();
        assert!(token(&engine.join_one(claim("m", id)).await) > first);
        engine.release(&key("m", id)).await;
        assert_eq!(asked(&server), before + 2, "{owner}");
    }
    assert_eq!(server.sql("SELECT count(*) FROM distributed_locks").unwrap(), "0");
    // Nor is anybody where the next one is in the same engine. That would be done behind the answer, so it is looked for
    // once nothing more can come.
    token(&engine.join_one(claim("m", 4)).await);
    ahead(&engine.join_one(claim("m", 5)).await);
    engine.release(&key("m", 4)).await;
    token(&engine.look(&key("m", 5)).await);
    drop(engine);
    let theirs = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold'";
    until("its sessions are closed", async || server.sql(theirs).unwrap() == "0").await;
    assert!(!server.log()[installed..].contains("pg_notify"));
}

/// Each `leasehold run` does it.
#[tokio::test]
async fn to_connect_takes_few_requests() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    drop(open(&server.url()).await);
    let sent = || server.log().matches("LOG:  statement: ").count() + asked(&server);
    let before = sent();
    drop(open(&server.url()).await);
    // To check the server's role and set up; to check the tables, raise the tokens and clean up; and to fill
    // `info()`.
    assert_eq!(sent() - before, 4 + 5 + 4);
}

#[tokio::test]
async fn many_locks_that_come_together_are_one_request() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    let engine = open(&server.url()).await;
    let before = asked(&server);
    let claims: Vec<_> = (0..100).map(|id| claim(&format!("lock {id}"), id)).collect();
    for standing in engine.join(&claims).await {
        token(&standing.unwrap());
    }
    let leaves: Vec<_> =
        claims.iter().map(|claim| Leave { claim: claim.key(), manner: Manner::Release }).collect();
    for left in engine.leave(&leaves).await {
        left.unwrap();
    }
    assert_eq!(asked(&server), before + 2);
    assert_eq!(server.sql("SELECT count(*) FROM distributed_locks").unwrap(), "0");
}

#[tokio::test]
async fn a_thousand_are_renewed_by_as_few_statements_as_ten() {
    let server = Server::builder()
        .option("shared_preload_libraries", "pg_stat_statements")
        .option("pg_stat_statements.track", "all")
        // PostgreSQL 15 counts only the first execution of a prepared `CALL`.
        .option("pg_stat_statements.track_utility", "off")
        .start()
        .unwrap();
    server.sql("CREATE EXTENSION pg_stat_statements").unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    // With those that the functions of the database consist of.
    let count = "SELECT sum(calls) FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat_statements%'";
    let mut runs = Vec::new();
    for many in [10, 1000] {
        let claims: Vec<_> = (0..many).map(|id| claim(&format!("{many}: {id}"), id)).collect();
        engine.join(&claims).await;
        let asks: Vec<_> =
            claims.iter().map(|claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None }).collect();
        // The first time each is moved from its row into the queue.
        for _ in 0..2 {
            server.sql("SELECT pg_stat_statements_reset()").unwrap();
            for standing in engine.refresh(&asks).await {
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
async fn what_the_dead_have_left_for_a_day_is_taken_away_by_who_connects() {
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
async fn a_released_claim_is_not_missing_when_a_join_leaves_the_fast_path() {
    let server = Server::start().unwrap();
    open(&server.url()).await.join(&[share("s", 1, (1, 2)), share("s", 2, (1, 2))]).await;
    let both = "SELECT kind FROM leasehold_line('', 's', '{3}', '{9}', '{1}', '{1}', '{0}', '{x}', '{NULL}', ARRAY[lpad('1', 32, '0')])";
    assert_eq!(server.sql(both).unwrap(), "capacity");
}
