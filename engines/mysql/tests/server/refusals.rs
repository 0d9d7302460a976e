//! Servers, tables and requests that the engine cannot use are refused, with an error that says what to do.

use futures_util::StreamExt;
use leasehold_core::engine::Durability;
use leasehold_core::{Engine, ErrorKind, Hint};
use leasehold_testkit::mariadb::MariaDb as Server;
use mysql_async::prelude::Queryable;

use crate::support::*;

#[tokio::test]
async fn an_incompatible_table_is_reported_by_column_and_left_unchanged() {
    let server = Server::start().unwrap();
    let table = "CREATE TABLE distributed_locks (lock_name varchar(100), owner_id varchar(20), expires_at datetime, \
                 region text NOT NULL) ENGINE = MyISAM";
    server.run(table).unwrap();
    insta::assert_snapshot!(mask_port(&server, &refused(&server.url()).await));
    assert_eq!(server.run("SHOW TABLES").unwrap(), "distributed_locks");
    let rounded = "DROP TABLE distributed_locks; CREATE TABLE distributed_locks (lock_name varbinary(10) PRIMARY KEY, \
                   owner_id varchar(255) NOT NULL, created_at timestamp NOT NULL DEFAULT now(), \
                   expires_at timestamp NOT NULL DEFAULT now() ON UPDATE now())";
    server.run(rounded).unwrap();
    insta::assert_snapshot!(mask_port(&server, &refused(&server.url()).await));
    server.run("ALTER TABLE distributed_locks MODIFY expires_at timestamp(6) NULL").unwrap();
    let message = refused(&server.url()).await;
    assert!(
        message.contains("`expires_at` is timestamp(6), expected timestamp(6) not null: it is nullable"),
        "{message}"
    );
    // A table with compatible columns is used, and its shorter `lock_name` limits the length of names.
    server
        .run("ALTER TABLE distributed_locks MODIFY expires_at timestamp(6) NOT NULL DEFAULT now(6)")
        .unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("ten bytes!", 1)).await);
    let error = engine.try_join(claim("eleven byte", 2)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    insta::assert_snapshot!(error.to_string());
}

#[tokio::test]
async fn tables_of_a_later_release_are_refused() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    server.run("UPDATE leasehold_schema SET version = 201").unwrap();
    insta::assert_snapshot!(mask_port(&server, &refused(&server.url()).await));
}

#[tokio::test]
async fn a_read_only_server_is_reported_and_used_again_later() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    server.run("CREATE USER guest; GRANT ALL ON leasehold.* TO guest").unwrap();
    let engine = open(&url_of(&server, "guest")).await;
    token(&engine.join_one(claim("m", 1)).await);
    server.run("SET GLOBAL read_only = 1").unwrap();
    let error = engine.try_join(claim("n", 2)).await.unwrap_err();
    assert!(error.is_transient());
    insta::assert_snapshot!(mask_port(&server, &error.to_string()));
    insta::assert_snapshot!(mask_port(&server, &refused(&server.url()).await));
    server.run("SET GLOBAL read_only = 0").unwrap();
    let standing = ask(async || engine.try_join(claim("o", 3)).await).await;
    token(&standing);
}

#[tokio::test]
async fn the_connection_limit_is_reported_and_one_connection_suffices() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    server
        .run("CREATE USER guest; GRANT ALL ON leasehold.* TO guest; ALTER USER guest WITH MAX_USER_CONNECTIONS 1")
        .unwrap();
    let locks = client(&url_of(&server, "guest"), 5 * SECOND).await;
    insta::assert_snapshot!(mask_port(&server, &refused(&url_of(&server, "guest")).await));
    let guard = locks.mutex("m").unwrap().lock().await.unwrap();
    let mutex = locks.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await });
    guard.release().await.unwrap();
    within("the next one gets it", waits).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn unusual_server_settings_do_not_break_locking() {
    let server = Server::builder()
        .option("transaction-isolation", "SERIALIZABLE")
        .option("sql-mode", "ORACLE,NO_AUTO_VALUE_ON_ZERO,NO_BACKSLASH_ESCAPES")
        .option("default-time-zone", "+05:30")
        .option("explicit-defaults-for-timestamp", "0")
        .option("innodb-rollback-on-timeout", "1")
        .option("max-statement-time", "0.1")
        .option("character-set-server", "latin1")
        .option("auto-increment-increment", "7")
        .start()
        .unwrap();
    let (one, two) = (open(&server.url()).await, open(&server.url()).await);
    assert!(one.info().warnings.iter().any(|w| w.contains("`auto_increment_increment`")));
    let first = token(&one.join_one(claim("m", 1)).await);
    ahead(&two.join_one(claim("m", 2)).await);
    let mut hints = two.watch(&key("m", 2));
    one.release(&key("m", 1)).await;
    let hint = within("it is told", hints.next()).await;
    assert!(matches!(hint, Some(Hint::Held(second)) if second > first), "{hint:?}");
    // The wait for a locked row lasts longer than this server's `max_statement_time`, which must not cut it short.
    let mut blocker = connect(&server).await;
    let keep = "SET max_statement_time = 0; START TRANSACTION; SELECT 1 FROM distributed_locks FOR UPDATE";
    blocker.query_drop(keep).await.unwrap();
    let error = one.try_join(claim("m", 3)).await.unwrap_err();
    assert!(error.to_string().contains("another transaction has locked a row"), "{error}");
}

#[tokio::test]
async fn unflushed_commits_lower_durability_and_warn() {
    let server = Server::start().unwrap();
    assert_eq!(open(&server.url()).await.info().warnings, [""; 0]);
    server.run("SET GLOBAL innodb_flush_log_at_trx_commit = 0").unwrap();
    let engine = open(&server.url()).await;
    assert_eq!(engine.info().durability, Durability::Volatile);
    insta::assert_debug_snapshot!(engine.info().warnings);
}

#[tokio::test]
async fn statement_based_replication_is_refused() {
    let server =
        Server::builder().option("log-bin", "log-bin").option("binlog-format", "STATEMENT").start().unwrap();
    insta::assert_snapshot!(mask_port(&server, &refused(&server.url()).await));
    server.run("SET GLOBAL binlog_format = 'MIXED'").unwrap();
    server.run("SET GLOBAL sync_binlog = 0").unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("m", 1)).await);
    // Crash recovery rolls back the commits that the binary log lacks.
    assert_eq!(engine.info().durability, Durability::Volatile);
    assert!(engine.info().warnings[0].contains("`sync_binlog`"));
}

#[tokio::test]
async fn an_unstorable_claim_does_not_fail_its_batch() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let mut bad = claim("bad", 2);
    bad.meta.owner = "x".repeat(70_000).into();
    let error = unstorable_claim_fails_alone(&engine, bad).await;
    insta::assert_snapshot!(mask_port(&server, &error.to_string()));
}

#[tokio::test]
async fn a_stopped_server_is_reported_as_unreachable() {
    let server = Server::start().unwrap();
    server.stop().unwrap();
    insta::assert_snapshot!(mask_port(&server, &refused(&server.url()).await));
}
