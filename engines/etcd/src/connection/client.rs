//! The connection that all requests share. It goes to one member and fails over to another.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leasehold_core::credentials::logins::Verdict;
use leasehold_core::kit::failover::{first_ready, first_resolved};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Env, Error, ErrorKind, Outcome, Result};
use tonic::Status;

use super::member::{Member, Token};
use super::transport::{self, Endpoint};
use super::watch::Watching;
use crate::config::Config;
use crate::error::{self, Recovery};
use crate::schema::keys::Keys;
use crate::wire;
use crate::wire::messages::{Call, Header, RangeRequest, WatchCreateRequest, revision};

/// Connects on first use, and again after a failure.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    pub(crate) config: Config,
    pub(crate) env: Env,
    pub(crate) keys: Keys,
    pub(crate) endpoints: Vec<Endpoint>,
    current: Mutex<Option<Arc<Member>>>,
    /// The index of the endpoint to try first. Locked while connecting.
    next_endpoint: tokio::sync::Mutex<usize>,
    /// The highest revision that this client has observed. A later read with a lower revision is stale.
    latest_revision: AtomicU64,
}

impl SharedConnection {
    pub(crate) fn new(mut config: Config, env: Env) -> Result<Self> {
        config.logins = config.logins.opened(config.first_login());
        let endpoints = transport::endpoints(&config)?;
        let keys = Keys::new(&config.prefix);
        let (next_endpoint, latest_revision) = (tokio::sync::Mutex::new(0), AtomicU64::new(0));
        Ok(Self { config, env, keys, endpoints, current: Mutex::default(), next_endpoint, latest_revision })
    }

    /// Sends a request to the current member. After a timeout its outcome is unknown, and the next request fails over.
    pub(crate) async fn call<C: Call>(&self, operation: &'static str, request: C) -> Result<C::Reply> {
        let (member, timeout) = (self.member().await?, self.config.timeout);
        let answer = self.env.clock.in_time(self.env.now() + timeout, self.send(&member, request)).await;
        let Some(answer) = answer else {
            self.disconnect(&member);
            return Err(error::timed_out(operation, &member.address, timeout));
        };
        answer?.map_err(|status| {
            if error::recovery(&status) == Recovery::FailOver {
                self.disconnect(&member);
            }
            error::request(operation, &member.address, status)
        })
    }

    /// Sends a request. Logs in again and repeats the request if the authentication token has expired, or if permission
    /// is denied and the credentials have changed since the last login. The outer error comes from a credential
    /// callback.
    async fn send<C: Call>(&self, member: &Member, request: C) -> Result<Result<C::Reply, Status>> {
        let login = self.config.logins.for_request(&self.env).await?;
        if login.password.is_none() {
            return Ok(member.send(request).await);
        }
        let (token, has_changed) = (member.token(), member.has_other_login(&login));
        match member.send(request.clone()).await {
            Err(status)
                if error::recovery(&status) == Recovery::Login
                    || has_changed && error::is_forbidden(&status) =>
            {
                // This future is boxed, because it is large and rarely needed.
                let again = async {
                    Ok(match self.log_in(member, token.as_ref()).await? {
                        Ok(()) => member.send(request).await,
                        Err(status) => Err(status),
                    })
                };
                Box::pin(again).await
            }
            answer => Ok(answer),
        }
    }

    /// Logs in with the current login, if there is one. The outer error is that of a credential callback.
    async fn log_in(&self, member: &Member, stale: Option<&Token>) -> Result<Result<(), Status>> {
        let mut login = self.config.logins.for_connection(&self.env).await?;
        while login.password.is_some() {
            let result = member.log_in(&login, stale).await;
            let verdict = match &result {
                Ok(()) if !member.has_other_login(&login) => Verdict::Accepted,
                Err(status) if error::is_wrong_login(status) => Verdict::Refused,
                _ => Verdict::Unknown,
            };
            if !login.retry_after(verdict).await? {
                return Ok(result);
            }
        }
        Ok(Ok(()))
    }

    /// Starts a watch on the current member.
    pub(crate) async fn watch(&self, spec: WatchCreateRequest) -> Result<Watching> {
        let member = self.member().await?;
        Ok(member.watch_stream().add(spec))
    }

    /// Starts a watch for future events. Also returns the revision after which it reports every event.
    pub(crate) async fn watch_from_now(&self, spec: WatchCreateRequest) -> Option<(Watching, u64)> {
        let member = self.member().await.ok()?;
        member.watch_stream().watch_from_now(&spec).await
    }

    pub(crate) fn latest_revision(&self) -> u64 {
        self.latest_revision.load(Ordering::Relaxed)
    }

