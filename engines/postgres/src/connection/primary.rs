//! Opens a connection to the first address that is a writable primary.

use std::sync::Arc;

use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Verdict;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::failover::{first_ready, first_resolved};
use leasehold_core::{Error, ErrorKind, Moment, Result};
use tokio_postgres::config::Host;

use crate::config::{Config, Endpoint, passfile};
use crate::connection::{Connection, Context, look_alike};
use crate::error::{self, PgResult};
use crate::schema::sql::Row;
use crate::system;

pub(crate) const READ_ONLY: &str =
    "SELECT pg_is_in_recovery() OR current_setting('transaction_read_only') = 'on' AS read_only";

/// Whether a logical subscription writes to the lock tables. Such a server accepts writes, but its publisher never sees
/// them, so it must not be used.
const SUBSCRIBER: &str = "
    EXISTS (SELECT FROM pg_subscription_rel
             WHERE srrelid IN (to_regclass('distributed_locks'), to_regclass('leasehold_claim'))) AS subscriber";

impl Endpoint {
    /// The driver's configuration for this server alone. The driver cannot remove hosts, so the other options are copied.
    fn options(&self, config: &Config, login: &Login) -> tokio_postgres::Config {
        let (from, mut to) = (&config.server, tokio_postgres::Config::new());
        system::add_host(&mut to, &self.host);
        to.port(self.port)
            .ssl_negotiation(from.get_ssl_negotiation())
            .channel_binding(from.get_channel_binding())
            .keepalives(from.get_keepalives())
            .keepalives_idle(from.get_keepalives_idle());
        self.ip.map(|ip| to.hostaddr(ip));
        login.user.as_ref().map(|user| to.user(user));
        self.password(config, login).map(|password| to.password(password));
        database(config).map(|name| to.dbname(name));
        from.get_options().map(|options| to.options(options));
        from.get_application_name().map(|name| to.application_name(name));
        from.get_tcp_user_timeout().map(|timeout| to.tcp_user_timeout(*timeout));
        from.get_keepalives_interval().map(|interval| to.keepalives_interval(interval));
        from.get_keepalives_retries().map(|retries| to.keepalives_retries(retries));
        to
    }

    fn password(&self, config: &Config, login: &Login) -> Option<Vec<u8>> {
        match &login.password {
            // The configured password need not be UTF-8.
            same @ Some(_) if *same == config.login().password => config.server.get_password().map(Vec::from),
            Some(changed) => Some(changed.clone().into()),
            None => passfile::password(&login.password_file, self, database(config)?, login.user.as_ref()?),
        }
    }
}

/// The database's name, which defaults to the configured user's name. It does not follow a later change of user, because the
/// locks are in that database.
fn database(config: &Config) -> Option<&str> {
    config.server.get_dbname().or(config.server.get_user())
}

impl Context {
    /// Connects to the first configured server that is a reachable, writable primary.
    pub(crate) async fn connect(self: &Arc<Self>) -> Result<Connection> {
        let until = self.connect_deadline();
        let late = || Err(error::timed_out("connect", &self.address));
        let by_host = |endpoint: Endpoint| async move {
            let (Host::Tcp(name), None) = (&endpoint.host, endpoint.ip) else {
                return self.attempt(endpoint).await;
            };
            let by_ip = |address: std::net::SocketAddr| {
                self.attempt(Endpoint { ip: Some(address.ip()), ..endpoint.clone() })
            };
            first_resolved(&self.env, until, (name, endpoint.port), by_ip).await.unwrap_or_else(late)
        };
        first_ready(&self.env, until, Endpoint::all(&self.config.server), by_host).await.unwrap_or_else(late)
    }

    /// Opens another connection to the same address as `first`.
    pub(crate) async fn connect_same(self: &Arc<Self>, first: &Connection) -> Result<Connection> {
        let connected =
            self.env.clock.in_time(self.connect_deadline(), self.attempt(first.endpoint.clone())).await;
        connected.unwrap_or_else(|| Err(error::timed_out("connect", &self.address)))
    }

    fn connect_deadline(&self) -> Moment {
        self.env.now() + *self.config.server.get_connect_timeout().unwrap_or(&self.config.timeout)
    }

    /// Warns if the user has changed and the URL names no database. A process that started now would use the new user's
    /// default database, and so would not share this one's locks. That cannot happen if a callback supplies the login.
    fn warn_of_other_database(&self, login: &Login) {
        let Config { server, logins, .. } = &self.config;
        if server.get_dbname().is_none()
            && login.user.as_deref() != server.get_user()
            && !logins.has_callback()
        {
            let message = "the user has changed and the URL names no database, so this process stays in the first user's";
            self.other_database.warn(Finding::new(
                "lock-space",
                Severity::Warning,
                message,
                "name the database",
            ));
        }
    }

    /// Warns once that the server has no room for a further connection of this engine.
    pub(crate) fn warn_of_limit(&self) {
        let message = format!(
            "the database at {} is at or near its connection limit, so this client works on with the connections that it has",
            self.address
        );
        let remedy = "raise the limit, or run fewer clients";
        self.server_is_full.warn(Finding::new("limits", Severity::Warning, message, remedy));
    }

    async fn attempt(self: &Arc<Self>, endpoint: Endpoint) -> Result<Connection> {
        let (address, is_serial) = (endpoint.address(), Arc::default());
        let mut login = self.config.logins.for_connection(&self.env).await?;
        let (client, socket) = loop {
            self.warn_of_other_database(&login);
            let result =
                self.connector.connect(endpoint.options(&self.config, &login), &address, &is_serial).await;
            if !login.retry_after(Verdict::of(&result)).await? {
                break result?;
            }
        };
        // Check for CockroachDB before the first query, because that query may already fail there.
        look_alike::check(socket.parameter("crdb_version"), false, &address)?;
        let mut connection = Connection::spawn(self, endpoint, client, socket, is_serial);
        let server =
            self.identify(&connection).await.map_err(|e| connection.error("connect", &address, e))?;
        look_alike::check(server.text("product"), server.is("silenced"), &address)?;
        connection.pid = server.number("pid");
        match Self::replica(&server) {
            Some((role, why)) => Err(Error::new(ErrorKind::Unavailable, "connect", why)
                .with("database", address)
                .with_refused_role(role)),
            None => Ok(connection),
        }
    }

    /// Queries the server's product and role, and the id of the connection's server process.
    async fn identify(&self, connection: &Connection) -> PgResult<Row> {
        let basics = format!("{READ_ONLY}, pg_backend_pid() AS pid, {}", look_alike::COLUMNS);
        match self.db.query_one(&connection.client, &format!("{basics}, {SUBSCRIBER}")).await {
            // This role may not read the subscriptions, so skip that check. `info()` warns of it.
            Err(e) if error::is_denied(&e) => self.db.query_one(&connection.client, &basics).await,
            row => row,
        }
    }

    /// If this server must not be used as a primary, its role and the reason.
    fn replica(role: &Row) -> Option<(&'static str, &'static str)> {
        if role.is("read_only") {
            Some((
                "read-only",
                "the server is a standby or read-only; name the primary, or list all servers separated by commas",
            ))
        } else if role.is("subscriber") {
            Some((
                "replica",
                "the database is a logical replica: a subscription writes to its lock tables; connect to the publisher, or \
                 drop the subscription if this database has taken over",
            ))
        } else {
            None
        }
    }
}
