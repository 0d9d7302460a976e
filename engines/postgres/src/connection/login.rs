//! Logs in to one server, with or without TLS. Like libpq, if `sslmode` allows both and the first attempt fails, it tries
//! the other.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::Work;
use leasehold_core::tls::{Fallback, Mode, Setup, Tls, libpq_advice};
use leasehold_core::warnings::Reporter;
use leasehold_core::{Error, ErrorKind, Result};
use rustls::CertificateError::{BadSignature, NotValidForNameContext, UnknownIssuer};
use tokio_postgres::config::{Host, SslMode, SslNegotiation};
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{Client, Connection};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::config::Config;
use crate::connection::transport::{self, Socket, Transport};
use crate::error;

type Encrypted = Transport<<MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream>;

/// The half of a connection that does the I/O.
pub(crate) type Driver = Connection<Transport<Socket>, Encrypted>;

/// The login attempts, with and without TLS, in the order in which they are made. Every connection of an engine uses the
/// same ones.
pub(crate) struct Connector {
    tcp: Vec<Attempt>,
    plain: Attempt,
    /// Records a fallback from TLS to plain text. It exists only with `sslmode=prefer`.
    fallback: Option<Fallback>,
}

#[derive(Clone)]
struct Attempt {
    mode: SslMode,
    tls: MakeRustlsConnect,
    names_ca: bool,
}

impl Connector {
    pub(crate) fn new(config: &Config) -> Result<Self> {
        let (defaults, unusable_ca) = (&config.tls_settings.default_files, Reporter::default());
        let attempt = |driver_mode, mode, files: &Tls| {
            let mut setup = Setup::load(mode, files)?;
            if let Some(ca) = defaults.ca.as_ref().filter(|_| files.ca.is_none() && mode != Mode::Disable)
                && let Err(error) = setup.add_native_ca(ca, "`~/.postgresql/root.crt`")
            {
                let message = format!("the CAs that psql would verify the server with are ignored: {error}");
                let remedy = "repair or remove the file";
                unusable_ca.warn(Finding::new("tls", Severity::Warning, message, remedy));
            }
            let mut tls = setup.config();
            tls.enable_sni = config.tls_settings.sni;
            if config.server.get_ssl_negotiation() == SslNegotiation::Direct {
                tls.alpn_protocols = vec![b"postgresql".to_vec()];
            }
            Ok::<_, Error>(Attempt {
                mode: driver_mode,
                tls: MakeRustlsConnect::new(tls),
                names_ca: files.ca.is_some(),
            })
        };
        let plain = attempt(SslMode::Disable, Mode::Disable, &Tls::default())?;
        let (mode, files) = config.tls_in_effect();
        if mode == Mode::Disable {
            return Ok(Self { tcp: vec![plain.clone()], plain, fallback: None });
        }
        let driver_mode = if mode == Mode::Prefer { SslMode::Prefer } else { SslMode::Require };
        let mut tcp = vec![attempt(driver_mode, mode, files)?];
        if files.identity.is_none() && defaults.identity.is_some() {
            // The user has not asked for these default files, so it is not an error if they are unusable.
            let with_identity = Tls { identity: defaults.identity.clone(), ..files.clone() };
            tcp.extend(attempt(SslMode::Require, mode, &with_identity).ok());
        }
        match mode {
            Mode::Allow => tcp.insert(0, plain.clone()),
            Mode::Prefer => tcp.push(plain.clone()),
            _ => {}
        }
        Ok(Self { tcp, plain, fallback: (mode == Mode::Prefer).then(Fallback::default) })
    }

    /// The warning if the first connection has fallen back to plain text.
    pub(crate) fn finding(&self) -> Option<Finding> {
        self.fallback.as_ref()?.finding()
    }

