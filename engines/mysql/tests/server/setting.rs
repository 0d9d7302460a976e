//! The lock space's setting.

use leasehold_core::{Engine, ErrorKind};
use leasehold_mysql::SCHEMA;
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};
use leasehold_testkit::setting::compare_and_set;

use crate::replication::schema_arrives;
use crate::support::*;

#[tokio::test]
async fn the_setting_needs_no_further_grant_and_survives_a_crash() {
    let server = Server::start().unwrap();
    server.run(&format!("CREATE USER guest; {}", *SCHEMA)).unwrap();
    server.run(&grants("guest").join("\n")).unwrap();
    let url = url_of(&server, "guest");
    let engine = open(&url).await;
    let value = compare_and_set(&engine, &open(&url).await).await;
    server.kill().unwrap();
    server.restart().unwrap();
    // The existing engine reconnects.
    assert_eq!(engine.setting(None).await.unwrap().as_ref(), Some(&value));
    assert_eq!(open(&url).await.setting(None).await.unwrap(), Some(value));
    server.run("REVOKE SELECT ON leasehold_claim FROM guest").unwrap();
    assert_eq!(engine.setting(None).await.unwrap_err().kind(), ErrorKind::Denied);
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn galera_nodes_agree_on_the_setting() {
    let nodes = Server::builder().start_galera().unwrap();
    let one = open(&format!("{}?timeout=60s", nodes[0].url())).await;
    schema_arrives(&nodes[1]).await;
    compare_and_set(&one, &open(&format!("{}?timeout=60s", nodes[1].url())).await).await;
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn mysql_stores_the_setting_without_lowering_its_token_counter() {
    let server = Server::builder().flavour(Flavour::MySql).start().unwrap();
    let (one, two) = (open(&server.url()).await, open(&server.url()).await);
    let before = token(&one.join_one(claim("m", 1)).await);
    one.release(&key("m", 1)).await;
    compare_and_set(&one, &two).await;
    assert!(token(&one.join_one(claim("m", 2)).await) > before);
}
