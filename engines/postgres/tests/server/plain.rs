//! Clients of the common recipe exclude us, and we exclude them.

use std::sync::Arc;

use leasehold_core::Claim;
use leasehold_testkit::postgres::Postgres as Server;
use leasehold_testkit::scenarios::plain::{self, CriticalSections, PlainClient};
use sqlx::Connection;
use sqlx::postgres::PgConnection;

use crate::world::*;

/// The recipe: deletes what has expired, and puts a row if there is none. Whether that succeeded.
fn plain_lock(server: &Server, name: &str, owner: &str, span: &str) -> bool {
    server.sql("DELETE FROM distributed_locks WHERE expires_at < now()").unwrap();
    let put = format!(
        "INSERT INTO distributed_locks (lock_name, owner_id, expires_at) VALUES ('{name}', '{owner}', now() + '{span}') \
         ON CONFLICT DO NOTHING RETURNING 1"
    );
    server.sql(&put).unwrap() == "1"
}

fn plain_unlock(server: &Server, name: &str, owner: &str) -> bool {
    let end = format!(
        "DELETE FROM distributed_locks WHERE lock_name = '{name}' AND owner_id = '{owner}' RETURNING 1"
    );
    server.sql(&end).unwrap() == "1"
}

struct Plain<'a>(&'a Server);

impl PlainClient for Plain<'_> {
    async fn lock(&mut self, name: &str, span: &str) -> bool {
        plain_lock(self.0, name, "plain", span)
    }

    async fn unlock(&mut self, name: &str) -> bool {
        plain_unlock(self.0, name, "plain")
    }
}

#[tokio::test]
async fn a_plain_client_is_kept_out_by_us() {
    let server = Server::start().unwrap();
    plain::holders_exclude_a_plain_client(&server, try_open, Plain(&server)).await;
}

#[tokio::test]
async fn a_hand_over_is_an_update_of_the_row() {
    let server = Server::start().unwrap();
    let no_gaps = || before_each("INSERT OR DELETE", &server, "RAISE 'there is a gap'");
    plain::handoff_updates_the_row(&server, try_open, no_gaps).await;
}

/// Plain clients wait until a row expires.
#[tokio::test]
async fn a_row_lives_no_longer_than_those_who_are_left() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(Claim { ttl: 3600 * SECOND, ..claim("m", 1) }).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    engine.release(&key("m", 1)).await;
    let soon =
        "SELECT owner_id LIKE '%2' AND expires_at < now() + interval '1 minute' FROM distributed_locks";
    assert_eq!(server.sql(soon).unwrap(), "t");
}

#[tokio::test]
async fn we_are_kept_out_by_a_plain_client_and_follow_it() {
    let server = Server::start().unwrap();
    plain::claims_wait_for_a_plain_client(&server, try_open, Plain(&server)).await;
}

/// leasehold has no locks of such names, and no page ends with them.
#[tokio::test]
async fn rows_with_names_that_we_do_not_allow_hide_no_others() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let names =
        "'', E'a\\t', E'a\\n', 'b', E'b\\t', 'c', repeat('d', 256), repeat('e', 256), 'f', repeat('g', 256)";
    let put = format!(
        "INSERT INTO distributed_locks (lock_name, owner_id, expires_at)
         SELECT name, 'plain', now() + interval '1 hour' FROM unnest(ARRAY[{names}]) name"
    );
    server.sql(&put).unwrap();
    for limit in 1..=10 {
        assert_eq!(listed(&engine, limit).await, ["b", "c", "f"], "{limit} a page");
    }
}

/// Some have made the table without `NOT NULL`.
#[tokio::test]
async fn a_plain_lock_without_an_end_is_held_until_it_is_given_up() {
    let server = Server::start().unwrap();
    let table =
        "CREATE TABLE distributed_locks (lock_name text PRIMARY KEY, owner_id text, expires_at timestamptz,
                                                 created_at timestamptz)";
    server.sql(table).unwrap();
    let locks = client(&server.url(), 10 * SECOND).await;
    for row in ["'plain', NULL", "'plain', 'infinity'", "NULL, NULL"] {
        let put =
            format!("INSERT INTO distributed_locks (lock_name, owner_id, expires_at) VALUES ('m', {row})");
        server.sql(&put).unwrap();
        let mutex = locks.mutex("m").unwrap();
        assert!(mutex.try_lock().await.unwrap().is_none(), "{row}");
        let shown =
            locks.engine().inspect(leasehold_core::Query::exactly(&claim("m", 0).name)).await.unwrap();
        assert!(shown.queues[0].claims[0].is_foreign());
        assert!(shown.queues[0].claims[0].ttl_left.is_zero(), "its end is not known");
        let waits = tokio::spawn(async move { mutex.lock().await });
        until_query(&server, "SELECT count(*) FROM leasehold_claim", "1").await;
        server.sql("DELETE FROM distributed_locks WHERE owner_id IS NULL OR owner_id = 'plain'").unwrap();
        within("it is followed", waits).await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn whose_row_was_deleted_holds_no_more() {
    let server = Server::start().unwrap();
    plain::deleting_the_row_ends_the_hold(&server, try_open, Plain(&server)).await;
}

/// Rows that others have put and not committed cannot be seen, only run into.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_are_not_committed_are_in_nobody_elses_way() {
    const KEPT: usize = 20;
    let server = Server::start().unwrap();
    let locks = client(&server.url(), 600 * SECOND).await;
    let mut plain = PgConnection::connect(&server.url()).await.unwrap();
    let put = format!(
        "BEGIN; INSERT INTO distributed_locks (lock_name, owner_id, expires_at)
                SELECT 'kept ' || nth, 'plain', now() + '1 hour' FROM generate_series(1, {KEPT}) nth"
    );
    sqlx::raw_sql(sqlx::AssertSqlSafe(put)).execute(&mut plain).await.unwrap();
    let names: Vec<_> = (1..=KEPT).map(|nth| format!("kept {nth}")).collect();
    let roll_back = async { sqlx::raw_sql("ROLLBACK").execute(&mut plain).await.unwrap() };
    plain::uncommitted_rows_block_no_others(&locks, &names, roll_back).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn among_plain_clients_nobody_meets_another() {
    // A commit keeps its row locked until it is flushed, and a release that waits 500 ms for the row fails.
    let server = Arc::new(Server::builder().option("fsync", "off").start().unwrap());
    let spawn_plain = |nth: usize, sections: Arc<CriticalSections>| {
        let (server, owner) = (server.clone(), format!("plain {nth}"));
        tokio::task::spawn_blocking(move || {
            for turn in nth..nth + 10 {
                while !plain_lock(&server, &sections.name(turn), &owner, "1 hour") {}
                sections.pass(turn);
                assert!(plain_unlock(&server, &sections.name(turn), &owner));
            }
        })
    };
    plain::mixed_clients_exclude_each_other(&*server, try_open, spawn_plain).await;
}
