//! Helpers that open engines, clients and plain connections on a test server.

use leasehold_mysql::{Config, MySql};
use mysql_async::Conn;
use mysql_async::prelude::Queryable;

pub(crate) use leasehold_testkit::events::*;
pub(crate) use leasehold_testkit::requests::*;

leasehold_testkit::engine_helpers!(MySql, Config);

/// The `GRANT` statements that the schema script lists, for this user.
pub(crate) fn grants(user: &str) -> Vec<String> {
    let grants = leasehold_mysql::SCHEMA.lines().filter_map(|line| line.strip_prefix("--   GRANT"));
    grants.map(|rest| format!("GRANT{rest}").replace("USER", user)).collect()
}

/// The server's URL, with another user.
pub(crate) fn url_of(server: &leasehold_testkit::mariadb::MariaDb, user: &str) -> String {
    server.url().replace("root@", &format!("{user}@"))
}

/// Replaces the server's port in a message, because it differs from run to run.
pub(crate) fn mask_port(server: &leasehold_testkit::mariadb::MariaDb, message: &str) -> String {
    message.replace(&server.port().to_string(), "PORT")
}

/// Opens a plain connection that does not use leasehold.
pub(crate) async fn connect(server: &leasehold_testkit::mariadb::MariaDb) -> Conn {
    Conn::new(mysql_async::Opts::from_url(&server.url()).unwrap()).await.unwrap()
}

/// The value of one of the server's status counters.
pub(crate) async fn status_counter(conn: &mut Conn, what: &str) -> u64 {
    let row: Option<(String, u64)> =
        conn.query_first(format!("SHOW GLOBAL STATUS LIKE '{what}'")).await.unwrap();
    row.unwrap().1
}

/// Waits until `query` returns `expected`.
pub(crate) async fn until_query(server: &leasehold_testkit::mariadb::MariaDb, query: &str, expected: &str) {
    until(&format!("`{query}` returns {expected}"), async || server.run(query).unwrap() == expected).await;
}
