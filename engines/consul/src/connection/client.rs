//! The HTTP client: limits concurrent requests, and repeats a request at the next address where that is safe.
//!
//! Consul accepts 200 connections from one IP address by default (`http_max_conns_per_client`), and each request in flight takes
//! one. Renewals, blocking queries and all other requests have separate limits, so that none waits for another kind.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::{Env, Result};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::pool::Pool;
use super::transport::{Kind, Request};
use crate::config::Config;
use crate::error::{self, NoReply, Reply};

const RENEWALS_MAX: usize = 4;
const REQUESTS_MAX: usize = 8;
pub(crate) const BLOCKING_MAX: usize = 24;
/// The most connections of one client.
pub(crate) const CONNECTIONS_MAX: usize = RENEWALS_MAX + REQUESTS_MAX + BLOCKING_MAX;

/// A limit on concurrent requests.
struct Limit {
    permits: Semaphore,
    /// How many requests have been answered.
    answered: AtomicU64,
}

impl Limit {
    fn new(permits: usize) -> Self {
        Self { permits: Semaphore::new(permits), answered: AtomicU64::new(0) }
    }
}

/// The HTTP client, which all tasks of an engine share.
pub(crate) struct Http {
    pub(crate) pool: Arc<Pool>,
    renewals: Limit,
    requests: Limit,
    blocking: Semaphore,
    pub(crate) timeout: Duration,
    pub(crate) env: Env,
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

impl Http {
    pub(crate) fn new(config: &Config, env: Env) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            pool: Pool::new(config, env.clone())?,
            renewals: Limit::new(RENEWALS_MAX),
            requests: Limit::new(REQUESTS_MAX),
            blocking: Semaphore::new(BLOCKING_MAX),
            timeout: config.timeout,
            env,
        }))
    }

    /// Sends a request to the current address, and fails over to another where that is safe.
    pub(crate) async fn call(&self, kind: Kind, request: Request<'_>) -> Result<Reply, NoReply> {
        let limit = if kind == Kind::Renewal { &self.renewals } else { &self.requests };
        let _permit = self.permit(limit).await?;
        let answer =
            self.send(kind, &request, Duration::ZERO).await.expect("only a blocking query is given up")?;
        limit.answered.fetch_add(1, Ordering::Relaxed);
        Ok(answer)
    }

    /// Sends a query that the server may block for up to `wait`. `None` if too many such queries are in flight, or if
    /// the server refuses another connection.
    ///
    /// # Cancel safety
    /// The server counts the connection against its limit until the query returns, even if this future is dropped. Drop
    /// the future only if the query is about to return.
    pub(crate) async fn call_blocking(&self, path: &str, wait: Duration) -> Option<Result<Reply, NoReply>> {
        let _permit = self.blocking.try_acquire().ok()?;
        self.send(Kind::Blocking, &Request::get(path), wait).await
    }

    /// Waits for a permit. Fails only if a whole timeout passes in which none of the requests ahead is answered.
    async fn permit<'a>(&self, limit: &'a Limit) -> Result<SemaphorePermit<'a>, NoReply> {
        let mut acquire = pin!(limit.permits.acquire());
        loop {
            let answered = limit.answered.load(Ordering::Relaxed);
            match self.env.clock.in_time(self.env.now() + self.timeout, &mut acquire).await {
                Some(Ok(permit)) => return Ok(permit),
                None if limit.answered.load(Ordering::Relaxed) != answered => {}
                None | Some(Err(_)) => return Err(NoReply::NotSent(error::timed_out(self.timeout))),
            }
        }
    }

    /// Tries each address at most once. A request that may have been applied is retried only if it is a renewal or a
    /// read.
    async fn send(
        &self,
        kind: Kind,
        request: &Request<'_>,
        wait: Duration,
    ) -> Option<Result<Reply, NoReply>> {
        let idempotent = matches!(kind, Kind::Renewal | Kind::Read);
        let mut endpoint = match self.pool.endpoint().await {
            Ok(endpoint) => endpoint,
            Err(error) => return Some(Err(NoReply::NotSent(error))),
        };
        let mut tried = Vec::new();
        loop {
            let outcome =
                self.pool.send(&endpoint, kind, request, self.env.now() + wait + self.timeout).await?;
            let not_applied = match &outcome {
                // If this is the only address, return even a failure, because reconnecting would add to the server's
                // load.
                Ok(answer) if !error::cannot_serve(answer) || !endpoint.has_alternative => {
                    return Some(outcome);
                }
                Ok(answer) => error::is_rejected(answer),
                Err(failure) => matches!(failure, NoReply::NotReached(_) | NoReply::NotSent(_)),
            };
            self.pool.fail(&endpoint);
            if !endpoint.has_alternative || !(not_applied || idempotent) {
                return Some(outcome);
            }
            tried.push(endpoint);
            match self.pool.endpoint().await {
                Ok(next) if !tried.contains(&next) => endpoint = next,
                _ => return Some(outcome),
            }
        }
    }
}
