//! Inherited settings and existing tables do not change what the engine's statements mean.

use leasehold_core::{Claim, Engine, ErrorKind, Refresh};
use leasehold_mysql::MySql;
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};

use crate::support::*;

/// Takes, queues for, renews, lists and releases enough locks to use every procedure and batch statement.
pub(crate) async fn use_every_statement(engine: &MySql) {
    let names: Vec<_> = (0..10).map(|n| format!("{}{n}", "x".repeat(100))).collect();
    let claims =
        |first: u128| names.iter().zip(first..).map(|(name, id)| claim(name, id)).collect::<Vec<_>>();
    let renew = async |claims: &[Claim]| {
        let renewal = |claim: &Claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None };
        engine.refresh(&claims.iter().map(renewal).collect::<Vec<_>>()).await
    };
    let leave = async |claims: &[Claim]| {
        let left = engine.leave(&claims.iter().cloned().map(Claim::into_leave).collect::<Vec<_>>()).await;
        left.into_iter().for_each(|left| _ = left.unwrap());
    };
    let (first, holders, waiters) = (claims(100), claims(200), claims(300));
    for held in engine.join(&first).await.into_iter().chain(renew(&first).await) {
        token(&held.unwrap());
    }
    assert_eq!(listed(engine, 3).await, names);
    leave(&first).await;
    token(&engine.join_one(claim("single", 1)).await);
    engine.release(&key("single", 1)).await;
    for held in engine.join(&holders).await {
        token(&held.unwrap());
    }
    for queued in engine.join(&waiters).await.into_iter().chain(renew(&waiters).await) {
        assert_eq!(ahead(&queued.unwrap()), 1);
    }
    leave(&holders).await;
    for held in renew(&waiters).await {
        token(&held.unwrap());
    }
    leave(&waiters).await;
    assert_eq!(listed(engine, 3).await, [""; 0]);
}

#[tokio::test]
async fn unusual_settings_do_not_affect_any_statement() {
    let server = Server::builder().odd().start().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    assert_eq!(engine.info().warnings, [""; 0]);
    use_every_statement(&engine).await;
    server
        .run(
            "CREATE USER guest; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON leasehold.* TO guest;
             SET GLOBAL init_connect = 'SET NAMES latin1, sql_select_limit = 0; START TRANSACTION READ ONLY'",
        )
        .unwrap();
    use_every_statement(&try_open_in(&url_of(&server, "guest"), without_hedges()).await.unwrap()).await;
}

async fn existing_tables(flavour: Flavour, owners: &[&str]) {
    let server = Server::builder().flavour(flavour).start().unwrap();
    drop(open(&server.url()).await);
    for owner in owners {
        server.run(&format!("ALTER TABLE distributed_locks MODIFY owner_id {owner} NOT NULL")).unwrap();
        use_every_statement(&try_open_in(&server.url(), without_hedges()).await.unwrap()).await;
    }
    server.run("ALTER TABLE leasehold_note ENGINE = MyISAM").unwrap();
    let error = try_open(&server.url()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(error.to_string().contains("`leasehold_note`"), "{error}");
}

const OWNERS: [&str; 6] = [
    "VARCHAR(255) COLLATE utf8mb4_unicode_ci",
    "VARCHAR(255) COLLATE utf8mb3_general_ci",
    "VARCHAR(255) COLLATE latin1_swedish_ci",
    "VARCHAR(255) COLLATE utf16_general_ci",
    "VARBINARY(255)",
    "VARCHAR(64) COLLATE ascii_bin",
];

#[tokio::test]
async fn existing_tables_may_have_any_collation_but_must_be_innodb() {
    let owners = [&OWNERS[..], &["VARCHAR(255) COLLATE utf8mb4_nopad_bin"]].concat();
    existing_tables(Flavour::MariaDb, &owners).await;
}

#[tokio::test]
#[ignore = "long: needs another server version"]
async fn existing_tables_on_mysql_may_have_any_collation() {
    let owners = [&OWNERS[..], &["VARCHAR(255) COLLATE utf8mb4_0900_bin"]].concat();
    existing_tables(Flavour::MySql, &owners).await;
}

/// MySQL keeps the procedures of schema 102 until an administrator replaces them.
#[tokio::test]
#[ignore = "long: needs another server version"]
async fn procedures_of_schema_102_renew_in_a_table_of_another_collation() {
    let server = Server::builder().flavour(Flavour::MySql).start().unwrap();
    // The engine created these procedures in a session of this character set.
    let dump = include_str!("../../../../dev/compat/fixtures/mysql/dump.sql");
    server.run(&dump.replacen("DELIMITER", "SET NAMES utf8mb4;\nDELIMITER", 1)).unwrap();
    server.run("TRUNCATE distributed_locks; DELETE FROM leasehold_claim").unwrap();
    server.run(&format!("ALTER TABLE distributed_locks MODIFY owner_id {} NOT NULL", OWNERS[0])).unwrap();
    use_every_statement(&try_open_in(&server.url(), without_hedges()).await.unwrap()).await;
    let fell_back =
        "SELECT sum_error_raised > 0 FROM performance_schema.events_errors_summary_global_by_error
                          WHERE error_number = 1267";
    assert_eq!(server.run(fell_back).unwrap(), "1");
}

/// By default, `mariadb-dump` and `mysqldump` leave out procedures.
#[tokio::test]
async fn missing_procedures_are_created_or_named_on_connecting() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    server.run("DROP PROCEDURE leasehold_work; DROP PROCEDURE leasehold_renew").unwrap();
    server
        .run("CREATE USER guest; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON leasehold.* TO guest")
        .unwrap();
    let message = refused(&url_of(&server, "guest")).await;
    assert!(
        message.contains("leasehold_work, leasehold_renew") && message.contains("leasehold schema mysql"),
        "{message}"
    );
    drop(open(&server.url()).await);
    use_every_statement(&try_open_in(&url_of(&server, "guest"), without_hedges()).await.unwrap()).await;
}

/// On Windows, the server has this maximum.
#[tokio::test]
async fn a_lower_maximum_of_the_idle_timeout_is_accepted() {
    let server = Server::builder().option("maximum-wait-timeout", "2147483").start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(share("permits", 1, (1, 2))).await);
    token(&crate::tries::try_one(&engine, claim("m", 2)).await);
    engine.release(&key("permits", 1)).await;
}