    /// Logs in to the only host of `server`. If every attempt fails, returns the most informative error, with the others as
    /// context.
    pub(crate) async fn connect(
        &self,
        mut server: tokio_postgres::Config,
        address: &str,
        is_serial: &Arc<AtomicBool>,
    ) -> Result<(Client, Driver)> {
        let is_socket = matches!(server.get_hosts(), [host] if crate::system::is_socket(host));
        let attempts = if is_socket { std::slice::from_ref(&self.plain) } else { &self.tcp };
        let fallback = self.fallback.as_ref().filter(|_| !is_socket);
        let (mut failures, mut tls_failure) = (Vec::new(), None);
        for attempt in attempts {
            let started = Arc::new(AtomicBool::new(false));
            let socket = match transport::open(&server).await {
                Ok(socket) => Transport::new(socket, Arc::clone(is_serial)),
                Err(cause) => {
                    let error = error::not_reached(&format!("error connecting to server: {cause}"));
                    failures.push((Failure::Final, error.with("database", address).with_source(cause)));
                    break;
                }
            };
            let name = if let [Host::Tcp(name)] = server.get_hosts() { name.as_str() } else { "" };
            let Ok(tls) = MakeTlsConnect::<Socket>::make_tls_connect(&mut attempt.tls.clone(), name);
            let tls = Handshake { tls, started: Arc::clone(&started) };
            let connected = server.ssl_mode(attempt.mode).connect_raw(socket, tls).await;
            let is_encrypted = started.load(Ordering::Relaxed);
            let cause = match connected {
                Ok(connected) => {
                    match fallback {
                        Some(fallback) if is_encrypted => fallback.encrypted(),
                        Some(fallback) => fallback.plain(tls_failure),
                        None => {}
                    }
                    return Ok(connected);
                }
                Err(cause) => cause,
            };
            let failure = Failure::of(&cause);
            if failure != Failure::NoTls {
                tls_failure.get_or_insert_with(|| error::describe(&cause));
            }
            // The server declined TLS, so this login was already in plain text.
            let was_plain = attempt.mode == SslMode::Prefer && !is_encrypted;
            failures.push((failure, explain(cause, attempt.names_ca, address)));
            if failure == Failure::Final || was_plain && failure != Failure::Transport {
                break;
            }
        }
        failures.sort_by_key(|(failure, _)| *failure);
        let mut failures = failures.into_iter();
        let (_, main) = failures.next().expect("there is at least one attempt");
        Err(failures.fold(main, |main, (failure, other)| {
            let other = other.to_string();
            if failure == Failure::NoTls || main.to_string().contains(&other) {
                return main;
            }
            main.with("another attempt", other)
        }))
    }
}

/// Why an attempt failed, ordered from the most informative reason to the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    /// Encryption makes no difference: the server is down, starting or full, or lacks the database.
    Final,
    /// Authentication failed. `pg_hba.conf` may choose another method for the other kind of connection.
    Login,
    /// The handshake failed, or the connection broke.
    Transport,
    /// `pg_hba.conf` rejects this kind of connection.
    Rejected,
    /// The server does not offer TLS.
    NoTls,
}

impl Failure {
    fn of(cause: &tokio_postgres::Error) -> Self {
        if let Some(report) = cause.as_db_error() {
            // PgBouncer reports every failure in class 08.
            return match &report.code().code()[..2] {
                _ if error::reports_limit(report) => Self::Final,
                "28" if report.message().contains("pg_hba.conf") => Self::Rejected,
                "28" | "08" => Self::Login,
                _ => Self::Final,
            };
        }
        // The driver exposes its kinds of error only as text.
        match cause.to_string().as_str() {
            "invalid configuration" | "authentication error" => Self::Login,
            _ if error::describe(cause).contains("does not support TLS") => Self::NoTls,
            _ => Self::Transport,
        }
    }
}

/// Converts the error of an attempt, with the remedy if TLS failed.
fn explain(cause: tokio_postgres::Error, names_ca: bool, address: &str) -> Error {
    let io = std::error::Error::source(&cause).and_then(|source| source.downcast_ref::<io::Error>());
    let Some(tls) = io.and_then(io::Error::get_ref).and_then(|inner| inner.downcast_ref::<rustls::Error>())
    else {
        return error::request("connect", address, cause);
    };
    let remedy = match tls {
        rustls::Error::InvalidCertificate(NotValidForNameContext { presented, .. })
            if names_ca && !presented.is_empty() =>
        {
            "connect by a name that the certificate has, or skip the name with `sslmode=verify-ca`"
        }
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) if names_ca => {
            "the CA file holds neither the server's CA nor its certificate; replace it, or encrypt without verifying with \
             `sslmode=no-verify`"
        }
        // Name the options as libpq does, because that spelling works in psql too.
        other => libpq_advice(other),
    };
    let kind = match tls {
        rustls::Error::InvalidCertificate(_) => ErrorKind::InvalidInput,
        _ => ErrorKind::Unavailable,
    };
    let message = format!("cannot connect to the database: {}; {remedy}", error::describe(&cause));
    Error::new(kind, "connect", message).with("database", address).with_source(cause)
}

/// Runs TLS underneath the [`Transport`], and records whether the driver has started a handshake, because the driver does
/// not report that.
struct Handshake {
    tls: <MakeRustlsConnect as MakeTlsConnect<Socket>>::TlsConnect,
    started: Arc<AtomicBool>,
}

impl TlsConnect<Transport<Socket>> for Handshake {
    type Stream = Encrypted;
    type Error = io::Error;
    type Future = Work<io::Result<Encrypted>>;

    fn connect(self, plain: Transport<Socket>) -> Self::Future {
        self.started.store(true, Ordering::Relaxed);
        let handshake = self.tls.connect(plain.stream);
        Box::pin(async move { Ok(Transport::new(handshake.await?, plain.is_serial)) })
    }
}
