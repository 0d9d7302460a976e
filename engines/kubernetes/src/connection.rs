//! Sends requests to the API server. It applies the rate limit, adds the current credentials, and retries after transient
//! failures.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::dns;
use leasehold_core::kit::hedge::Hedge;
use leasehold_core::kit::http::{Chunks, Failure};
use leasehold_core::kit::record::ServerClock;
use leasehold_core::kit::retry::{Attempts, jitter};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Env, Error, ErrorKind, Moment, Outcome, Result};
use serde_json::Value;

use crate::config::Config;
use crate::credentials::{Access, Session, Sessions};
use crate::error;
use crate::limiter::Limiter;
use crate::wire::{self, Call};

/// The backoff between retries. Jitter makes each actual pause at most this long.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// How long a request may wait for the rate limiter. The request's timeout starts only afterwards, so that a backlog does not
/// make every request fail.
const BACKLOG_MAX: Duration = Duration::from_secs(30);
/// The limit that replaces [`BACKLOG_MAX`] for the read that starts an acquisition. The client gives up on a new claim after 5
/// s, and must get the error that names the rate limit before then. The write that follows such a read meets a backlog that is
/// no longer than this either.
const ACQUISITION_BACKLOG_MAX: Duration = Duration::from_millis(1500);

pub(crate) struct Connection {
    pub(crate) namespace: String,
    pub(crate) env: Env,
    sessions: Arc<Sessions>,
    limiter: Limiter,
    hedge: Hedge,
    timeout: Duration,
    clock: Mutex<Option<ServerClock>>,
    /// Whether a write has ever succeeded. After that, a denial is retried, because it may be temporary: a server that has just
    /// started denies every request until it has loaded the roles, and a token may be in the middle of its rotation.
    has_written: AtomicBool,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut f = f.debug_struct("Connection");
        f.field("server", &self.access().server).field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

impl Connection {
    /// Loads the credentials. Nothing is sent.
    pub(crate) async fn new(config: &Config, env: Env) -> Result<Self> {
        let access = Access::find(config)?;
        Ok(Self {
            namespace: config.namespace.clone().map_or_else(|| access.namespace(), Ok)?,
            sessions: Sessions::open(access, config.timeout, env.clone()).await?,
            limiter: Limiter::new(config.rate, env.clone()),
            hedge: Hedge::default(),
            timeout: config.timeout,
            clock: Mutex::default(),
            has_written: AtomicBool::new(false),
            env,
        })
    }

    /// The cluster, as it was found when the engine was opened.
    pub(crate) fn access(&self) -> &Access {
        &self.sessions.access
    }

    /// The server's clock according to the latest response with a `Date` header.
    pub(crate) fn server_clock(&self) -> Option<ServerClock> {
        *self.clock.lock().unpoisoned()
    }

    /// Sends a request, retries it until the timeout, and returns the response as [`Call::decode`] interprets it. A retried
    /// write may get a conflict because its own earlier attempt was applied.
    pub(crate) async fn send(&self, call: &Call<'_>) -> Result<Option<Value>> {
        let unshared = Attempts::default();
        let result = self.retry(call, call.attempts.unwrap_or(&unshared)).await;
        result.map_err(|error| {
            let error = match call.attempts {
                Some(attempts) => attempts.with_outcome(error),
                None => error.with_outcome(Outcome::NotApplied),
            };
            error.with("server", &self.access().server)
        })
    }

    async fn retry(&self, call: &Call<'_>, attempts: &Attempts) -> Result<Option<Value>> {
        let clock = &self.env.clock;
        let starts_acquisition =
            call.operation == "lock" && call.method == Method::GET && call.holder_ttl.is_none();
        let backlog_max = if starts_acquisition { ACQUISITION_BACKLOG_MAX } else { BACKLOG_MAX };
        let admitted = clock.in_time(self.env.now() + backlog_max, self.limiter.admit(call.holder_ttl)).await;
        admitted.ok_or_else(|| error::rate_limited(call.operation))?;
        let (until, mut backoff) = (self.env.now() + self.timeout, BACKOFF);
        let mut cause: Option<Error> = None;
        loop {
            let error = match clock.in_time(until, Box::pin(self.hedged(call, attempts))).await {
                Some(Ok(reply)) => return Ok(reply),
                Some(Err(error)) => error,
                // The timeout cut off the last attempt. An earlier attempt's error is returned if there is one, because it is
                // more informative.
                None => {
                    return Err(cause.unwrap_or_else(|| {
                        dns::explain(error::timed_out(call.operation), &self.access().server)
                    }));
                }
            };
            let may_clear =
                error.kind() == ErrorKind::Denied && call.is_for_lease() && self.has_written.load(Relaxed);
            if !(error.is_transient() || may_clear) || attempts.are_used_up() {
                return Err(error);
            }
            // A denial is reported only if it has lasted for the whole timeout. If an earlier attempt failed transiently, that
            // error is reported instead.
            let error = cause.filter(|earlier| may_clear && earlier.is_transient()).unwrap_or(error);
            let retry_at = self.env.now() + jitter(&self.env, backoff.next_delay());
            let pause = async {
                clock.sleep_until(retry_at).await;
                self.limiter.admit(call.holder_ttl).await;
            };
            if retry_at.max(self.limiter.resumes_at(call.holder_ttl)) >= until
                || clock.in_time(until, pause).await.is_none()
            {
                return Err(error);
            }
            cause = Some(error);
        }
    }

