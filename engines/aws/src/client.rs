//! The client, which signs requests and retries transient failures with backoff.

use std::fmt;
use std::future::pending;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::HeaderName;
use hyper::http::request::Builder;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::hedge::{Answer, Hedge};
use leasehold_core::kit::http::Response;
use leasehold_core::kit::record::ServerClock;
use leasehold_core::kit::retry::{Attempts, jitter};
use leasehold_core::mark::Mark;
use leasehold_core::{Env, Error, ErrorKind, Moment, Result};
use reqsign_core::SigningCredential;
use tokio::sync::{Notify, OnceCell, Semaphore};

use crate::credentials::{self, Signer};
use crate::error::{self, Fault};
use crate::profile::Profile;
use crate::tls::TlsConfigs;
use crate::transport::{Call, Transport};
use crate::{Endpoint, Service, Settings};

/// The most requests in flight. Each needs a connection.
const REQUESTS_MAX: usize = 64;
/// If the first attempt has no response after a third of the timeout, or after this time if that is shorter, a second attempt
/// starts in parallel.
const HEAD_START_MAX: Duration = Duration::from_secs(3);
/// The backoff between retries. Jitter makes each actual pause at most this long.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(500));
/// How long the client waits for its first credentials. If the request timeout is longer, that applies instead.
const LOGIN_MAX: Duration = Duration::from_secs(30);

const DIGEST: HeaderName = HeaderName::from_static("x-amz-content-sha256");

/// The connections and the credentials for one endpoint, shared by all tasks.
pub struct Client {
    service: Service,
    endpoint: Endpoint,
    transport: Transport,
    signer: Signer,
    logged_in: OnceCell<()>,
    findings: Vec<Finding>,
    permits: Semaphore,
    hedge: Hedge,
    /// Makes the requests in flight start their next attempt at once.
    retry_now: Notify,
    timeout: Duration,
    env: Env,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client. It neither sends anything nor looks for credentials until the first request.
    ///
    /// # Errors
    /// As [`Endpoint::of`], and if a certificate file cannot be used.
    pub fn new(settings: &Settings<'_>, env: Env) -> Result<Self> {
        Self::with_logins(settings, &Logins::default(), env)
    }

    /// Like [`new`](Self::new), for an access key that may be rotated: `logins` supplies the later values of
    /// [`Settings::login`].
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn with_logins(settings: &Settings<'_>, logins: &Logins, env: Env) -> Result<Self> {
        let (endpoint, tls) = (Endpoint::of(settings)?, TlsConfigs::new(settings)?);
        let transport =
            Transport::new(settings.service, &endpoint, tls.endpoint, settings.timeout, env.clone())?;
        let profile = Profile::read(settings.profile)?;
        let signer = Signer::new(settings, logins, &profile, &endpoint.region, tls.providers, &env);
        let findings = credentials::warning(settings).into_iter().chain(tls.warning);
        Ok(Self {
            service: settings.service,
            endpoint,
            transport,
            signer,
            logged_in: OnceCell::new(),
            findings: findings.collect(),
            permits: Semaphore::new(REQUESTS_MAX),
            hedge: Hedge::default(),
            retry_now: Notify::new(),
            timeout: settings.timeout,
            env,
        })
    }

    /// The endpoint to which requests are sent.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Warnings about environment variables and profile settings that the client ignores.
    pub fn findings(&self) -> Vec<Finding> {
        self.findings.clone()
    }

    /// The server's clock according to the latest response, if that had a `Date` header.
    pub fn server_clock(&self) -> Option<ServerClock> {
        self.transport.server_clock()
    }

    /// Checks that the latest response revealed the server's clock, as `takeover_margin` needs.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) if it had no `Date` header.
    pub fn require_server_clock(&self) -> Result<()> {
        let message = "`takeover_margin` needs the `Date` header, which the server's responses lack; remove the option from the \
                       engine URL, or let the proxy forward that header";
        self.server_clock().map(drop).ok_or_else(|| Error::new(ErrorKind::Unsupported, "connect", message))
    }

    /// Compares the `Date` header of the latest response with the local clock. `before` is the wall time, in microseconds, at
    /// which that request began. `dependents` names the engine's features that rely on wall clocks, for the message.
    pub fn clock_finding(&self, before: u64, dependents: &str) -> Finding {
        const SECOND: u64 = 1_000_000;
        let Some(server) = self.server_clock().map(|clock| clock.seconds().saturating_mul(SECOND)) else {
            let message = "the responses have no `Date` header, so the clocks cannot be compared, and a try never \
                           replaces a crashed holder";
            return Finding::new("clock", Severity::Unknown, message, "let the proxy forward that header");
        };
        // The header is rounded down to a second.
        let mut finding = Finding::clock(before.saturating_sub(SECOND), server, self.env.clock.wall_micros());
        if finding.severity > Severity::Fine {
            finding.message = format!(
                "the server's clock is about {} s {} this machine's. AWS rejects requests from a clock that is minutes off, and \
                 {dependents} rely on wall clocks",
                server.abs_diff(before) / SECOND,
                if server > before { "ahead of" } else { "behind" }
            );
        }
        finding
    }

    /// Signs and sends a request to a URL of the [endpoint](Self::endpoint), and retries it until the timeout or until
    /// `attempts` are used up. A slow attempt keeps running in parallel with its retry, and the first response is used.
    ///
    /// `decode` turns a response into a result. Every attempt sends the same request, so a conditional write may fail because an
    /// earlier attempt was applied.
    ///
    /// # Errors
    /// The error of `decode`, of the network or of the credentials. Its outcome is unknown if an attempt may have been applied.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may still be applied.
    pub async fn send<T>(
        &self,
        operation: &'static str,
        attempts: &Attempts,
        request: Builder,
        body: Bytes,
        decode: impl Fn(&Response) -> Result<T, Fault> + Sync,
    ) -> Result<T> {
        let request = request.header(DIGEST, reqsign_core::hash::hex_sha256(&body)).body(body);
        let result = match request {
            Ok(request) => self.retry(&Call { operation, attempts, decode: &decode }, &request).await,
            Err(why) => Err(error::unsigned(operation, &why.to_string())),
        };
        result.map_err(|error| attempts.with_outcome(error).with("endpoint", &self.endpoint.url))
    }

