//! Tables of an older schema version are upgraded in place.

use leasehold_core::{Claim, Engine};
use leasehold_postgres::SCHEMA;
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

/// Installs an older schema version, with one lock held.
fn earlier_version(server: &Server) {
    server.sql(SCHEMA).unwrap();
    let lock = "SELECT kind FROM leasehold_work(false, '', '{old}', ARRAY[repeat('0', 31) || '1'], '{1}', '{1}', '{30000000}', \
                '{0}', '{them}', ARRAY[NULL], '{}', '{}', '{}', '{}', '{}', '{}')";
    assert_eq!(server.sql(lock).unwrap(), "held");
    server
        .sql("DROP FUNCTION leasehold_lock, leasehold_unlock; DROP INDEX leasehold_claim_id; UPDATE leasehold_schema SET version = 1")
        .unwrap();
}

#[tokio::test]
async fn upgrading_old_tables_keeps_their_locks() {
    let server = Server::start().unwrap();
    earlier_version(&server);
    let waits = "
        INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, revoked, owner)
        VALUES ('old', 2, lpad('2', 32, '0'), '', 1, 1, '30 s', '0', now(), now() + '30 s', '-infinity', false, '')";
    server.sql(waits).unwrap();
    // Several clients start at once, as they do after a deployment.
    let url = server.url();
    let engines = futures_util::future::join_all((0..4).map(|_| open(&url))).await;
    assert_eq!(server.sql("SELECT version FROM leasehold_schema").unwrap(), "108");
    // A waiter that leaves must not cause a grant while the holder from before the upgrade still has the lock.
    assert_eq!(ahead(&engines[1].join_one(claim("old", 4)).await), 2);
    engines[1].release(&key("old", 4)).await;
    assert_eq!(ahead(&engines[0].look(&key("old", 2)).await), 1);
    assert_eq!(ahead(&engines[0].join_one(claim("old", 3)).await), 2);
    engines[0].release(&key("old", 1)).await;
    assert_eq!(ahead(&engines[0].look(&key("old", 3)).await), 1);
    token(&engines[1].look(&key("old", 2)).await);
}

/// `leasehold_lock` accepts a caller that has drawn its token and inserted the row itself, in the same transaction. It
/// draws again, because another token may have been drawn in between.
#[test]
fn an_overtaken_token_of_the_first_release_is_drawn_again() {
    let server = Server::start().unwrap();
    server.sql(&format!("{SCHEMA} ALTER SEQUENCE leasehold_token RESTART 9")).unwrap();
    let lock = "
        WITH put AS (
            INSERT INTO distributed_locks
            VALUES ('m', 'leasehold:' || repeat('1', 32) || ' 0000000000000007 1 1 3600000000 them', now() + '1 h') RETURNING 1
        )
        SELECT number FROM leasehold_lock('', '{m}', ARRAY[repeat('1', 32)], '{1}', '{1}', '{3600000000}', '{them}')
         WHERE EXISTS (TABLE put)";
    assert_eq!(server.sql(lock).unwrap(), "9");
}

const SCHEMA_106: &str = include_str!("../../../../dev/compat/fixtures/postgres-106/dump.sql");

/// A role that may not upgrade calls the functions directly.
#[tokio::test]
async fn clients_from_before_and_after_an_upgrade_share_locks() {
    let server = Server::start().unwrap();
    server.sql(SCHEMA_106).unwrap();
    let clerk = format!(
        "TRUNCATE distributed_locks, leasehold_claim; CREATE USER clerk; {}",
        grants("clerk").concat()
    );
    server.sql(&clerk).unwrap();
    let old = open(&server.url_of("clerk")).await;
    let permit = |id| Claim { capacity: 2, ..claim("s", id) };
    token(&old.join_one(permit(1)).await);
    token(&old.join_one(permit(2)).await);
    // Without the procedure, a try is a join.
    assert_eq!(ahead(&try_one(&old, permit(3)).await), 2);
    // The first client may not execute the routines that the upgrade adds.
    server.sql("ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON ROUTINES FROM PUBLIC").unwrap();
    let new = open(&server.url()).await;
    assert_eq!(server.sql("SELECT version FROM leasehold_schema").unwrap(), "108");
    assert_eq!(try_one(&new, permit(4)).await, BUSY);
    assert_eq!(ahead(&new.join_one(permit(5)).await), 3);
    old.release(&permit(1)).await;
    let third = token(&old.look(&permit(3)).await);
    assert_eq!(ahead(&open(&server.url_of("clerk")).await.join_one(permit(6)).await), 3);
    old.release(&permit(2)).await;
    assert!(token(&new.look(&permit(5)).await) > third);
    assert_eq!(ahead(&old.look(&permit(6)).await), 2);
}

