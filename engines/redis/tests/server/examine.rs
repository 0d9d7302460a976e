//! `examine` on servers that are misconfigured on purpose.

use leasehold_core::examine::Severity::{Fine, Unknown, Unsafe, Warning};
use leasehold_core::{Claim, Engine, ErrorKind};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

async fn examine(server: &Server, options: &str) -> Findings {
    Findings::of_new(&open(&format!("{}?timeout=60s{options}", server.url())).await).await
}

#[tokio::test]
async fn each_bad_setting_is_found_on_an_open_connection() {
    let server = Server::builder().durable().start().unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    let checks = ["clock", "eviction", "limits", "lock-space", "persistence", "replication", "rights"];
    Findings::of_new(&engine).await.passes(&checks);
    assert_eq!(server.ask("DBSIZE").int(), 0);

    for setting in ["appendonly no", "maxmemory-policy allkeys-lru", "maxmemory 100mb"] {
        server.ask(&format!("CONFIG SET {setting}"));
    }
    let findings = Findings::of(&engine).await;
    findings
        .has("eviction", Unsafe, "noeviction")
        .has("persistence", Warning, "appendonly yes")
        .passes(&["limits"]);

    server.ask("CONFIG SET maxmemory-policy noeviction");
    server.ask("CONFIG SET maxmemory 1");
    Findings::of(&engine).await.has("limits", Warning, "raise `maxmemory`").passes(&["eviction"]);

    let mut admin = server.connect().unwrap();
    admin.command(["CONFIG", "SET", "maxclients", "2"]).unwrap();
    Findings::of(&engine).await.has("limits", Warning, "raise `maxclients`").has(
        "limits",
        Warning,
        "room for 0 more clients",
    );

    admin.command(["REPLICAOF", "127.0.0.1", "0"]).unwrap();
    assert_eq!(engine.examine().await.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_clock_offset_and_a_replica_are_found() {
    let master = Server::builder().fake_clock().start().unwrap();
    let _replica = Server::builder().replica_of(&master).start().unwrap();
    until("it is online", async || master.ask("INFO replication").text().contains("state=online")).await;
    examine(&master, "").await.passes(&["replication"]);
    examine(&master, "&wait_replicas=0").await.has("replication", Warning, "asynchronous replica");
    examine(&master, "&wait_replicas=1").await.passes(&["replication"]);
    examine(&master, "&wait_replicas=2").await.has("replication", Warning, "lower `wait_replicas`");
    master.shift_clock(-3600.0).unwrap();
    examine(&master, "").await.has("clock", Warning, "behind");
}

#[tokio::test]
async fn locks_under_another_prefix_or_in_another_database_are_found() {
    let server = Server::start().unwrap();
    let other = open(&format!("{}?timeout=60s&prefix=other:", server.url())).await;
    server.ask("SET cache x");
    examine(&server, "&db=2").await.has("lock-space", Fine, "database 0").passes(&["lock-space"]);
    for id in [1, 2] {
        other.join_one(Claim { ttl: LONG, ..claim("m", id) }).await;
        examine(&server, "").await.has("lock-space", Warning, "`other:m`");
        examine(&server, "&prefix=other:").await.passes(&["lock-space"]);
    }
    examine(&server, "&db=2").await.has("lock-space", Warning, "database 0");
}

#[tokio::test]
async fn a_check_without_its_permission_names_the_rule() {
    let user = format!("on >secret {}", rights("~lock:"));
    let server = Server::builder().durable().user("app", &user).start().unwrap();
    server.ask("SET cache x");
    let url = format!("redis://app:secret@{}?timeout=60s", server.addr());
    let examine = async || Findings::of_new(&open(&url).await).await;
    examine()
        .await
        .has("persistence", Unknown, "+config|get")
        .has("lock-space", Unknown, "%R~*")
        .passes(&["rights"]);
    server.ask("ACL SETUSER app -hset -time");
    examine().await.has("rights", Warning, "`+time +hset`").has("clock", Unknown, "+time");
    server.ask("ACL SETUSER app -info");
    examine().await.has("rights", Unknown, "+info");
}
