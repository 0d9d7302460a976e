//! Upgrading the tables and procedures of an older schema version.

use leasehold_core::Engine;
use leasehold_mysql::SCHEMA;
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};

use crate::support::*;

/// Simulates an older schema version, with one lock held. It lacks one procedure, and has a different
/// `leasehold_work`.
async fn install_old_schema(server: &Server) {
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("old", 1)).await);
    drop(engine);
    server
        .run(
            "DROP PROCEDURE leasehold_follow; DROP PROCEDURE leasehold_work; CREATE PROCEDURE leasehold_work() DO 1;
             UPDATE leasehold_schema SET version = 1",
        )
        .unwrap();
}

fn versions(server: &Server) -> String {
    server.run("SELECT GROUP_CONCAT(version ORDER BY version) FROM leasehold_schema").unwrap()
}

/// On MariaDB, clients upgrade the schema themselves. On MySQL that would drop the grants on the procedures, so an
/// administrator runs the printed script there.
#[tokio::test]
async fn connecting_upgrades_old_tables_and_keeps_their_locks() {
    let server = Server::start().unwrap();
    install_old_schema(&server).await;
    // Several clients start at once, as they do after a deployment.
    let url = server.url();
    let engines = futures_util::future::join_all((0..4).map(|_| open(&url))).await;
    assert_eq!(versions(&server), "1,105");
    assert_eq!(ahead(&engines[0].join_one(claim("old", 2)).await), 1);
    engines[1].release(&key("old", 1)).await;
    token(&engines[0].look(&key("old", 2)).await);
}

#[tokio::test]
async fn the_printed_script_upgrades_old_tables() {
    let server = Server::start().unwrap();
    install_old_schema(&server).await;
    server.run("CREATE USER clerk; GRANT SELECT ON leasehold_schema TO clerk").unwrap();
    let message = refused(&url_of(&server, "clerk")).await;
    assert!(
        message.contains("lacks a privilege") && message.contains("`leasehold schema mysql`"),
        "{message}"
    );
    assert_eq!(versions(&server), "1");
    for _ in 0..2 {
        server.run(&SCHEMA).unwrap();
        assert_eq!(versions(&server), "1,105");
    }
    assert_eq!(ahead(&open(&server.url()).await.join_one(claim("old", 2)).await), 1);
}

#[tokio::test]
async fn compatible_schemas_are_used_and_upgraded_if_permitted() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    let is_mariadb = Flavour::chosen().unwrap() == Flavour::MariaDb;
    let mut grants = grants("clerk");
    grants.retain(|grant| is_mariadb || !grant.contains("MariaDB only"));
    server.run(&format!("CREATE USER clerk; {}", grants.join("\n"))).unwrap();
    let set = |version: &str| {
        server.run(&format!("UPDATE leasehold_schema SET version = {version}")).unwrap();
    };
    set("100");
    let engine = open(&url_of(&server, "clerk")).await;
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    assert_eq!(versions(&server), "100");
    let findings = engine.examine().await.unwrap();
    let outdated =
        findings.iter().find(|finding| finding.check == "schema").and_then(|found| found.warning());
    assert!(outdated.unwrap().contains("`leasehold schema mysql`"));
    // Clients do not upgrade a usable schema on MySQL, because that would drop the grants of `clerk`.
    let upgraded = if is_mariadb { "100,105" } else { "100" };
    for (before, after) in [("199", "199"), ("100", upgraded)] {
        set(before);
        drop(open(&server.url()).await);
        assert_eq!(versions(&server), after);
    }
}
