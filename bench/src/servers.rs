//! Servers for a run that has none at hand. They end with it.

use std::any::Any;
use std::io::{self, Write};
use std::time::Duration;

use leasehold_core::{Error, ErrorKind, Result};
use leasehold_testkit::consul::{self, Consul};
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::{self, Etcd};
use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::mariadb::{self, MariaDb};
use leasehold_testkit::postgres::{Pooler, Postgres};
use leasehold_testkit::redis::{self, Flavour, Kind, Redis};
use leasehold_testkit::s3::{self, S3};
use leasehold_testkit::zookeeper::{Ensemble, ZooKeeper};

use crate::args::Start;
use crate::clients::replace_addresses;
use crate::network;

/// Servers that run until this is dropped.
pub(crate) struct Servers {
    /// The URL of the engine that they make.
    pub(crate) url: String,
    _running: Box<dyn Any>,
}

impl Servers {
    /// Starts them, and waits until they are ready. With `default_limits`, Consul keeps its limit on connections from one address.
    /// The replica of [`Start::Replica`] receives its master's writes after `replica_delay`.
    pub(crate) fn start(what: Start, default_limits: bool, replica_delay: Option<Duration>) -> Result<Self> {
        Self::of(what, default_limits, replica_delay).map_err(|e| {
            Error::new(ErrorKind::Unexpected, "bench", "the servers did not start").with_source(e)
        })
    }

    /// Prints their URL with the delay and without it, and keeps them running until standard input is closed.
    pub(crate) fn lend(self, reply_delay: Option<Duration>) -> Result<()> {
        let url = match reply_delay {
            Some(delay) => replace_addresses(&self.url, |server| network::delay_replies(server, delay)),
            None => Ok(self.url.clone()),
        };
        let ended = url
            .and_then(|url| writeln!(io::stdout(), "url: {url}\ndirect: {}", self.url))
            .and_then(|()| io::copy(&mut io::stdin(), &mut io::sink()));
        ended.map(drop).map_err(|e| {
            Error::new(ErrorKind::Unexpected, "bench", "cannot offer the servers").with_source(e)
        })
    }

    fn of(what: Start, default_limits: bool, replica_delay: Option<Duration>) -> io::Result<Self> {
        let consul = || consul(default_limits);
        match what {
            Start::Redis => Self::redis(Kind::One, Flavour::Redis),
            Start::Replica => Self::replicated(replica_delay),
            Start::Valkey => Self::redis(Kind::One, Flavour::Valkey),
            Start::Five => Self::redis(Kind::Five, Flavour::Redis),
            Start::Sentinel => Self::redis(Kind::Sentinels, Flavour::Redis),
            Start::Cluster => Self::redis(Kind::Cluster, Flavour::Redis),
            Start::Zookeeper => Ok(Self::running(zookeeper().start()?, ZooKeeper::url)),
            Start::Zookeeper3 => Ok(Self::running(Ensemble::start_with(&zookeeper())?, Ensemble::url)),
            Start::Etcd => Ok(Self::running(Etcd::builder().durable().start()?, Etcd::url)),
            Start::Etcd3 => Ok(Self::running(Etcd::builder().durable().start_cluster()?, etcd::Cluster::url)),
            Start::Consul => Ok(Self::running(consul().start()?, Consul::url)),
            Start::Consul3 => Ok(Self::running(consul().start_cluster()?, consul::Cluster::url)),
            Start::Dynamodb => Ok(Self::running(DynamoDb::start()?, DynamoDb::url)),
            Start::Kubernetes => Ok(Self::running(Kubernetes::builder().durable().start()?, Kubernetes::url)),
            Start::S3 => Ok(Self::running(S3::start_kind(s3::Kind::Minio)?, S3::engine_url)),
            Start::Mariadb => Ok(Self::running(MariaDb::start()?, MariaDb::url)),
            Start::Mysql => {
                Ok(Self::running(MariaDb::builder().flavour(mariadb::Flavour::MySql).start()?, MariaDb::url))
            }
            Start::Advisory => Ok(Self::running(Postgres::builder().start()?, |server| {
                server.url().replacen("postgres:", "postgres+advisory:", 1)
            })),
            Start::Getlock => Ok(Self::running(MariaDb::start()?, |server: &MariaDb| {
                server.url().replacen("mysql:", "mysql+getlock:", 1)
            })),
            Start::Postgres => Ok(Self::running(Postgres::start()?, Postgres::url)),
            Start::Pgbouncer => {
                let postgres = Postgres::start()?;
                let pooler = Pooler::with(&postgres, "max_client_conn = 1000")?;
                Ok(Self::running((pooler, postgres), |(pooler, _)| pooler.url()))
            }
        }
    }

    fn redis(kind: Kind, flavour: Flavour) -> io::Result<Self> {
        let servers = redis::Servers::start(kind, &Redis::builder().flavour(flavour))?;
        Ok(Self::running(servers, redis::Servers::url))
    }

    fn replicated(delay: Option<Duration>) -> io::Result<Self> {
        let master = Redis::start()?;
        let source = delay.map_or(Ok(master.addr()), |delay| network::delay_replies(master.addr(), delay))?;
        let replica =
            Redis::builder().option("replicaof", &format!("{} {}", source.ip(), source.port())).start()?;
        replica.await_in_sync()?;
        Ok(Self::running((replica, master), |(_, master)| master.url()))
    }

    fn running<S: 'static>(servers: S, url: impl FnOnce(&S) -> String) -> Self {
        Self { url: url(&servers), _running: Box::new(servers) }
    }
}

/// With its usual unit of time, sessions may last as long as our usual TTL. Some cases open more clients from one address
/// than the default allows.
fn zookeeper() -> leasehold_testkit::zookeeper::Builder {
    ZooKeeper::builder().fast().durable().option("tickTime", "2000").option("maxClientCnxns", "0")
}

/// The case `fleet` opens more connections from one address than the default allows.
fn consul(default_limits: bool) -> consul::Builder {
    let builder = Consul::builder().durable();
    if default_limits { builder } else { builder.option("limits { http_max_conns_per_client = 10000 }") }
}
