//! A server, and engines and clients on it.

use leasehold_mysql::{Config, MySql};
use mysql_async::Conn;
use mysql_async::prelude::Queryable;

pub(crate) use leasehold_testkit::events::*;
pub(crate) use leasehold_testkit::requests::*;

leasehold_testkit::engine_helpers!(MySql, Config);

/// What the schema says that a user needs.
pub(crate) fn grants(user: &str) -> Vec<String> {
    let grants = leasehold_mysql::SCHEMA.lines().filter_map(|line| line.strip_prefix("--   GRANT"));
    grants.map(|rest| format!("GRANT{rest}").replace("USER", user)).collect()
}

/// The same server as another user.
pub(crate) fn url_of(server: &leasehold_testkit::mariadb::MariaDb, user: &str) -> String {
    server.url().replace("root@", &format!("{user}@"))
}

/// What the server says, without what differs from run to run.
pub(crate) fn fixed(server: &leasehold_testkit::mariadb::MariaDb, said: &str) -> String {
    said.replace(&server.port().to_string(), "PORT")
}

/// A connection that knows nothing of leasehold.
pub(crate) async fn connect(server: &leasehold_testkit::mariadb::MariaDb) -> Conn {
    Conn::new(mysql_async::Opts::from_url(&server.url()).unwrap()).await.unwrap()
}

/// What the server has counted by this name.
pub(crate) async fn counted(conn: &mut Conn, what: &str) -> u64 {
    let row: Option<(String, u64)> =
        conn.query_first(format!("SHOW GLOBAL STATUS LIKE '{what}'")).await.unwrap();
    row.unwrap().1
}

/// Waits until `query` returns `expected`.
pub(crate) async fn until_query(server: &leasehold_testkit::mariadb::MariaDb, query: &str, expected: &str) {
    until(&format!("`{query}` returns {expected}"), async || server.run(query).unwrap() == expected).await;
}
