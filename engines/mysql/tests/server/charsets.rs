//! The database's default character set does not matter.

use leasehold_core::ErrorKind;
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};

use crate::settings::use_every_statement;
use crate::support::*;

const OLD_MARIADB: &str = include_str!("../../../../dev/compat/fixtures/mariadb-105/dump.sql");
const OLD_MYSQL: &str = include_str!("../../../../dev/compat/fixtures/mysql-105/dump.sql");

/// Starts a server with the user `clerk`, who may not replace procedures.
fn start(flavour: Flavour) -> Server {
    let server = Server::builder().flavour(flavour).start().unwrap();
    server
        .run("CREATE USER clerk; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON leasehold.* TO clerk")
        .unwrap();
    server
}

/// Replaces the database with one of this character set, and restores the schema of `dump` without its locks.
fn recreate(server: &Server, charset: &str, dump: Option<&str>) {
    server
        .run(&format!("DROP DATABASE leasehold; CREATE DATABASE leasehold CHARACTER SET {charset}"))
        .unwrap();
    if let Some(dump) = dump {
        server.run(dump).unwrap();
        server.run("DELETE FROM distributed_locks; DELETE FROM leasehold_claim").unwrap();
    }
}

async fn works_for(server: &Server, user: &str) {
    let url = format!("{}?timeout=60s", url_of(server, user));
    use_every_statement(&try_open_in(&url, without_hedges()).await.unwrap()).await;
}

#[tokio::test]
async fn a_new_schema_works_in_any_character_set() {
    let server = start(Flavour::MariaDb);
    for charset in ["utf16", "utf32", "binary"] {
        recreate(&server, charset, None);
        works_for(&server, "root").await;
        works_for(&server, "clerk").await;
    }
}

#[tokio::test]
async fn old_procedures_that_a_character_set_breaks_are_replaced_or_refused() {
    let server = start(Flavour::MariaDb);
    for (charset, change, named) in [
        ("ucs2", "DO 0", "ucs2"),
        // Procedures keep the character set that the database had when they were created.
        ("utf16le", "ALTER DATABASE leasehold CHARACTER SET latin1", "utf16le"),
        (
            "latin1",
            "ALTER TABLE distributed_locks MODIFY owner_id VARCHAR(255) CHARACTER SET utf32 NOT NULL",
            "utf32",
        ),
    ] {
        recreate(&server, charset, Some(OLD_MARIADB));
        server.run(change).unwrap();
        let error = try_open(&url_of(&server, "clerk")).await.unwrap_err();
        let message = error.to_string();
        assert_eq!(error.kind(), ErrorKind::Denied, "{message}");
        assert!(message.contains(&format!("character set `{named}`")), "{message}");
        assert!(message.contains("`leasehold schema mysql`"), "{message}");
        works_for(&server, "root").await;
        works_for(&server, "clerk").await;
    }
}

#[tokio::test]
async fn old_procedures_that_work_are_kept() {
    let server = start(Flavour::MariaDb);
    recreate(&server, "latin1", Some(OLD_MARIADB));
    server.run("ALTER DATABASE leasehold CHARACTER SET utf16").unwrap();
    works_for(&server, "clerk").await;
    let mut conn = connect(&server).await;
    let before = status_counter(&mut conn, "Com_create_procedure").await;
    works_for(&server, "root").await;
    assert_eq!(status_counter(&mut conn, "Com_create_procedure").await, before);
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn on_mysql_old_and_new_procedures_work_in_a_wide_character_set() {
    let server = start(Flavour::MySql);
    recreate(&server, "utf16", None);
    works_for(&server, "root").await;
    recreate(&server, "utf16", Some(OLD_MYSQL));
    works_for(&server, "clerk").await;
}
