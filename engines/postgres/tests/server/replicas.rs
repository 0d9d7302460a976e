//! Failovers to real standbys.

use std::net::SocketAddr;

use leasehold_core::{Env, Standing};
use leasehold_postgres::{Postgres, SCHEMA};
use leasehold_testkit::postgres::{Pooler, Postgres as Server};
use leasehold_testkit::sql_failover::{Database, a_crash_keeps_everything};

use crate::support::*;

leasehold_testkit::sql_failover_tests!(Streaming);

struct Streaming;

impl Database for Streaming {
    type Server = Server;
    type Engine = Postgres;
    const PAUSES: &str = "SELECT count(*) FROM leasehold_claim WHERE name = chr(1) || 'pause'";
    const END_PAUSE: &str = "UPDATE leasehold_claim SET keep_until = now() WHERE name = chr(1) || 'pause';
                             UPDATE distributed_locks SET expires_at = now() WHERE owner_id LIKE 'leasehold pause%'";

    fn primary() -> Server {
        // The late writer makes a crash lose every commit that has not waited for the disk.
        let server = Server::builder().option("wal_writer_delay", "10s").start().unwrap();
        server.sql(SCHEMA).unwrap();
        server.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
        server
    }

    fn replica(primary: &Server) -> Server {
        Server::builder().start_standby_of(primary).unwrap()
    }

    async fn open(servers: &[SocketAddr], env: Env) -> Postgres {
        let servers: Vec<_> = servers.iter().map(SocketAddr::to_string).collect();
        try_open_in(&format!("postgres://clerk@{}/postgres?timeout=60s", servers.join(",")), env)
            .await
            .unwrap()
    }

    fn sql(server: &Server, statements: &str) -> String {
        server.sql(statements).unwrap()
    }

    async fn catch_up(replica: &Server, primary: &Server) {
        let end =
            Self::sql(primary, "SET synchronous_commit = on; SELECT pg_logical_emit_message(true, '', '')");
        until_query(replica, &format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"), "t").await;
    }

    async fn stall(replica: &Server) {
        Self::sql(replica, "ALTER SYSTEM SET primary_conninfo = ''");
        // PostgreSQL 12 reads that setting only when it starts.
        replica.restart().unwrap();
    }

    /// A primary that shuts down sends all its WAL to the connected standbys.
    async fn shut_down(primary: &Server, replicas: &[Server]) {
        for replica in replicas {
            Self::catch_up(replica, primary).await;
        }
        primary.stop().unwrap();
    }

    fn kill(server: &Server) {
        server.kill().unwrap();
    }

    fn promote(replica: &Server) {
        assert_eq!(Self::sql(replica, "SELECT pg_promote()"), "t");
    }
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_role_that_cannot_read_the_timeline_starts_the_pause_too() {
    let primary = Streaming::primary();
    Streaming::sql(&primary, "REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC");
    let standby = Streaming::replica(&primary);
    let engine = Streaming::open(&[primary.addr(), standby.addr()], Env::system()).await;
    Streaming::stall(&standby).await;
    token(&engine.join_one(claim("m", 1)).await);
    Streaming::kill(&primary);
    Streaming::promote(&standby);
    // This raises the sequence, which would also reveal the loss.
    let other = Streaming::open(&[standby.addr()], Env::system()).await;
    assert_eq!(ask(async || engine.try_refresh(&key("m", 1), SECOND).await).await, Standing::Gone);
    assert_eq!(try_one(&other, claim("m", 2)).await, BUSY);
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_failover_behind_a_transaction_pooler_starts_the_pause() {
    let primary = Streaming::primary();
    let (standby, pooler) = (Streaming::replica(&primary), Pooler::before(&primary).unwrap());
    let engine = open(&format!("{}?timeout=60s", pooler.url())).await;
    Streaming::stall(&standby).await;
    token(&engine.join_one(claim("m", 1)).await);
    Streaming::kill(&primary);
    Streaming::promote(&standby);
    pooler.redirect(&primary, &standby).unwrap();
    assert_eq!(ask(async || engine.try_refresh(&key("m", 1), SECOND).await).await, Standing::Gone);
    assert_eq!(try_one(&engine, claim("m", 2)).await, BUSY);
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_crash_with_a_synchronous_standby_keeps_everything() {
    let primary = Streaming::primary();
    let standby = Streaming::replica(&primary);
    Streaming::sql(&primary, "ALTER SYSTEM SET synchronous_standby_names = '*'");
    primary.restart().unwrap();
    until_query(&primary, "SELECT sync_state FROM pg_stat_replication", "sync").await;
    a_crash_keeps_everything::<Streaming>(&primary, &standby).await;
}
