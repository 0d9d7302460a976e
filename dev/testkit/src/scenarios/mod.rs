//! Test scenarios that several engines share. Each engine has a thin `#[test]` that starts a server and calls one.
//!
//! A scenario panics if the engine fails it. Its `open` argument opens an engine from a URL.

pub mod clock;
pub mod findings;
pub mod jobs;
pub mod outage;
pub mod plain;
pub mod queue;
pub mod refusals;
pub mod session_lock;
pub mod setting;

use std::io;
use std::ops::Deref;
use std::time::Duration;

use leasehold_core::{Client, Engine, Result};

use crate::events::until;
use crate::mariadb::MariaDb;
use crate::postgres::Postgres;
use crate::server::Server;

/// A SQL server. PostgreSQL runs several processes, so it has its own versions of the methods that signal a [`Server`].
pub trait Database: Deref<Target = Server> {
    /// The administrator's URL.
    fn url(&self) -> String;
    /// Runs SQL statements and returns their output, one line per row.
    fn query(&self, statements: &str) -> io::Result<String>;
    /// See [`Server::kill`].
    fn kill(&self) -> io::Result<()>;
    /// See [`Server::restart`].
    fn restart(&self) -> io::Result<()>;
    /// See [`Server::pause`].
    fn pause(&self) -> io::Result<()>;
    /// See [`Server::resume`].
    fn resume(&self) -> io::Result<()>;
}

/// Implements [`Database`] for `$server`, with `$query` to run SQL and the process control methods of `$control`.
macro_rules! database {
    ($server:ty, $query:ident, $control:ty: $($method:ident),*) => {
        impl Database for $server {
            fn url(&self) -> String { <$server>::url(self) }
            fn query(&self, statements: &str) -> io::Result<String> { self.$query(statements) }
            $(fn $method(&self) -> io::Result<()> { <$control>::$method(self) })*
        }
    };
}
database!(Postgres, sql, Postgres: kill, restart, pause, resume);
database!(MariaDb, run, Server: kill, restart, pause, resume);

/// Waits until `query` returns `expected`.
pub async fn until_query(server: &impl Database, query: &str, expected: &str) {
    until(&format!("`{query}` returns {expected}"), async || server.query(query).unwrap() == expected).await;
}

/// A client with its own engine.
fn client(engine: Result<impl Engine>, ttl: Duration) -> Client {
    Client::builder(engine.unwrap()).ttl(ttl).spawn().unwrap()
}

/// Defines `try_open`, `try_open_in`, `open`, `refused` and `client` for an engine type and its configuration type.
#[macro_export]
macro_rules! engine_helpers {
    ($engine:ty, $config:ty) => {
        pub(crate) async fn try_open_in(
            url: &str,
            env: leasehold_core::Env,
        ) -> leasehold_core::Result<$engine> {
            <$engine>::open(<$config>::from_url(leasehold_core::url::EngineUrl::parse(url)?)?, env).await
        }

        pub(crate) async fn try_open(url: &str) -> leasehold_core::Result<$engine> {
            try_open_in(url, leasehold_core::Env::system()).await
        }

        pub(crate) async fn open(url: &str) -> $engine {
            try_open(url).await.unwrap()
        }

        /// The error message for a URL that cannot be opened.
        pub(crate) async fn refused(url: &str) -> String {
            try_open(url).await.expect_err("the URL is refused").to_string()
        }

        /// A client with its own engine.
        pub(crate) async fn client(url: &str, ttl: std::time::Duration) -> leasehold_core::Client {
            leasehold_core::Client::builder(open(url).await).ttl(ttl).spawn().unwrap()
        }
    };
}
