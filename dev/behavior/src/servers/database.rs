//! A SQL database that belongs to one test.

use std::io;
use std::sync::Arc;

use leasehold_testkit::mariadb::{Flavour, MariaDb};
use leasehold_testkit::postgres::Postgres;

use super::running::{GetLocks, Servers, Sessions};
use crate::setup::Setup;
use crate::verdict::Verdict;

/// A SQL server.
#[derive(Clone, Copy)]
pub(crate) enum Sql<'a> {
    Postgres(&'a Postgres),
    MariaDb(&'a MariaDb),
}

/// How a test's own server differs from the usual one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Own {
    Usual,
    FakeClock,
    /// PostgreSQL does not flush its commits.
    NoFsync,
}

/// An empty database. All methods block.
pub(crate) struct Database {
    servers: Arc<dyn Servers>,
    pub(crate) name: String,
    /// The URL of the stack's engine on this database, without options.
    pub(crate) url: String,
}

/// Defines methods that signal the server. PostgreSQL has its own, because it runs several processes.
macro_rules! signals {
    ($($method:ident),*) => {$(
        pub(crate) fn $method(&self) -> io::Result<()> {
            match self.server() {
                Sql::Postgres(server) => server.$method(),
                Sql::MariaDb(server) => server.$method(),
            }
        }
    )*};
}

impl Database {
    /// Creates a database on the stack's shared server.
    pub(crate) fn create(setup: &Setup) -> Verdict<Self> {
        Self::create_on(setup, Arc::clone(setup.servers()?))
    }

    /// Creates a database on a server of its own, which the test may signal.
    pub(crate) fn start(setup: &Setup, own: Own) -> Verdict<Self> {
        let (mut postgres, mut mariadb) = (Postgres::builder(), MariaDb::builder().flavour(Flavour::MariaDb));
        match own {
            Own::Usual => {}
            Own::FakeClock => (postgres, mariadb) = (postgres.fake_clock(), mariadb.fake_clock()),
            Own::NoFsync => postgres = postgres.option("fsync", "off"),
        }
        let servers: Arc<dyn Servers> = match setup.stack.scheme() {
            "postgres" => Arc::new(postgres.start()?),
            "postgres+advisory" => Arc::new(Sessions(postgres.start()?)),
            "mariadb" => Arc::new(mariadb.start()?),
            "mariadb+getlock" => Arc::new(GetLocks(mariadb.start()?)),
            other => return Err(io::Error::other(format!("`{other}` has no SQL server")).into()),
        };
        Self::create_on(setup, servers)
    }

    fn create_on(setup: &Setup, servers: Arc<dyn Servers>) -> Verdict<Self> {
        let name = format!("test_{:08x}", setup.env.rng.next() as u32);
        let create = format!("CREATE DATABASE {name}");
        match servers.sql().ok_or_else(|| io::Error::other("the stack has no SQL server"))? {
            Sql::Postgres(server) => server.sql(&create)?,
            Sql::MariaDb(server) => server.run(&create)?,
        };
        let url = format!("{}/{name}", servers.url().rsplit_once('/').expect("the URL names a database").0);
        Ok(Self { servers, name, url })
    }

    fn server(&self) -> Sql<'_> {
        self.servers.sql().expect("the database was created on it")
    }

    /// The one of two values that is meant for this server.
    pub(crate) fn dialect<T>(&self, postgres: T, mariadb: T) -> T {
        match self.server() {
            Sql::Postgres(_) => postgres,
            Sql::MariaDb(_) => mariadb,
        }
    }

    /// Runs statements on a new connection, and returns one line for each row.
    pub(crate) fn query(&self, statements: &str) -> io::Result<String> {
        match self.server() {
            Sql::Postgres(server) => server.sql_in(&self.name, statements),
            Sql::MariaDb(server) => server.run(&format!("USE {};\n{statements}", self.name)),
        }
    }

    /// The number of rows in `source`, which is a table and an optional `WHERE` clause.
    pub(crate) fn count(&self, source: &str) -> Verdict<u32> {
        Ok(self.query(&format!("SELECT COUNT(*) FROM {source}"))?.parse()?)
    }

    /// The number of the engines' connections. [`query`](Self::query) uses a Unix socket, so it does not count.
    pub(crate) fn connections(&self) -> Verdict<u32> {
        self.count(self.dialect(
            "pg_stat_activity WHERE datname = current_database() AND application_name = 'leasehold'",
            "information_schema.processlist WHERE db = DATABASE() AND host LIKE '127.0.0.1:%'",
        ))
    }

    /// Makes each `INSERT` or `DELETE`, as `change` says, fail on `distributed_locks` with this SQLSTATE and MariaDB error number.
    pub(crate) fn fail_each(&self, change: &str, state: &str, number: u16) -> io::Result<()> {
        let trigger =
            format!("CREATE TRIGGER fail_{change} BEFORE {change} ON distributed_locks FOR EACH ROW");
        let postgres = format!(
            "CREATE FUNCTION fail_{change}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'injected' USING ERRCODE = '{state}'; END $$;
             {trigger} EXECUTE FUNCTION fail_{change}()"
        );
        let mariadb = format!(
            "{trigger} SIGNAL SQLSTATE '{state}' SET MYSQL_ERRNO = {number}, MESSAGE_TEXT = 'injected'"
        );
        self.query(&self.dialect(postgres, mariadb)).map(drop)
    }

    /// Sets the clock of an [`Own::FakeClock`] server so many seconds ahead.
    pub(crate) fn shift_clock(&self, seconds: f64) -> io::Result<()> {
        match self.server() {
            Sql::Postgres(server) => server.shift_clock(seconds),
            Sql::MariaDb(server) => server.shift_clock(seconds),
        }
    }

    signals!(kill, restart, pause, resume);
}
