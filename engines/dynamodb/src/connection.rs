//! The HTTP client, which signs and sends requests to DynamoDB and retries transient failures with backoff.

use std::fmt;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderName};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::record::ServerClock;
use leasehold_core::kit::retry::{Attempts, jitter};
use leasehold_core::{Env, Error, Moment, Result};
use reqsign_aws_v4::Credential;
use reqsign_core::Signer;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::credentials::{self, RefreshFailure};
use crate::endpoint::Endpoint;
use crate::error::{self, Fault};
use crate::tls::TlsConfigs;
use crate::transport::Transport;

/// How many requests are under way at a time; each has a connection.
const REQUESTS_MAX: usize = 64;
/// The first attempt runs alone for a third of the timeout, but no longer than this.
const HEAD_START_MAX: Duration = Duration::from_secs(3);
/// The pause before the first repetition, and the longest; each is drawn from nothing to it.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(500));

const TARGET: HeaderName = HeaderName::from_static("x-amz-target");
const DIGEST: HeaderName = HeaderName::from_static("x-amz-content-sha256");

/// What asks; one for all tasks.
pub(crate) struct Http {
    transport: Transport,
    signer: Signer<Credential>,
    refresh_failure: RefreshFailure,
    pub(crate) endpoint: Endpoint,
    /// Why `AWS_CA_BUNDLE` is not used.
    pub(crate) tls_warning: Option<String>,
    permits: Semaphore,
    pub(crate) timeout: Duration,
    pub(crate) env: Env,
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl Http {
    pub(crate) fn new(config: &Config, env: Env) -> Result<Self> {
        let (endpoint, tls) = (Endpoint::of(config)?, TlsConfigs::new(config)?);
        let (transport, client) = Transport::new(&endpoint, &tls, config.timeout, env.clone())?;
        let (signer, refresh_failure) = credentials::signer(config, &endpoint.region, client, &env);
        let permits = Semaphore::new(REQUESTS_MAX);
        Ok(Self {
            transport,
            signer,
            refresh_failure,
            endpoint,
            tls_warning: tls.warning,
            permits,
            timeout: config.timeout,
            env,
        })
    }

    pub(crate) fn server_clock(&self) -> Option<ServerClock> {
        self.transport.server_clock()
    }

    /// Sends a request that is an operation of its own; see [`ask_within`](Self::ask_within).
    pub(crate) async fn ask(&self, operation: &'static str, body: &Value) -> Result<Value, Fault> {
        self.ask_within(&Attempts::default(), operation, body).await
    }

    /// Sends a request, and retries it until the timeout. A slow attempt keeps running beside its retry, and the first
    /// response counts. Every attempt is the same request, so a write must recognize in a failed condition that an earlier
    /// attempt was applied.
    pub(crate) async fn ask_within(
        &self,
        attempts: &Attempts,
        operation: &'static str,
        body: &Value,
    ) -> Result<Value, Fault> {
        let body = Bytes::from(body.to_string());
        // Whoever waits here has sent nothing; what is refused for being too much leaves nothing free for more.
        let permit = self.permits.acquire().await;
        let _permit = permit.map_err(|_| Fault::Failed(error::late(operation)))?;
        let until = self.env.now() + self.timeout;
        let mut head_start = Backoff::new((self.timeout / 3).min(HEAD_START_MAX), self.timeout);
        let (mut backoff, mut running) = (BACKOFF, FuturesUnordered::new());
        let mut cause: Option<Error> = None;
        let error = 'attempts: loop {
            running.push(self.attempt(operation, body.clone(), until, attempts));
            let mut next_start = self.env.now() + head_start.delay();
            // Each attempt ends by `until`.
            while !running.is_empty() {
                let wake = if next_start < until { next_start } else { Moment::NEVER };
                match self.env.clock.in_time(wake, running.next()).await.flatten() {
                    Some(Err(Fault::Again(error))) if !attempts.are_used_up() => {
                        // The reason for an earlier failure says more than the timeout that cuts off the last attempt.
                        if cause.is_none() || self.env.now() < until {
                            cause = Some(error);
                        }
                        next_start = self.env.now() + jitter(&self.env, backoff.next_delay());
                    }
                    Some(Err(Fault::Again(error) | Fault::Failed(error))) => break 'attempts error,
                    Some(response) => return response,
                    None if self.env.now() >= until => next_start = until,
                    None => {
                        head_start.advance();
                        self.transport.expire_addresses();
                        continue 'attempts;
                    }
                }
            }
            if next_start >= until {
                break cause.unwrap_or_else(|| error::late(operation));
            }
            self.env.clock.sleep_until(next_start).await;
        };
        Err(Fault::Failed(attempts.with_outcome(error).with("endpoint", &self.endpoint.url)))
    }

    async fn attempt(
        &self,
        operation: &'static str,
        body: Bytes,
        until: Moment,
        attempts: &Attempts,
    ) -> Result<Value, Fault> {
        let signed = self.env.clock.in_time(until, self.signed(operation, body)).await;
        let request = signed.unwrap_or_else(|| {
            Err(Fault::Again(error::no_credentials_yet(operation, self.refresh_failure.get())))
        })?;
        self.transport.send(operation, &request, until, attempts).await
    }

    async fn signed(&self, operation: &'static str, body: Bytes) -> Result<Request<Bytes>, Fault> {
        let request = Request::post(&self.endpoint.url)
            .header(CONTENT_TYPE, "application/x-amz-json-1.0")
            .header(TARGET, format!("DynamoDB_20120810.{operation}"))
            .header(DIGEST, reqsign_core::hash::hex_sha256(&body))
            .body(())
            .map_err(|why| Fault::Failed(error::unsigned(operation, &why.to_string())))?;
        let (mut parts, ()) = request.into_parts();
        self.signer.sign(&mut parts, None).await.map_err(|why| error::signing(operation, why))?;
        Ok(Request::from_parts(parts, body))
    }
}

/// The error of a request that is not for a lock, so that nobody minds a condition.
pub(crate) fn plain(fault: Fault) -> Error {
    match fault {
        Fault::Again(error) | Fault::Failed(error) => error,
        Fault::Condition(_) => {
            error::odd("request", "it reports a failed condition, and the request had none")
        }
    }
}
