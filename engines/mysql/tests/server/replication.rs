//! Replicas, clusters, proxies and several addresses.

use std::net::TcpListener;
use std::time::Duration;

use leasehold_core::engine::Durability;
use leasehold_core::{Claim, Engine, Standing};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};

use crate::proxy::FailoverProxy;
use crate::support::*;

pub(crate) async fn schema_arrives(server: &Server) {
    let versions = "SELECT COUNT(*) FROM leasehold_schema";
    until("the schema is replicated", async || server.run(versions).is_ok_and(|count| count == "1")).await;
}

async fn replicas(flavour: Flavour) {
    let builder = Server::builder().flavour(flavour);
    let primary = builder.clone().primary().option("log-bin", "binlog").start().unwrap();
    primary.run("CREATE USER guest; GRANT ALL ON leasehold.* TO guest").unwrap();
    assert_eq!(open(&primary.url()).await.info().warnings, [""; 0]);
    let replica = builder.start_replica_of(&primary).unwrap();
    schema_arrives(&replica).await;
    replica.run("SET GLOBAL read_only = OFF").unwrap();

    let engine = open(&primary.url()).await;
    assert_eq!(engine.info().durability, Durability::AsyncReplicated);
    assert!(engine.info().warnings[0].contains("replica"), "{:?}", engine.info().warnings);
    token(&engine.join_one(claim("m", 1)).await);
    assert_eq!(open(&url_of(&primary, "guest")).await.info().warnings.len(), 1);
    for user in ["root", "guest"] {
        let message = refused(&url_of(&replica, user)).await;
        assert!(message.contains("is a replica"), "{message}");
    }
    replica.run("STOP REPLICA").unwrap();
    assert!(refused(&replica.url()).await.contains("is a replica"));
    // Only MariaDB shows a user without privileges that stopped replication is configured.
    match try_open(&url_of(&replica, "guest")).await {
        Ok(engine) if flavour == Flavour::MySql => {
            assert!(engine.info().warnings[0].contains("REPLICATION CLIENT"));
        }
        opened => assert!(opened.unwrap_err().to_string().contains("is a replica")),
    }

    // A silent address and the replica come before the primary.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let before = format!("@{},{},", silent.local_addr().unwrap(), replica.addr());
    let url = format!("{}?timeout=3600s", primary.url().replace('@', &before));
    token(&within("the primary is reached", open(&url)).await.join_one(claim("n", 2)).await);
    assert_eq!(primary.run("SELECT COUNT(*) FROM distributed_locks WHERE lock_name = 'n'").unwrap(), "1");

    // A server whose role is unknown is not used while an earlier one may be the primary.
    let after_silence =
        |user| url_of(&replica, user).replace('@', &format!("@{},", silent.local_addr().unwrap()));
    assert!(try_open(&format!("{}?timeout=2s", after_silence("guest"))).await.unwrap_err().is_transient());

    replica.promote().unwrap();
    for user in ["root", "guest"] {
        drop(open(&format!("{}?timeout=60s", after_silence(user))).await);
    }
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_writable_replica_is_never_used_and_its_primary_warns() {
    replicas(Flavour::MariaDb).await;
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_writable_replica_of_mysql_is_never_used_and_its_primary_warns() {
    replicas(Flavour::MySql).await;
}

#[tokio::test]
async fn tokens_rise_when_a_proxy_moves_the_connection_to_another_server() {
    let servers = [Server::start().unwrap(), Server::start().unwrap()];
    drop(open(&servers[1].url()).await);
    let proxy = FailoverProxy::before(servers[0].addr());
    let engine = open(&format!("mysql://root@{}/leasehold?sslmode=disable", proxy.addr)).await;
    let mut last = token(&engine.join_one(claim("first", 1)).await);
    // The first round uses the batched fast path, and the second the procedure. Each time, the new server's token counter
    // is lower than the old one's.
    for (server, at_least) in [(&servers[1], Duration::ZERO), (&servers[0], SECOND)] {
        proxy.switch_to(server.addr());
        let claims = [2, 3].map(|id| Claim { at_least, ..claim(&format!("m{id}"), id) });
        let next = token(&ask(async || engine.join(&claims).await.remove(0)).await);
        assert!(next > last, "{next} after {last}");
        last = next;
    }
}

/// `read_only` does not stop an administrator's writes.
#[tokio::test]
async fn a_demoted_server_is_refused_even_for_an_administrator() {
    let server = Server::start().unwrap();
    let engines = [open(&server.url()).await, open(&server.url()).await];
    token(&engines[0].join_one(claim("m", 1)).await);
    server.run("SET GLOBAL read_only = ON").unwrap();
    assert!(engines[0].try_join(claim("n", 2)).await.unwrap_err().is_transient());
    assert!(engines[1].try_refresh(&key("m", 1), SECOND).await.unwrap_err().is_transient());
    assert_eq!(server.run("SELECT lock_name FROM distributed_locks").unwrap(), "m");
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn concurrent_joins_on_two_galera_nodes_do_not_exceed_a_capacity() {
    let nodes = Server::builder().start_galera().unwrap();
    let one = open(&format!("{}?timeout=60s", nodes[0].url())).await;
    schema_arrives(&nodes[1]).await;
    let two = open(&format!("{}?timeout=60s", nodes[1].url())).await;
    assert!(one.info().warnings[0].contains("several"), "{:?}", one.info().warnings);
    for round in 0..300_u128 {
        let name = format!("gpu {round}");
        let permit = |id: u128, ttl| Claim { ttl, ..share(&name, 10 * round + id, (1, 2)) };
        // The first permit outlives the others, so admitting them does not change the lock's row.
        token(&ask(async || one.try_join(permit(1, 600 * SECOND)).await).await);
        // Inspecting waits for the other node's commits.
        assert_eq!(two.names(&name, 1).await, [name.as_str()]);
        let (second, third) = tokio::join!(
            ask(async || one.try_join(permit(2, 300 * SECOND)).await),
            ask(async || two.try_join(permit(3, 300 * SECOND)).await),
        );
        let held = [&second, &third].map(|standing| matches!(standing, Standing::Held { .. }));
        let claims = format!(
            "SET wsrep_sync_wait = 1; SELECT HEX(id), held FROM leasehold_claim WHERE name = '{name}'"
        );
        assert!(held[0] != held[1], "{second:?} and {third:?}, stored as {:?}", nodes[0].run(&claims));
    }
}
