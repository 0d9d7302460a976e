//! The proxies and providers through which locks must work. The conformance suite runs one short story through each entry of [`ALL`].

use super::limited_pooler::{Refusal, SUPAVISOR};
use super::mysql::Rule::{OneResult, ReadsRefusedOncePinned, ReadsToReplica, RefuseLogins, RefuseRequests};
use super::redis::Rule::{DeclaredKeys, DeclaredWrites, LastHashTag, NotInScripts, OneSlot};
use super::redis::{CROSS_SLOT, DYNAMIC_KEY, NOT_ALLOWED_KEY};
use super::{mysql, redis};

/// A proxy or provider.
#[derive(Debug, Clone, Copy)]
pub struct Played {
    /// The name of its test.
    pub name: &'static str,
    /// The engines that work through it, by the schemes of the conformance suite.
    pub schemes: &'static [&'static str],
    /// What stands between the client and the server.
    pub relay: Relay,
}

/// A real proxy, or a relay with the rules that it plays. An outage is a temporary refusal, which the story begins and ends.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Relay {
    /// The real [PgBouncer](crate::postgres::Pooler), with this setting.
    PgBouncer(&'static str),
    /// A [pooler](super::limited_pooler) with so many places, which refuses further clients, and all clients in an outage.
    Postgres(usize, Refusal),
    /// The [MySQL relay](mysql::Relay) with these rules, and a further one in an outage.
    MySql(&'static [mysql::Rule], mysql::Rule),
    /// The [proxy](super::failover) whose outage moves its clients to new sessions.
    MySqlFailover,
    /// The [Redis relay](redis::Relay) with these rules, and the error of an outage.
    Redis(&'static [redis::Rule], &'static str),
    /// The real [gRPC proxy](crate::etcd::Etcd::grpc_proxy) of etcd.
    EtcdGrpc,
}

const POSTGRES: &[&str] = &["postgres", "postgres+advisory"];
const POSTGRES_TABLE: &[&str] = &["postgres"];
const MYSQL: &[&str] = &["mariadb", "mariadb+getlock", "mysql", "mysql+getlock"];
const REDIS: &[&str] = &["redis"];

const LOADING: &str = "LOADING Redis is loading the dataset in memory";
const NO_BACKEND: mysql::Rule =
    RefuseRequests(9001, "Max connect timeout reached while reaching hostgroup 0");

const fn played(name: &'static str, schemes: &'static [&'static str], relay: Relay) -> Played {
    Played { name, schemes, relay }
}

/// A pooler that has room, except in an outage.
const fn pooler(name: &'static str, outage: Refusal) -> Played {
    played(name, POSTGRES, Relay::Postgres(usize::MAX, outage))
}

/// All of them. Those that lack something that locks need, such as Vitess, are tested in the engines' crates.
#[rustfmt::skip]
pub const ALL: &[Played] = &[
    played("pgbouncer_by_transaction", POSTGRES_TABLE, Relay::PgBouncer("pool_mode = transaction")),
    played("pgbouncer_by_session", POSTGRES, Relay::PgBouncer("pool_mode = session")),
    played("supavisor_with_one_place", POSTGRES_TABLE, Relay::Postgres(1, SUPAVISOR)),
    pooler("supavisor", Refusal::Login("XX000", "(EAUTHQUERY) authentication query failed: connection to database not available")),
    pooler("supavisor_losing_its_server", Refusal::Request("XX000", "(EDBHANDLEREXITED) connection to database closed")),
    pooler("neon", Refusal::Login("XX000", "Couldn't connect to compute node")),
    pooler("pgcat", Refusal::Request("58000", "terminating connection due to administrator command")),
    pooler("odyssey", Refusal::Request("08006", "odyssey: c1: failed to get remote server connection")),
    pooler("rds_proxy", Refusal::Request("XX000", "Timed-out waiting to acquire database connection.")),

    played("proxysql", MYSQL, Relay::MySql(&[OneResult, ReadsRefusedOncePinned], NO_BACKEND)),
    played("proxysql_without_pinning", MYSQL, Relay::MySql(&[OneResult, ReadsToReplica], NO_BACKEND)),
    played("rds_proxy", MYSQL, Relay::MySql(&[], RefuseRequests(9501, "Timed-out waiting to acquire database connection"))),
    played("rds_proxy_at_its_rate_limit", MYSQL, Relay::MySql(&[], RefuseLogins(1040, "Connections rate limit exceeded (200)"))),
    played("maxscale", MYSQL, Relay::MySqlFailover),

    played("redis_cloud", REDIS, Relay::Redis(&[OneSlot(CROSS_SLOT), DeclaredKeys(CROSS_SLOT), LastHashTag, NotInScripts("INFO")], LOADING)),
    played("azure_managed_redis", REDIS, Relay::Redis(&[OneSlot(CROSS_SLOT), NotInScripts("INFO")], "ERR max number of clients reached")),
    played("elasticache", REDIS, Relay::Redis(&[], "ERR service is not available")),
    played("upstash", REDIS, Relay::Redis(&[DeclaredKeys(DYNAMIC_KEY)], "ERR max concurrent connections exceeded")),
    played("kvrocks_with_strict_keys", REDIS, Relay::Redis(&[DeclaredWrites(NOT_ALLOWED_KEY)], LOADING)),

    played("grpc_proxy", &["etcd"], Relay::EtcdGrpc),
];
