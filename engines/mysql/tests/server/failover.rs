//! Failovers to real replicas.

use std::net::SocketAddr;

use leasehold_core::Env;
use leasehold_mysql::{MySql, SCHEMA};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};
use leasehold_testkit::sql_failover::Database;

use crate::support::*;

leasehold_testkit::sql_failover_tests!(Binlog);

struct Binlog;

fn is_mariadb() -> bool {
    Flavour::chosen().unwrap() == Flavour::MariaDb
}

impl Database for Binlog {
    type Server = Server;
    type Engine = MySql;
    const PAUSES: &str = "SELECT COUNT(*) > 0 FROM leasehold_note WHERE peer = 'leasehold: pause'";
    const END_PAUSE: &str = "DELETE FROM leasehold_note WHERE peer = 'leasehold: pause';
                             UPDATE distributed_locks SET expires_at = NOW() WHERE owner_id LIKE 'leasehold pause%'";

    fn primary() -> Server {
        let server = Server::builder().primary().start().unwrap();
        server.run(&SCHEMA).unwrap();
        let mut grants = grants("clerk");
        grants.retain(|grant| is_mariadb() || !grant.contains("MariaDB only"));
        server.run(&format!("CREATE USER clerk; {}", grants.join("\n"))).unwrap();
        server
    }

    fn replica(primary: &Server) -> Server {
        Server::builder().start_replica_of(primary).unwrap()
    }

    async fn open(servers: &[SocketAddr], env: Env) -> MySql {
        let servers: Vec<_> = servers.iter().map(SocketAddr::to_string).collect();
        try_open_in(&format!("mysql://clerk@{}/leasehold?timeout=60s", servers.join(",")), env).await.unwrap()
    }

    fn sql(server: &Server, statements: &str) -> String {
        server.run(statements).unwrap()
    }

    async fn catch_up(replica: &Server, primary: &Server) {
        let mark = format!("mark_{:x}", Env::system().rng.next());
        Self::sql(primary, &format!("CREATE TABLE {mark} (id INT PRIMARY KEY)"));
        until("the replica has caught up", async || replica.run(&format!("SELECT 1 FROM {mark}")).is_ok())
            .await;
    }

    async fn stall(replica: &Server) {
        Self::sql(replica, "STOP REPLICA");
    }

    async fn shut_down(primary: &Server, replicas: &[Server]) {
        Self::sql(primary, "SET GLOBAL read_only = ON");
        for replica in replicas {
            Self::catch_up(replica, primary).await;
        }
        primary.stop().unwrap();
    }

    fn kill(server: &Server) {
        server.kill().unwrap();
    }

    fn promote(replica: &Server) {
        replica.promote().unwrap();
    }
}
