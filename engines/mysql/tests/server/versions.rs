//! Tables of an earlier release are brought up to this one's.

use leasehold_core::Engine;
use leasehold_mysql::SCHEMA;
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};

use crate::support::*;

/// What an earlier release left behind, with a lock held in it: it had fewer procedures, and one that did something else.
async fn earlier_version(server: &Server) {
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

/// By MariaDB's clients themselves. MySQL would forget who may use the procedures: there what is printed does it.
#[tokio::test]
async fn tables_of_an_earlier_release_are_brought_up_and_keep_their_locks() {
    let server = Server::start().unwrap();
    earlier_version(&server).await;
    // Several start at once, as they do after an update.
    let url = server.url();
    let engines = futures_util::future::join_all((0..4).map(|_| open(&url))).await;
    assert_eq!(versions(&server), "1,105");
    assert_eq!(ahead(&engines[0].join_one(claim("old", 2)).await), 1);
    engines[1].release(&key("old", 1)).await;
    token(&engines[0].look(&key("old", 2)).await);
}

#[tokio::test]
async fn what_is_printed_brings_them_up_too() {
    let server = Server::start().unwrap();
    earlier_version(&server).await;
    server.run("CREATE USER clerk; GRANT SELECT ON leasehold_schema TO clerk").unwrap();
    let said = refused(&url_of(&server, "clerk")).await;
    assert!(said.contains("lacks a privilege") && said.contains("`leasehold schema mysql`"), "{said}");
    assert_eq!(versions(&server), "1");
    for _ in 0..2 {
        server.run(SCHEMA).unwrap();
        assert_eq!(versions(&server), "1,105");
    }
    assert_eq!(ahead(&open(&server.url()).await.join_one(claim("old", 2)).await), 1);
}

#[tokio::test]
async fn programs_of_one_era_use_the_same_tables_and_who_may_brings_them_up() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    let by_mariadb = Flavour::chosen().unwrap() == Flavour::MariaDb;
    let mut grants = grants("clerk");
    grants.retain(|grant| by_mariadb || !grant.contains("MariaDB only"));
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
    // MySQL would forget what the clerk may do.
    let brought_up = if by_mariadb { "100,105" } else { "100" };
    for (before, after) in [("199", "199"), ("100", brought_up)] {
        set(before);
        drop(open(&server.url()).await);
        assert_eq!(versions(&server), after);
    }
}
