//! Opens sessions with the client's logins, and discovers the ensemble's size and the session timeouts that it allows.

use std::pin::Pin;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join;
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::credentials::Login;
use leasehold_core::kit::failover::first_ready;
use leasehold_core::kit::thread;
use leasehold_core::{Env, Error, ErrorKind, Outcome, Result};
use zookeeper_client::{Client, Connector};

use crate::config::Config;
use crate::connection::{addresses, leader, spawner};
use crate::error;

/// A server's default minimum and maximum session timeouts, as multiples of its `tickTime`.
pub(crate) const TICKS_MIN: u32 = 2;
pub(crate) const TICKS_MAX: u32 = 20;

/// A session timeout above any server's limit. A session that requests it gets the server's maximum.
const TOO_LONG: Duration = Duration::from_millis(i32::MAX as u64);
/// To find the servers' minimum session timeout, the client opens a probe session with a timeout in this range, and
/// sees whether the server raises it. The client library gives each server two fifths of the requested timeout to
/// answer.
const PROBE_TIMEOUT: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(2));

/// What a client discovers when it first connects.
#[derive(Clone, Debug)]
pub(crate) struct Ensemble {
    /// The shortest and longest session timeouts that the servers allow. A minimum below two ticks may be
    /// overestimated, because the probe does not look for one.
    pub(crate) bounds: (Duration, Duration),
    /// The number of voting servers, if it is readable.
    pub(crate) voters: Option<usize>,
}

/// The lower limit of [`silence_limit`] is 1.5 ticks, clamped to this range.
const SILENCE_MIN: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(1));
const SILENCE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(crate) struct SessionConnector {
    pub(crate) config: Config,
    connector: Connector,
    /// The login with which this client opened its first session.
    first_login: OnceLock<Login>,
    #[cfg(feature = "tls")]
    encryption: Option<std::sync::Arc<super::tls::Encryption>>,
    pub(crate) env: Env,
}

impl SessionConnector {
    pub(crate) fn new(mut config: Config, env: Env) -> Result<Self> {
        // The library's first connection panics if it cannot start its I/O thread, so test that a thread can start.
        let probe = thread::spawn("leasehold-probe", || ());
        drop(probe.map_err(|cause| thread::not_started("connect", cause))?.join());
        config.logins = config.logins.opened(config.first_login());
        let connector = Client::connector();
        Self::with_tls(connector, config, env)
    }

    #[cfg(feature = "tls")]
    fn with_tls(mut connector: Connector, config: Config, env: Env) -> Result<Self> {
        let encryption = super::tls::Encryption::start(&config, &env)?;
        if let Some(encryption) = &encryption {
            connector = encryption.apply(connector);
        }
        Ok(Self { config, connector, first_login: OnceLock::new(), encryption, env })
    }

    #[cfg(not(feature = "tls"))]
    fn with_tls(connector: Connector, config: Config, env: Env) -> Result<Self> {
        if config.tls.is_some() {
            let message = "this build has no TLS for ZooKeeper; enable the Cargo feature `zookeeper-tls`";
            return Err(Error::new(ErrorKind::Unsupported, "connect", message));
        }
        Ok(Self { config, connector, first_login: OnceLock::new(), env })
    }

    pub(crate) async fn open(&self, timeout: Duration, tick: Duration) -> Result<Client> {
        let connector = self.connector.clone().with_session_timeout(timeout);
        match self.connect(connector.with_connection_timeout(silence_limit(timeout, tick))).await {
            Ok(client) => Ok(client),
            Err(error) => Err(self.explain(error).await),
        }
    }

    /// Opens a session on any of the servers. If that is slow, a concurrent second attempt leaves out the addresses
    /// that do not answer a probe.
    async fn connect(&self, connector: Connector) -> Result<Client> {
        let (config, env) = (&self.config, &self.env);
        let connector = self.with_logins(connector).await?;
        let until = env.now() + config.timeout;
        let all = addresses::all(config, env, until).await;
        let attempt = async |skip_silent: bool| {
            let list = if skip_silent {
                let probe = self.connector.clone().with_session_timeout(TOO_LONG);
                addresses::without_silent(&all, probe, env).await.join(",")
            } else {
                all.join(",")
            };
            spawner::connect(connector.clone(), &list)
                .await
                .map_err(|cause| error::connect(config, Some(cause)))
        };
        let attempts = [false, true].into_iter().take(all.len().max(1));
        let connected = first_ready(env, until, attempts, attempt).await;
        connected.unwrap_or_else(|| Err(error::connect(config, None)))
    }

    /// Adds both the current login and this client's first login to a new session. With `acl=creator`, nodes created
    /// before the login changed allow only the first.
    async fn with_logins(&self, connector: Connector) -> Result<Connector> {
        let current = self.config.logins.for_connection(&self.env).await?;
        let first = self.first_login.get_or_init(|| Login::clone(&current));
        let digests = [Some(first), Some(&*current).filter(|current| *current != first)]
            .into_iter()
            .flatten()
            .filter_map(digest);
        Ok(digests.fold(connector, |connector, digest| connector.with_auth(SCHEME, digest.as_bytes())))
    }

