//! MySQL's fast path: the procedure `leasehold_take`, and the statement that releases its locks.

use leasehold_core::engine::Left;
use leasehold_core::examine::Severity;
use leasehold_core::{Claim, Engine, ErrorKind, Manner, Standing};
use leasehold_mysql::{MySql, SCHEMA};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};
use leasehold_testkit::missing;
use mysql_async::prelude::Queryable;

use crate::proxy::{CountingProxy, refusing_proxy};
use crate::support::*;
use crate::tries::{BUSY, try_one};

/// Starts a MySQL server whose clock is stopped, so that the times in its rows do not change.
fn start() -> Server {
    let server = Server::builder().flavour(Flavour::MySql).fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    server
}

/// Opens an engine that never polls, and prepares the statements of its fast path.
async fn open_prepared(url: &str) -> MySql {
    let engine = open(&format!("{url}?sslmode=disable&timeout=60s&listen=off")).await;
    token(&engine.join_one(claim("first", 1)).await);
    engine.release(&key("first", 1)).await;
    engine
}

/// How often clients have called the general procedure directly.
fn general_calls(server: &Server) -> u64 {
    let sql =
        "SELECT COALESCE(SUM(count_star), 0) FROM performance_schema.events_statements_summary_by_digest
                WHERE digest_text LIKE 'CALL `leasehold_work`%'";
    server.run(sql).unwrap().parse().unwrap()
}

/// Locks and releases a new name, and returns how many of the two requests went to the general procedure.
async fn general_calls_of_a_pair(server: &Server, engine: &MySql, id: u128) -> u64 {
    let (before, claim) = (general_calls(server), claim(&id.to_string(), id));
    token(&engine.join_one(&claim).await);
    engine.release(&claim).await;
    general_calls(server) - before
}

