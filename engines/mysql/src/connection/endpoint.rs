//! Tries the servers' addresses and logs in. For each server, it chooses between TLS and plain text, and decides whether to
//! send a default password.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::clock::BootClock;
use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::{Logins, Verdict};
use leasehold_core::examine::Finding;
use leasehold_core::kit::failover::{first_ready, first_resolved};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::tls::Fallback;
use leasehold_core::{Clock, Env, Error, ErrorKind, Moment, Result};
use mysql_async::{Conn, DriverError, Error as Cause, IoError, Opts, OptsBuilder};

use crate::config::{Config, refuse};
use crate::connection::transport::{Plan, Transport};
use crate::error;
use crate::session::Connection;
use crate::system::KEEPALIVE;

/// For this long after TLS has failed, new connections start in plain text. They then try TLS again, because the server may
/// have been repaired.
const TLS_RETRY: Duration = Duration::from_secs(30);

/// One server of a [`Config`], and what earlier logins have shown about it. Later connections start with the transport and
/// password that worked last, because each failed attempt counts toward the server's `max_connect_errors`.
pub(crate) struct Endpoint {
    opts: Opts,
    logins: Logins,
    /// The addresses of all servers of the configuration, as error messages show them.
    address: String,
    first: Transport,
    fallback: Option<Transport>,
    /// The time at which `first` failed and `fallback` worked. It is cleared when a login's first attempt fails again.
    fell_back: Mutex<Option<Moment>>,
    /// Whether the password comes from `~/.my.cnf` or `MYSQL_PWD` instead of the URL. It may then be meant for another
    /// server, while this account has no password, so a denied login is repeated without it.
    is_password_optional: bool,
    starts_without_password: AtomicBool,
    /// What `~/.my.cnf` demanded when the transports were chosen.
    demanded_tls: Option<String>,
    /// The warnings about the URL, which may explain a denied login.
    warnings: Vec<Finding>,
    /// Tracks whether connections have fallen back to plain text. All servers share it, so that a failover to a server
    /// without TLS is noticed.
    plain_text: Arc<Fallback>,
    /// Whether this is the first server of the configuration. Only that one returns the shared warning, so that it appears
    /// once.
    is_first: bool,
}

impl Endpoint {
    /// Creates an endpoint for each server of `config`.
    pub(crate) fn all(config: &Config) -> Result<Vec<Self>> {
        if config.servers.is_empty() {
            return Err(refuse("`Config::servers` is empty; add a server"));
        }
        let (plan, plain_text) = (Plan::of(config)?, Arc::default());
        let logins = config.logins.opened(config.login());
        let common = OptsBuilder::default()
            .socket(config.socket.clone())
            // Keep the driver from switching to the socket path that the server reports. That path may exist on this
            // machine and belong to another server.
            .prefer_socket(false)
            // Unless it has both values, the driver asks for them with a plain `SELECT`, which a proxy may send to a replica.
            // These are the server's maxima. The session reads the real limit on packets when it is set up.
            .max_allowed_packet(Some(1 << 30))
            .wait_timeout(Some(31_536_000))
            // RDS IAM and Entra ID send their tokens with this plug-in. It does not protect them, so it is enabled only if
            // TLS is enforced.
            .enable_cleartext_plugin(config.socket.is_none() && config.effective_sslmode().always_encrypts())
            .db_name(Some(&config.database).filter(|name| !name.is_empty()))
            .tcp_keepalive(Some(KEEPALIVE));
        let endpoint = |(nth, (host, port)): (usize, &(String, u16))| {
            let (first, fallback) = plan.transports();
            Self {
                opts: common.clone().ip_or_hostname(host).tcp_port(*port).into(),
                logins: logins.clone(),
                address: config.address(),
                first,
                fallback,
                fell_back: Mutex::default(),
                is_password_optional: config.password.is_none() && config.default_password.is_some(),
                starts_without_password: AtomicBool::new(false),
                demanded_tls: config.demanded_tls.clone(),
                warnings: config.warnings.clone(),
                plain_text: Arc::clone(&plain_text),
                is_first: nth == 0,
            }
        };
        Ok(config.servers.iter().enumerate().map(endpoint).collect())
    }

