//! Starts the servers of one engine for tests in another language: `server postgres`. It prints their URL, and stops them when its
//! standard input closes.

use std::io::{self, Write};

use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::{Kind, Redis, Servers};
use leasehold_testkit::zookeeper::ZooKeeper;

fn main() -> io::Result<()> {
    let redis = |kind| run(Servers::start(kind, &Redis::builder())?, Servers::url);
    match std::env::args().nth(1).unwrap_or_default().as_str() {
        "redis" => redis(Kind::One),
        "redlock" => redis(Kind::Five),
        "redis+sentinel" => redis(Kind::Sentinels),
        "redis+cluster" => redis(Kind::Cluster),
        "postgres" => run(Postgres::start()?, Postgres::url),
        "postgres+tls" => run(Postgres::builder().tls().start()?, Postgres::url),
        "mysql" => run(MariaDb::start()?, MariaDb::url),
        "mysql+tls" => run(MariaDb::builder().tls().start()?, MariaDb::url),
        "etcd" => run(Etcd::start()?, Etcd::url),
        "zookeeper" => {
            run(ZooKeeper::builder().option("maxSessionTimeout", "60000").start()?, ZooKeeper::url)
        }
        "consul" => run(Consul::start()?, Consul::url),
        "dynamodb" => run(DynamoDb::start()?, DynamoDb::url),
        other => Err(io::Error::other(format!("unknown server `{other}`; see {}", file!()))),
    }
}

fn run<S>(servers: S, url: fn(&S) -> String) -> io::Result<()> {
    writeln!(io::stdout(), "{}", url(&servers))?;
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}
