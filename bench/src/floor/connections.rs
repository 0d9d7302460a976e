//! Asks a server how many connections it has, through a connection of the bare client.

use leasehold::postgres::Config;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Error, ErrorKind, Result};
use mysql_async::prelude::Queryable;
use tokio_postgres::{NoTls, SimpleQueryMessage};

use super::redis::servers::Servers;
use crate::site::Site;

/// Counts a server's connections. It connects in advance, because a server at its limit would refuse it later.
#[derive(Debug)]
pub struct Connections(Probe);

#[derive(Debug)]
enum Probe {
    Postgres(tokio_postgres::Client),
    MySql(mysql_async::Conn),
    Redis(redis::aio::MultiplexedConnection),
    Unsupported,
}

impl Connections {
    /// Connects to the engine's server, if that is a PostgreSQL, a MySQL or a single Redis.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn open(site: &Site<'_>) -> Result<Self> {
        Ok(Self(match site.scheme() {
            "postgres" | "postgres+advisory" => {
                let url = EngineUrl::parse(&site.url.replacen("+advisory:", ":", 1))?;
                let (client, connection) =
                    Config::from_url(url)?.server.connect(NoTls).await.map_err(failed)?;
                tokio::spawn(connection);
                Probe::Postgres(client)
            }
            "mysql" | "mariadb" | "mysql+getlock" | "mariadb+getlock" => {
                Probe::MySql(mysql_async::Conn::new(super::mysql::options(site)?).await.map_err(failed)?)
            }
            _ => match Servers::of(site.url)? {
                Some(Servers::One(client)) => {
                    Probe::Redis(client.get_multiplexed_async_connection().await.map_err(failed)?)
                }
                _ => Probe::Unsupported,
            },
        }))
    }

    /// The number of other connections, or `None` on other servers. Behind PgBouncer they are the database's.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn count(&mut self) -> Result<Option<u64>> {
        let all: Option<u64> = match &mut self.0 {
            Probe::Postgres(client) => {
                // Not prepared, because a transaction pooler keeps no statements.
                let query = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'";
                client.simple_query(query).await.map_err(failed)?.iter().find_map(|message| match message {
                    SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
                    _ => None,
                })
            }
            Probe::MySql(connection) => {
                let query = "SHOW GLOBAL STATUS LIKE 'Threads_connected'";
                let row: Option<(String, u64)> = connection.query_first(query).await.map_err(failed)?;
                row.map(|(_, count)| count)
            }
            Probe::Redis(connection) => {
                let info: redis::InfoDict =
                    redis::cmd("INFO").arg("clients").query_async(connection).await.map_err(failed)?;
                info.get("connected_clients")
            }
            Probe::Unsupported => None,
        };
        Ok(all.map(|all| all.saturating_sub(1)))
    }
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::new(ErrorKind::Unexpected, "bench", "cannot count the server's connections").with_source(error)
}