    /// The host and port to resolve, or `None` for a Unix socket.
    fn host(&self) -> Option<(&str, u16)> {
        self.opts.socket().is_none().then(|| (self.opts.ip_or_hostname(), self.opts.tcp_port()))
    }

    /// The warning if the engine's first connection has fallen back to plain text although the server offers TLS.
    pub(crate) fn warning(&self) -> Option<Finding> {
        self.plain_text.finding().filter(|_| self.is_first)
    }

    /// Logs in at one of the resolved addresses of [`host`](Self::host), or at the socket.
    async fn log_in(&self, env: &Env, at: Option<SocketAddr>) -> Result<Conn> {
        let mut login = self.logins.for_connection(env).await?;
        loop {
            let result = self.log_in_as(&login, at).await;
            if !login.retry_after(Verdict::of(&result)).await? {
                return result;
            }
        }
    }

    async fn log_in_as(&self, login: &Login, at: Option<SocketAddr>) -> Result<Conn> {
        // This counts as a refused login, so the one that worked last is tried next.
        if login.demanded_tls.is_some() && login.demanded_tls != self.demanded_tls {
            let message = "the password was not sent, because ~/.my.cnf now demands other TLS settings than this \
                           client has started with; restart the client";
            return Err(Error::new(ErrorKind::Denied, "connect", message));
        }
        // The host name stays in the options, because TLS verifies it.
        let with = OptsBuilder::from_opts(self.opts.clone()).resolved_ips(at.map(|at| vec![at.ip()]));
        let with = with.user(login.user.as_ref()).pass(login.password.as_ref());
        let without = with.clone().pass(None::<String>);
        let swapped = self.starts_without_password.load(Ordering::Relaxed);
        let (one, other) = if swapped { (without, with) } else { (with, without) };
        match self.negotiate(one.into(), at).await {
            Err(denied) if self.is_password_optional && error::cause(&denied).is_some_and(is_denied) => {
                let conn = self.negotiate(other.into(), at).await.map_err(|_| denied)?;
                self.starts_without_password.store(!swapped, Ordering::Relaxed);
                Ok(conn)
            }
            done => done,
        }
    }

    /// Logs in over the preferred transport. If that fails in a way that the other transport could avoid, it tries the
    /// other.
    async fn negotiate(&self, opts: Opts, at: Option<SocketAddr>) -> Result<Conn> {
        let swapped = self.starts_with_fallback();
        let (one, other) = match &self.fallback {
            Some(fallback) if swapped => (fallback, Some(&self.first)),
            fallback => (&self.first, fallback.as_ref()),
        };
        let failure = match one.connect(&opts, at).await {
            Ok(conn) => {
                if !swapped {
                    self.record(one, None);
                }
                return Ok(conn);
            }
            Err(failure) => failure,
        };
        self.set_fell_back(None);
        let Some(other) = other.filter(|other| could_help(one, &failure, other)) else {
            return Err(self.fail(failure));
        };
        let has_no_tls = matches!(failure, Cause::Driver(DriverError::NoClientSslFlagFromServer));
        let handshake = (matches!(other, Transport::Plain) && !has_no_tls).then(|| error::describe(&failure));
        match other.connect(&opts, at).await {
            Ok(conn) => {
                // Remember the fallback, unless the first attempt failed with a plain I/O error. A broken connection does
                // not show that the next handshake will fail too.
                if !swapped && (!matches!(failure, Cause::Io(_)) || error::rustls_error(&failure).is_some()) {
                    self.set_fell_back(Some(BootClock.now()));
                }
                self.record(other, handshake);
                Ok(conn)
            }
            Err(second @ Cause::Server(_)) => Err(match handshake {
                Some(why) => self.fail(second).with("TLS was tried first", why),
                None => self.fail(second),
            }),
            Err(_) if matches!(one, Transport::Plain) => Err(self.fail(failure)),
            Err(second) => Err(self.fail(second)),
        }
    }