    /// Awaits a renewal. If it is [overdue](leasehold_core::kit::hedge), all requests in flight are repeated on new connections,
    /// because the renewal may be waiting for any of them.
    ///
    /// # Cancel safety
    /// This is cancel safe if `renewal` is.
    pub async fn hedged<T: Answer>(&self, ttl: Duration, renewal: impl Future<Output = T>) -> T {
        let reconnect = async {
            self.transport.discard_connections();
            self.retry_now.notify_waiters();
            true
        };
        self.hedge.run(&self.env, ttl, renewal, reconnect, pending()).await
    }

    /// Waits for the first credentials. This wait does not count against the request's timeout, because a slow provider could
    /// then never finish: a caller that times out and opens the engine again also restarts the provider.
    async fn log_in(&self, operation: &'static str) -> Result<()> {
        let (clock, mut backoff, mut first_failure) = (&self.env.clock, BACKOFF, None);
        let until = self.env.now() + LOGIN_MAX.max(self.timeout);
        loop {
            let loaded = clock.in_time(until, self.signer.load()).await;
            let Err(why) = loaded.ok_or_else(|| error::no_credentials_yet(operation, None))? else {
                return Ok(());
            };
            let retry_at = self.env.now() + jitter(&self.env, backoff.next_delay());
            let give_up = until.min(*first_failure.get_or_insert(self.env.now()) + self.timeout);
            match error::signing(operation, why) {
                Fault::Again(_) if retry_at < give_up => clock.sleep_until(retry_at).await,
                Fault::Again(error) | Fault::Failed(error) => return Err(error),
            }
        }
    }

    async fn retry<T>(&self, call: &Call<'_, T>, request: &Request<Bytes>) -> Result<T> {
        let timed_out = || error::timed_out(self.service, call.operation);
        self.logged_in.get_or_try_init(|| Box::pin(self.log_in(call.operation))).await?;
        // The permit is kept during backoff, so that a server that is throttling does not get additional requests.
        let _permit = self.permits.acquire().await.map_err(|_| timed_out())?;
        let until = self.env.now() + self.timeout;
        let mut head_start = Backoff::new((self.timeout / 3).min(HEAD_START_MAX), self.timeout);
        let (mut backoff, mut running) = (BACKOFF, FuturesUnordered::new());
        let mut cause: Option<Error> = None;
        'attempts: loop {
            running.push(self.attempt(call, request, until));
            let mut next_start = self.env.now() + head_start.delay();
            // Each attempt ends by `until`.
            while !running.is_empty() {
                let wake = if next_start < until { next_start } else { Moment::NEVER };
                let ended = tokio::select! {
                    biased;
                    ended = self.env.clock.in_time(wake, running.next()) => ended.flatten(),
                    () = self.retry_now.notified() => None,
                };
                match ended {
                    Some(Err(Fault::Again(error))) if !call.attempts.are_used_up() => {
                        // If the timeout cut off the last attempt, keep the earlier error, because it is more informative.
                        if cause.is_none() || self.env.now() < until {
                            cause = Some(error);
                        }
                        next_start = self.env.now() + jitter(&self.env, backoff.next_delay());
                    }
                    Some(Err(Fault::Again(error) | Fault::Failed(error))) => return Err(error),
                    Some(Ok(response)) => return Ok(response),
                    None if self.env.now() >= until => next_start = until,
                    None => {
                        head_start.advance();
                        self.transport.expire_addresses();
                        continue 'attempts;
                    }
                }
            }
            if next_start >= until {
                return Err(cause.unwrap_or_else(timed_out));
            }
            self.env.clock.sleep_until(next_start).await;
        }
    }

    /// Signs and sends one attempt. Each attempt is signed again, because signatures expire and credentials change. If the
    /// service refuses the credentials and different ones are available, the attempt is repeated once with those.
    async fn attempt<T>(
        &self,
        call: &Call<'_, T>,
        request: &Request<Bytes>,
        until: Moment,
    ) -> Result<T, Fault> {
        let no_credentials =
            || Fault::Again(error::no_credentials_yet(call.operation, self.signer.refresh_failure()));
        let mut is_repeated = false;
        loop {
            let (mut head, body) = request.clone().into_parts();
            let signed = self
                .env
                .clock
                .in_time(until, self.signer.sign(&mut head))
                .await
                .ok_or_else(no_credentials)?;
            let credential = signed.map_err(|why| error::signing(call.operation, why))?;
            let result = self.transport.send(call, &Request::from_parts(head, body), until).await;
            let is_forbidden = match &result {
                Err(Fault::Failed(error)) if error.kind() == ErrorKind::Denied => {
                    error.has_mark(Mark::Forbidden)
                }
                _ => return result,
            };
            let replacing = Box::pin(self.signer.replace(&credential));
            if is_repeated || !self.env.clock.in_time(until, replacing).await.ok_or_else(no_credentials)? {
                // Credentials that have expired during an outage of their provider are an outage too, and not a denial.
                let is_outage =
                    !is_forbidden && !credential.is_valid() && self.signer.refresh_failure().is_some();
                return if is_outage { Err(no_credentials()) } else { result };
            }
            is_repeated = true;
        }
    }
}