/// All rows, without their tokens.
fn rows(server: &Server) -> String {
    let sql = "SELECT * FROM distributed_locks;
               SELECT name, HEX(id), HEX(peer), capacity, weight, ttl, at_least, joined, deadline, keep_until, held, revoked,
                      owner, payload FROM leasehold_claim";
    server.run(sql).unwrap()
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn locks_tries_and_releases_take_one_request_each_and_write_the_usual_rows() {
    let server = start();
    let proxy = CountingProxy::before(server.addr());
    let engine = open_prepared(&format!("mysql://root@{}/leasehold", proxy.addr)).await;
    let (before, long_name) = (proxy.requests(), "'\\🔒".repeat(30));
    let mut last = None;
    for (name, id, terms) in [("m", 10, (1, 1)), (&*long_name, 20, (1000, 1000))] {
        let first = token(&engine.join_one(share(name, id, terms)).await);
        engine.release(&key(name, id)).await;
        let second = token(&try_one(&engine, share(name, id + 1, terms)).await);
        assert!(last < Some(first) && first < second);
        last = Some(second);
        assert_eq!(try_one(&engine, share(name, id + 2, terms)).await, BUSY);
        engine.release(&key(name, id + 1)).await;
    }
    assert_eq!((proxy.requests() - before, general_calls(&server), &*rows(&server)), (10, 0, ""));

    let writer = share("writer", 30, (7, 7));
    token(&engine.join_one(&writer).await);
    let fast = rows(&server);
    engine.release(&writer).await;
    // Without the procedure, the same engine falls back to the general one.
    server.run("DROP PROCEDURE leasehold_take").unwrap();
    token(&engine.join_one(&writer).await);
    assert_eq!((general_calls(&server), rows(&server)), (1, fast));
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn every_other_case_goes_to_the_general_procedure() {
    let server = start();
    let (engine, other) = (open_prepared(&server.url()).await, open_prepared(&server.url()).await);
    let sql = |statements: &str| server.run(statements).unwrap();

    let first = token(&engine.join_one(claim("repeated", 1)).await);
    assert_eq!(token(&engine.join_one(claim("repeated", 1)).await), first);
    // A repeated join must not restore a row that another program has deleted, because that program may have held the lock.
    token(&engine.join_one(claim("lost", 2)).await);
    sql("DELETE FROM distributed_locks WHERE lock_name = 'lost'");
    assert_eq!(engine.join_one(claim("lost", 2)).await, Standing::Gone);

    // A waiter is not overtaken while the lock has no row.
    sql("INSERT INTO distributed_locks VALUES ('queue', 'plain', NOW(6) + INTERVAL 1 HOUR, NOW(6))");
    assert_eq!(ahead(&other.join_one(claim("queue", 3)).await), 1);
    sql("DELETE FROM distributed_locks WHERE lock_name = 'queue'");
    assert_eq!(ahead(&engine.join_one(claim("queue", 4)).await), 1);

    // A release hands the lock to a waiter of which the engine does not know.
    token(&engine.join_one(claim("handoff", 5)).await);
    ahead(&other.join_one(claim("handoff", 6)).await);
    engine.release(&key("handoff", 5)).await;
    assert_eq!(sql("SELECT held FROM leasehold_claim WHERE name = 'handoff'"), "1");

    // A late release leaves the next holder alone, be it a claim or another program.
    engine.release(&key("handoff", 5)).await;
    token(&other.look(&key("handoff", 6)).await);
    token(&engine.join_one(claim("taken over", 7)).await);
    sql("UPDATE distributed_locks SET owner_id = 'plain' WHERE lock_name = 'taken over'");
    engine.release(&key("taken over", 7)).await;
    assert_eq!(try_one(&engine, claim("taken over", 8)).await, BUSY);

    // A minimum hold survives a release by an engine that did not acquire it.
    token(&other.join_one(Claim { at_least: 10 * SECOND, ..claim("minimum hold", 9) }).await);
    engine.release(&key("minimum hold", 9)).await;
    assert_eq!(try_one(&engine, claim("minimum hold", 10)).await, BUSY);

    // An expired claim is reported as missing, and its lock is taken over.
    let expiring = [claim("released late", 11), claim("expired", 12)];
    token(&engine.join_one(&expiring[0]).await);
    let dead = token(&engine.join_one(&expiring[1]).await);
    sql("UPDATE distributed_locks SET expires_at = NOW(6); UPDATE leasehold_claim SET deadline = joined");
    let left = engine.leave(&[expiring[0].clone().into_leave()]).await.remove(0);
    assert_eq!(left.unwrap(), Left::Missing);
    assert!(token(&other.join_one(claim("expired", 13)).await) > dead);

    sql("DELETE FROM distributed_locks; DELETE FROM leasehold_claim");
    missing::is_reported(&engine, sql).await;

    sql(
        "INSERT INTO leasehold_note VALUES ('leasehold: pause', UNIX_TIMESTAMP() * 1000000 + 30000000, '', 0)",
    );
    assert_eq!(ahead(&engine.join_one(claim("paused", 14)).await), 1);
    assert_eq!(try_one(&engine, claim("paused too", 15)).await, BUSY);
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn the_fast_path_skips_a_row_that_another_transaction_has_locked() {
    let server = Server::builder().flavour(Flavour::MySql).start().unwrap();
    let (engine, mut conn) = (open_prepared(&server.url()).await, connect(&server).await);
    token(&engine.join_one(Claim { ttl: 600 * SECOND, ..claim("held", 1) }).await);
    // This transaction has queued a waiter for one lock, and has inserted the row of another.
    let uncommitted = format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN;
         CALL leasehold_work('join', 'read', '', 'held', '{:032x}', 30000000, 1, 1, 0, '', NULL);
         INSERT INTO distributed_locks VALUES ('new', 'plain', NOW(6) + INTERVAL 1 HOUR, NOW(6))",
        2
    );
    conn.query_drop(uncommitted).await.unwrap();
    let errors = [
        engine.try_leave(&key("held", 1), Manner::Release).await.unwrap_err(),
        engine.try_join(claim("new", 3)).await.unwrap_err(),
    ];
    assert!(errors.iter().all(|error| error.to_string().contains("has locked a row")), "{errors:?}");
    // The general path waits with a statement timeout, so only the fast path could have caused a lock timeout.
    let timeouts = "SELECT sum_error_raised FROM performance_schema.events_errors_summary_global_by_error
                     WHERE error_number = 1205";
    assert_eq!(server.run(timeouts).unwrap(), "0");
    conn.query_drop("ROLLBACK").await.unwrap();
    token(&engine.look(&key("held", 1)).await);
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn a_proxy_without_prepared_statements_gets_the_general_procedure() {
    let server = start();
    for (id, statement) in [(10, "CALL leasehold_take"), (20, "DELETE l, c")] {
        let proxy = refusing_proxy(server.addr(), statement, 1295);
        let engine = open_prepared(&format!("mysql://root@{proxy}/leasehold")).await;
        assert_eq!((general_calls_of_a_pair(&server, &engine, id).await, &*rows(&server)), (2, ""));
    }
}

/// The session check fails when `read_only` changes. The server itself lets the superuser write.
#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn both_statements_check_the_session() {
    let server = start();
    let (taking, releasing) = (open_prepared(&server.url()).await, open_prepared(&server.url()).await);
    token(&releasing.join_one(claim("held", 1)).await);
    let before = rows(&server);
    server.run("SET GLOBAL read_only = 1").unwrap();
    for error in [
        taking.try_join(claim("free", 2)).await.unwrap_err(),
        releasing.try_leave(&key("held", 1), Manner::Release).await.unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.to_string().contains("`read_only` has changed"), "{error}");
    }
    assert_eq!(rows(&server), before);
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn the_schema_and_grants_of_earlier_releases_keep_working() {
    let server = start();
    server.run(include_str!("../../../../dev/compat/fixtures/mysql-105/dump.sql")).unwrap();
    let mut grants = grants("clerk");
    grants.retain(|grant| !grant.contains("MariaDB only"));
    server.run(&format!("CREATE USER clerk; {}", grants.join("\n"))).unwrap();
    let clerk = async || open_prepared(&url_of(&server, "clerk")).await;
    let is_advised = async |engine: &MySql| {
        let findings = engine.examine().await.unwrap();
        let schema = findings.iter().find(|finding| finding.check == "schema").unwrap();
        assert_eq!(schema.severity, Severity::Fine);
        schema.message.contains("leasehold_take")
    };
    assert_eq!(general_calls_of_a_pair(&server, &clerk().await, 1).await, 2);
    assert!(is_advised(&clerk().await).await);

    // A backup that blocks the creation of the procedure does not keep a client from locking.
    let mut backup = connect(&server).await;
    backup.query_drop("LOCK INSTANCE FOR BACKUP").await.unwrap();
    assert_eq!(general_calls_of_a_pair(&server, &open_prepared(&server.url()).await, 2).await, 2);
    let impatient = open(&format!("{}?timeout=1s", server.url())).await;
    assert_eq!(general_calls_of_a_pair(&server, &impatient, 8).await, 2);
    backup.query_drop("UNLOCK INSTANCE").await.unwrap();

    // Nor does a proxy that refuses schema changes.
    let proxy = refusing_proxy(server.addr(), "PROCEDURE leasehold_take", 1148);
    let proxied = open_prepared(&format!("mysql://root@{proxy}/leasehold")).await;
    assert_eq!(general_calls_of_a_pair(&server, &proxied, 7).await, 2);

    // A temporary user must not become a definer, because it could then not be dropped.
    server.run("CREATE USER temporary; GRANT ALL ON leasehold.* TO temporary").unwrap();
    assert_eq!(
        general_calls_of_a_pair(&server, &open_prepared(&url_of(&server, "temporary")).await, 9).await,
        2
    );

    // An administrator's client adds the procedure, and leaves the grants on the others.
    assert_eq!(general_calls_of_a_pair(&server, &open_prepared(&server.url()).await, 3).await, 0);
    assert_eq!(general_calls_of_a_pair(&server, &clerk().await, 4).await, 2);
    // With this privilege, the user sees the procedure but still may not call it.
    server.run("GRANT ALTER ROUTINE ON PROCEDURE leasehold_take TO clerk").unwrap();
    assert_eq!(general_calls_of_a_pair(&server, &clerk().await, 5).await, 2);

    let optional = SCHEMA.split('`').find(|text| text.starts_with("GRANT")).unwrap();
    server.run(&optional.replace("USER", "clerk")).unwrap();
    assert_eq!(general_calls_of_a_pair(&server, &clerk().await, 6).await, 0);
    assert!(!is_advised(&clerk().await).await);
}

/// The caller may die before it can roll back.
#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn the_procedure_rolls_back_when_it_fails() {
    let server = start();
    let (engine, mut conn) = (open_prepared(&server.url()).await, connect(&server).await);
    let trigger = "CREATE TRIGGER refuse BEFORE INSERT ON leasehold_claim FOR EACH ROW
                   IF NEW.owner = 'doomed' THEN SIGNAL SQLSTATE '45000'; END IF";
    conn.query_drop(trigger).await.unwrap();
    let call = format!("CALL leasehold_take(FALSE, '', 'm', '{:032x}', 30000000, 1, 'doomed')", 2);
    assert!(conn.query_drop(call).await.unwrap_err().to_string().contains("45000"));
    token(&engine.join_one(claim("m", 3)).await);
}