    fn starts_with_fallback(&self) -> bool {
        let fell_back = *self.fell_back.lock().unpoisoned();
        fell_back
            .is_some_and(|at| matches!(self.first, Transport::Plain) || BootClock.now().since(at) < TLS_RETRY)
    }

    fn set_fell_back(&self, at: Option<Moment>) {
        *self.fell_back.lock().unpoisoned() = at;
    }

    /// In the mode `prefer`, records whether a login was encrypted, for the warning about plain text. `tls_failure` is the
    /// reason why a preceding TLS handshake failed.
    fn record(&self, transport: &Transport, tls_failure: Option<String>) {
        match (&self.fallback, transport) {
            (Some(Transport::Plain), Transport::Plain) => self.plain_text.plain(tls_failure),
            (Some(Transport::Plain), Transport::Tls(_)) => self.plain_text.encrypted(),
            _ => {}
        }
    }

    fn fail(&self, cause: Cause) -> Error {
        let is_of_tls = matches!(cause, Cause::Driver(DriverError::NoClientSslFlagFromServer))
            || error::rustls_error(&cause).is_some();
        let error = error::request("connect", &self.address, cause);
        if is_of_tls && self.demanded_tls.is_some() {
            return error.with(
                "TLS settings",
                "from ~/.my.cnf, because the engine URL has no password; its `sslmode` overrides them",
            );
        }
        if error.kind() == ErrorKind::Denied {
            return self.warnings.iter().fold(error, |error, warning| error.with("warning", warning));
        }
        error
    }
}

/// Tries each IP address of each server, and returns the first result for which `accept` succeeds. `accept` receives the
/// server's index and the new connection. `address` names the servers in errors.
pub(crate) async fn first_server<T, F: Future<Output = Result<T>>>(
    env: &Env,
    timeout: Duration,
    (servers, address): (&[Endpoint], &str),
    accept: impl Fn(usize, Connection) -> F,
) -> Result<T> {
    let (until, accept) = (env.now() + timeout, &accept);
    let late = || Err(error::timed_out("connect", address));
    let server = |nth: usize| async move {
        let server = &servers[nth];
        let attempt = |at| async move {
            let conn = Connection::set_up(server.log_in(env, at).await?, timeout).await;
            accept(nth, conn.map_err(|e| server.fail(e))?).await
        };
        match server.host() {
            Some(host) => first_resolved(env, until, host, |at| attempt(Some(at))).await.unwrap_or_else(late),
            None => attempt(None).await,
        }
    };
    first_ready(env, until, 0..servers.len(), server).await.unwrap_or_else(late)
}

/// Whether `other` could succeed after `one` has failed. A login that was denied over TLS is not repeated in plain text.
fn could_help(one: &Transport, failure: &Cause, other: &Transport) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    match (one, other) {
        (_, Transport::Plain) => match failure {
            Cause::Io(IoError::Io(e)) => {
                !matches!(e.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut)
            }
            Cause::Io(_) | Cause::Driver(DriverError::NoClientSslFlagFromServer) => true,
            // `ER_HANDSHAKE_ERROR`
            Cause::Server(err) => err.code == 1043,
            _ => false,
        },
        // 3159 is `ER_SECURE_TRANSPORT_REQUIRED`. TLS may also help after a denied login, because an account with `REQUIRE
        // SSL` gets the same error in plain text as for a wrong password.
        (Transport::Plain, _) => {
            is_denied(failure) || matches!(failure, Cause::Server(err) if err.code == 3159)
        }
        (Transport::Tls(_), _) => false,
    }
}

fn is_denied(cause: &Cause) -> bool {
    matches!(cause, Cause::Server(err) if matches!(err.code, 1045 | 1698))
}