    /// Sends one attempt. If its response is overdue, this sends a second attempt in parallel, on a new connection.
    async fn hedged(&self, call: &Call<'_>, attempts: &Attempts) -> Result<Option<Value>> {
        let reconnect = async {
            self.sessions.current().pool.discard_connections();
            true
        };
        let second = async {
            self.limiter.admit(call.holder_ttl).await;
            self.authenticated(call, attempts).await
        };
        let ttl = call.holder_ttl.unwrap_or(BACKLOG_MAX);
        self.hedge.run(&self.env, ttl, self.authenticated(call, attempts), reconnect, second).await
    }

    /// Sends one attempt, and repeats it once after a denial that may be over: after a 401 if there are new credentials, and
    /// after a 403 if the server is ready now, because it may have been starting before.
    async fn authenticated(&self, call: &Call<'_>, attempts: &Attempts) -> Result<Option<Value>> {
        let mut session = self.sessions.current();
        match self.exchange(&session, call, attempts).await? {
            (StatusCode::UNAUTHORIZED, Err(denial)) => match self.sessions.replace(&session).await? {
                Some(newer) => session = newer,
                None => return Err(denial),
            },
            (StatusCode::FORBIDDEN, Err(denial)) if !denial.has_mark(crate::error::ANONYMOUS) => {
                if self.is_starting(&session, call).await? {
                    return Err(error::not_ready(call.operation, &denial));
                }
            }
            (_, reply) => return reply,
        }
        self.limiter.admit(call.holder_ttl).await;
        self.exchange(&session, call, attempts).await?.1
    }

    /// Whether the server may still be starting, and not have loaded its roles. Such a server denies even API discovery, or
    /// reports that it is not ready.
    async fn is_starting(&self, session: &Session, denied: &Call<'_>) -> Result<bool> {
        for (probe, starting) in [
            (Call::discover(), StatusCode::FORBIDDEN),
            (Call::readiness(), StatusCode::INTERNAL_SERVER_ERROR),
        ] {
            self.limiter.admit(denied.holder_ttl).await;
            let response = session.pool.send(self.request(session, &probe)?, &Attempts::default()).await;
            if response.map_err(|failure| error::no_response(denied.operation, failure))?.head.status
                == starting
            {
                // Reconnect, because a load balancer may then choose another server.
                session.pool.discard_connections();
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Sends one HTTP request, and returns the status and the decoded response. The outer error means that there was no
    /// response.
    async fn exchange(
        &self,
        session: &Session,
        call: &Call<'_>,
        attempts: &Attempts,
    ) -> Result<(StatusCode, Result<Option<Value>>)> {
        let sent = self.env.now();
        let response =
            session.pool.send(self.request(session, call)?, attempts).await.map_err(|failure| {
                // Stop retrying, because a retry would get the same invalid certificate.
                if let (Failure::NotSent(_), Some(rustls::Error::InvalidCertificate(_))) =
                    (&failure, failure.find())
                {
                    attempts.stop();
                }
                error::no_response(call.operation, failure)
            })?;
        let reply = call.decode(&self.namespace, response.head.status, &response.body);
        match &reply {
            Ok(object) => {
                attempts.settle();
                self.note_clock(response.date(), sent);
                self.has_written.fetch_or(object.is_some() && call.attempts.is_some(), Relaxed);
            }
            Err(error) if error.outcome() == Outcome::NotApplied => attempts.settle(),
            // Reconnect, because a load balancer may then choose another server.
            Err(_) => response.close_connection(),
        }
        if reply.as_ref().is_err_and(Error::is_transient) {
            attempts.count_refusal();
        }
        if let Some(pause) = wire::retry_after(&response.head) {
            self.limiter.throttle(pause);
        }
        Ok((response.head.status, reply))
    }

    fn note_clock(&self, date: Option<u64>, sent: Moment) {
        if let Some(seconds) = date {
            *self.clock.lock().unpoisoned() = Some(ServerClock::new(seconds, sent, self.env.now()));
        }
    }

    /// Opens a watch without retrying. Returns `None` on any failure.
    pub(crate) async fn stream(&self, call: &Call<'_>) -> Option<Chunks> {
        self.limiter.admit(None).await;
        let session = self.sessions.current();
        let response = session.pool.stream(self.request(&session, call).ok()?);
        let (head, chunks) = self.env.clock.in_time(self.env.now() + self.timeout, response).await?.ok()?;
        if let Some(pause) = wire::retry_after(&head) {
            self.limiter.throttle(pause);
        }
        head.status.is_success().then_some(chunks)
    }

    fn request(&self, session: &Session, call: &Call<'_>) -> Result<Request<Bytes>> {
        let mut request = Request::builder()
            .method(&call.method)
            .uri(format!("{}{}", self.access().server, call.path))
            .header(USER_AGENT, concat!("leasehold/", env!("CARGO_PKG_VERSION")))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &session.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        request.body(call.body.clone()).map_err(|why| error::foreign(call.operation, &why.to_string()))
    }
}