/// The procedure of schema 107 fails on PostgreSQL 12 and 13, where `.ci/versions` runs this test too.
#[tokio::test]
async fn schema_107_works_with_and_without_an_upgrade() {
    let server = Server::start().unwrap();
    server.sql(include_str!("../../../../dev/compat/fixtures/postgres-107/dump.sql")).unwrap();
    server.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
    let clerk = open(&server.url_of("clerk")).await;
    let first = token(&clerk.join_one(claim("first", 1)).await);
    assert_eq!(server.sql("SELECT version FROM leasehold_schema").unwrap(), "107");

    let owner = open(&server.url()).await;
    assert_eq!(server.sql("SELECT version FROM leasehold_schema").unwrap(), "108");
    assert_eq!(try_one(&owner, claim("first", 2)).await, BUSY);
    assert!(token(&owner.join_one(claim("second", 3)).await) > first);
    assert_eq!(ahead(&clerk.join_one(claim("second", 4)).await), 1);
}

#[tokio::test]
async fn a_client_upgrades_again_after_the_script_of_an_earlier_release() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let function = SCHEMA_106.split_once("CREATE FUNCTION public.leasehold_lock(").unwrap().1;
    let function = function.split_once("END\n$$;").unwrap().0;
    let script = "UPDATE leasehold_schema SET version = 106; CREATE OR REPLACE FUNCTION leasehold_lock(";
    server.sql(&format!("{script}{function} END $$")).unwrap();
    for standing in engine.join(&[claim("m", 1), claim("n", 2)]).await {
        token(&standing.unwrap());
    }
    assert_eq!(server.sql("SELECT version FROM leasehold_schema").unwrap(), "108");
}

#[tokio::test]
async fn compatible_versions_are_used_and_upgraded_if_permitted() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    server.sql(&format!("CREATE ROLE clerk LOGIN; {}", grants("clerk").concat())).unwrap();
    let (owner, clerk) = (server.url(), server.url_of("clerk"));
    for (before, url, after) in [("199", &owner, "199"), ("100", &clerk, "100"), ("100", &owner, "108")] {
        server.sql(&format!("UPDATE leasehold_schema SET version = {before}")).unwrap();
        let engine = open(url).await;
        token(&engine.join_one(claim("m", 1)).await);
        engine.release(&key("m", 1)).await;
        assert_eq!(server.sql("SELECT version FROM leasehold_schema").unwrap(), after);
    }
}

/// New tables in the user's own schema would hide the tables that all other clients use.
#[tokio::test]
async fn tables_are_created_and_upgraded_in_the_existing_schema() {
    let schemas = "SELECT DISTINCT schemaname FROM pg_tables WHERE tablename IN ('distributed_locks', 'leasehold_claim')";
    let server = Server::start().unwrap();
    let plain = "CREATE TABLE distributed_locks (lock_name text PRIMARY KEY, owner_id text NOT NULL,
                                                 expires_at timestamptz NOT NULL, created_at timestamptz NOT NULL)";
    server.sql(plain).unwrap();
    server.sql("CREATE SCHEMA leasehold").unwrap();
    drop(open(&server.url()).await);
    assert_eq!(server.sql(schemas).unwrap(), "public");
    server.sql("UPDATE leasehold_schema SET version = 100").unwrap();
    let engine = open(&server.url()).await;
    assert_eq!(server.sql(schemas).unwrap(), "public");
    // The same holds when an administrator runs the script.
    server.sql(SCHEMA).unwrap();
    assert_eq!(server.sql(schemas).unwrap(), "public");
    token(&engine.join_one(claim("m", 1)).await);
}

#[tokio::test]
async fn concurrent_clients_create_the_tables_once() {
    let server = Server::start().unwrap();
    let url = server.url();
    let engines = futures_util::future::join_all((0..8).map(|_| open(&url))).await;
    for (engine, id) in engines.iter().zip(1..) {
        token(&engine.join_one(claim(&format!("m{id}"), id)).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connecting_waits_for_token_draws_beyond_the_lock_timeout() {
    let server = Server::start().unwrap();
    let url = server.url();
    drop(open(&url).await);
    let opened = std::thread::scope(|scope| {
        let draw = "BEGIN; SELECT pg_advisory_xact_lock_shared(7810774602817235315); SELECT pg_sleep(60)";
        let drawing = scope.spawn(|| server.sql(draw));
        let drawn =
            "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'BEGIN;%' AND wait_event = 'PgSleep'";
        while server.sql(drawn).unwrap() != "1" {}
        let (runtime, url) = (tokio::runtime::Handle::current(), &url);
        let opening = scope.spawn(move || runtime.block_on(try_open(url)));
        let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'advisory' \
                     AND clock_timestamp() - query_start > interval '1 s'";
        while !opening.is_finished() && server.sql(waits).unwrap() != "1" {}
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'BEGIN;%'";
        server.sql(end).unwrap();
        drop(drawing.join().unwrap());
        opening.join().unwrap()
    });
    token(&opened.unwrap().join_one(claim("m", 1)).await);
}

#[tokio::test]
async fn a_denied_upgrade_says_to_ask_an_administrator() {
    let server = Server::start().unwrap();
    earlier_version(&server);
    // PostgreSQL 14 and earlier grant this by default.
    server.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC").unwrap();
    server.sql("CREATE ROLE clerk LOGIN; GRANT SELECT ON leasehold_schema TO clerk").unwrap();
    let message = refused(&server.url_of("clerk")).await;
    insta::assert_snapshot!(message.replace(&server.port().to_string(), "PORT"));
    assert_eq!(server.sql("SELECT version FROM leasehold_schema").unwrap(), "1");
}