    /// Records a revision from a reply, and returns it.
    pub(crate) fn observe_revision(&self, revision: u64) -> u64 {
        self.latest_revision.fetch_max(revision, Ordering::Relaxed);
        revision
    }

    /// Returns the current member, connecting first if there is none.
    async fn member(&self) -> Result<Arc<Member>> {
        if let Some(member) = self.connected() {
            return Ok(member);
        }
        // The future is boxed, because it is large and rarely used, and would otherwise enlarge the future of every
        // request.
        Box::pin(self.connect(None)).await
    }

    /// Connects to the next member that can serve, and returns whether that worked. If it did not, the current
    /// connection stays in use.
    pub(crate) async fn reconnect(&self) -> bool {
        let stale = self.connected();
        self.connect(stale.as_ref()).await.is_ok()
    }

    /// Connects, unless there is a connection other than `stale`.
    async fn connect(&self, stale: Option<&Arc<Member>>) -> Result<Arc<Member>> {
        let (env, timeout, count) = (&self.env, self.config.timeout, self.endpoints.len());
        if count == 0 {
            return Err(Error::new(
                ErrorKind::InvalidInput,
                "connect",
                "the configuration names no etcd member",
            ));
        }
        let until = env.now() + timeout;
        let timed_out = || error::connect_timed_out(&self.config.members.join(","), timeout);
        let mut next_endpoint =
            env.clock.in_time(until, self.next_endpoint.lock()).await.ok_or_else(timed_out)?;
        if let Some(member) =
            self.connected().filter(|member| stale.is_none_or(|stale| !Arc::ptr_eq(member, stale)))
        {
            return Ok(member);
        }
        let misconfigured = AtomicUsize::new(0);
        let attempt = async |nth: usize| {
            let endpoint = &self.endpoints[nth % count];
            let member =
                first_resolved(env, until, endpoint.host(), |ip| self.connect_to(endpoint, ip)).await;
            let member = member.unwrap_or_else(|| Err(error::connect_timed_out(&endpoint.address, timeout)));
            if member.as_ref().is_err_and(|error| error.kind() == ErrorKind::InvalidInput) {
                misconfigured.fetch_add(1, Ordering::Relaxed);
            }
            let (member, header) = member?;
            self.observe_revision(revision(header));
            Ok((nth, member))
        };
        match first_ready(env, until, *next_endpoint..*next_endpoint + count, attempt)
            .await
            .ok_or_else(timed_out)?
        {
            Ok((nth, member)) => {
                *next_endpoint = (nth + 1) % count;
                let member = Arc::clone(self.current().insert(Arc::new(member)));
                if let Some(stale) = stale {
                    self.disconnect(stale);
                }
                Ok(member)
            }
            // Report a transient error unless every member is misconfigured, so that one member's bad certificate does
            // not stop the caller from retrying the others.
            Err(error) if error.kind() == ErrorKind::InvalidInput && misconfigured.into_inner() < count => {
                Err(error.with_kind(ErrorKind::Unavailable).with_outcome(Outcome::NotApplied))
            }
            Err(error) => Err(error),
        }
    }

    /// Connects, logs in, and checks that the member can serve. Also returns the header of its reply.
    pub(crate) async fn connect_to(
        &self,
        endpoint: &Endpoint,
        ip: SocketAddr,
    ) -> Result<(Member, Option<Header>)> {
        let tls = self.config.tls.as_ref();
        let setup_failed = |operation, status| error::setup_failed(operation, &endpoint.address, tls, status);
        let member = Member::new(endpoint, endpoint.connect(ip, &self.config, &self.env).await?);
        self.log_in(&member, None).await?.map_err(|status| setup_failed("log in", status))?;
        // A linearizable read fails on a learner and on a member without a leader.
        let first = RangeRequest { keys_only: true, ..wire::one(&self.keys.session(0)) };
        let first = member.send(first).await.map_err(|status| setup_failed("connect", status))?;
        Ok((member, first.header))
    }

    /// Stops using `member`, and ends its watches so that their owners start new ones on the next connection.
    fn disconnect(&self, member: &Arc<Member>) {
        let mut current = self.current();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, member)) {
            *current = None;
        }
        drop(current);
        drop(member.watches().take());
    }

    pub(crate) fn pause(&self, span: Duration) -> leasehold_core::clock::Sleep {
        self.env.clock.sleep_until(self.env.now() + span)
    }

    fn connected(&self) -> Option<Arc<Member>> {
        self.current().as_ref().filter(|member| !member.is_closed()).map(Arc::clone)
    }

    fn current(&self) -> MutexGuard<'_, Option<Arc<Member>>> {
        self.current.lock().unpoisoned()
    }
}