    /// If `error` was caused by a failed TLS handshake or a missing leader, returns an error that says so instead.
    async fn explain(&self, error: Error) -> Error {
        #[cfg(feature = "tls")]
        if let Some(encryption) = self.encryption.as_ref().filter(|_| error.kind() == ErrorKind::Unavailable)
        {
            return Box::pin(encryption.explain(error)).await;
        }
        let missing = error.kind() == ErrorKind::Unavailable
            && leader::is_missing(&self.config, &*self.env.clock).await;
        if missing {
            error::no_leader(error.operation(), &self.config).with_outcome(error.outcome())
        } else {
            error
        }
    }

    /// Limits the wait for a request, so that the caller learns of an outage before its claim expires. The library
    /// alone would wait until it reconnects or the session ends. After a timeout the request may still be applied, so
    /// the outcome is unknown.
    pub(crate) async fn in_time<T>(
        &self,
        operation: &'static str,
        work: Pin<&mut impl Future<Output = Result<T>>>,
    ) -> Result<T> {
        let timeout = self.config.timeout.min(WAITING_TTL_MAX / 2);
        if let Some(done) = self.env.clock.in_time(self.env.now() + timeout, work).await {
            return done;
        }
        let error = error::unanswered(operation, &self.config, timeout).with_outcome(Outcome::Unknown);
        Err(Box::pin(self.explain(error)).await)
    }

    /// Opens the first session, with the longest timeout, and discovers the ensemble's settings.
    pub(crate) async fn discover(&self) -> Result<(Client, Ensemble)> {
        #[cfg(feature = "tls")]
        if let Some(encryption) = &self.encryption {
            encryption.examine().await;
        }
        let discovery = async {
            let connector = self.connector.clone().with_session_timeout(TOO_LONG);
            let longest = self.connect(connector.with_connection_timeout(self.config.timeout / 2)).await?;
            // Start the probe for the minimum session timeout at two ticks. No TTL is shorter than that, and a probe
            // with a shorter timeout could fail on a slow network.
            let tick = self.config.tick.unwrap_or(longest.session_timeout() / TICKS_MAX);
            let least = tick.saturating_mul(TICKS_MIN).clamp(PROBE_TIMEOUT.0, PROBE_TIMEOUT.1);
            let (shortest, voters) = join(self.shortest(least), read_voters(&longest)).await;
            let bounds = (shortest?, longest.session_timeout());
            Ok((longest, Ensemble { bounds, voters }))
        };
        let outcome = self.env.clock.in_time(self.env.now() + self.config.timeout, discovery).await;
        match outcome.unwrap_or_else(|| Err(error::connect(&self.config, None))) {
            Ok(found) => Ok(found),
            Err(error) => Err(self.explain(error).await),
        }
    }

    /// Finds the shortest session timeout that the servers allow, or returns `least` if that is longer. It requests
    /// `least`, because a server raises a timeout that is too short to its minimum. The library abandons a connection
    /// attempt after the requested timeout, so a failed probe is repeated with twice the timeout.
    async fn shortest(&self, least: Duration) -> Result<Duration> {
        let mut asked = least;
        let granted = loop {
            match self.granted(asked).await {
                Err(error) if error.is_transient() => asked = asked.saturating_mul(2).min(TOO_LONG),
                granted => break granted?,
            }
        };
        if granted > asked || asked == least {
            return Ok(granted);
        }
        // The server granted the doubled timeout unchanged, so its minimum may be lower. Try `least` again, in case the
        // network has recovered.
        match self.granted(least).await {
            Err(error) if error.is_transient() => Ok(granted),
            shortest => shortest,
        }
    }

    /// The timeout that a server grants to a session that requests `asked`.
    async fn granted(&self, asked: Duration) -> Result<Duration> {
        let connector = self.connector.clone().with_session_timeout(asked);
        Ok(self.connect(connector).await?.session_timeout())
    }
}

pub(crate) const SCHEME: &str = "digest";

pub(crate) fn digest(login: &Login) -> Option<String> {
    Some(format!("{}:{}", login.user.as_deref().unwrap_or_default(), login.password.as_ref()?))
}

/// How long a connection may be silent before the client library reconnects, for a session with this `timeout`.
///
/// Only the library can move a session to a new connection, so the engine cannot repeat a slow renewal on a second
/// connection. An application that holds a lock as its elected leader survives a dead connection only if the library
/// reconnects between the renewal and the start of that application's grace period, so this limit must fit into that
/// interval. For a `timeout` below 12 ticks no limit fits, and a shorter one would only drop connections whenever the
/// server pauses.
pub(crate) fn silence_limit(timeout: Duration, tick: Duration) -> Duration {
    let shortest = (tick * 12 / 8).clamp(SILENCE_MIN.0, SILENCE_MIN.1);
    (timeout / 8).clamp(shortest, SILENCE_MAX).min(timeout * 2 / 5)
}

/// How many servers vote; `None` if that cannot be read.
pub(crate) async fn read_voters(client: &Client) -> Option<usize> {
    client.get_config().await.ok().map(|(config, _)| voters(&config))
}

/// Counts the voting servers in `/zookeeper/config`, which is empty on a standalone server.
fn voters(config: &[u8]) -> usize {
    let text = String::from_utf8_lossy(config);
    text.lines().filter(|line| line.starts_with("server.") && !line.contains(":observer")).count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_counted() {
        let three =
            b"server.1=a:1:2:participant\nserver.2=b:1:2:participant\nserver.3=c:1:2:observer\nversion=0";
        assert_eq!((voters(three), voters(b"")), (2, 1));
    }
}
