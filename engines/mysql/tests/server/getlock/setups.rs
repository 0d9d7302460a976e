//! Odd settings, several databases, replicas, clusters and proxies.

use leasehold_core::{Engine, ErrorKind, Query};
use leasehold_testkit::mariadb::MariaDb as Server;

use super::*;
use crate::proxy::FailoverProxy;
use crate::support::{ahead, claim, key, listed, token, until};

#[tokio::test]
async fn two_databases_share_locks_and_tokens_under_odd_settings() {
    let server = Server::builder().odd().start().unwrap();
    server.run("CREATE DATABASE other; SET GLOBAL sql_select_limit = 0").unwrap();
    let engines = [open(&url(&server)).await, open(&url(&server).replace("/leasehold", "/other")).await];
    let mut last = None;
    for (id, engine) in (1..5).zip(engines.iter().cycle()) {
        let next = Some(token(&engine.join_one(claim("m", id)).await));
        assert!(next > last);
        last = next;
        engine.release(&key("m", id)).await;
    }
    token(&engines[0].join_one(claim("m", 5)).await);
    token(&engines[0].join_one(claim("n", 6)).await);
    assert_eq!(listed(&engines[1], 9).await, ["m", "n"]);
    ahead(&engines[1].join_one(claim("m", 7)).await);
}

#[tokio::test]
async fn listing_fails_where_the_server_does_not_list_locks() {
    let server =
        Server::builder().option("plugin-load", "").option("performance-schema", "OFF").start().unwrap();
    let (one, two) = (open(&url(&server)).await, open(&url(&server)).await);
    let held = claim("m", 1);
    token(&one.join_one(&held).await);
    let error = two.inspect(Query { limit: 9, ..Query::default() }, None).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("metadata_lock_info"), "{error}");
    let shown = two.inspect(Query::exactly(&held.name), None).await.unwrap();
    assert!(shown.queues[0].claims[0].is_foreign());
}

#[tokio::test]
async fn locks_are_lost_when_a_proxy_moves_the_connection_to_another_server() {
    let (old, new) = (Server::start().unwrap(), Server::start().unwrap());
    let proxy = FailoverProxy::before(old.addr());
    let by_proxy = format!("mysql+getlock://root@{}?sslmode=disable", proxy.addr);
    let guard = client(&by_proxy).await.mutex("released").unwrap().lock().await.unwrap();
    let locks = Client::builder(open(&by_proxy).await).ttl(6 * SECOND).spawn().unwrap();
    let renewed = locks.mutex("renewed").unwrap().lock().await.unwrap();
    proxy.switch_to(new.addr());
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Lost);
    within("the renewal finds the loss", renewed.lost()).await;
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_replica_is_refused_and_its_primary_warns() {
    let primary = Server::builder().primary().start().unwrap();
    let replica = Server::builder().start_replica_of(&primary).unwrap();
    until("the database is replicated", async || replica.run("DO 0").is_ok()).await;
    let error = try_open(&url(&replica)).await.unwrap_err();
    assert!(error.to_string().contains("is a replica"), "{error}");
    assert!(open(&url(&primary)).await.info().warnings[0].contains("replica"));
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_galera_cluster_is_refused() {
    let nodes = Server::builder().start_galera().unwrap();
    let error = try_open(&url(&nodes[1])).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
}
