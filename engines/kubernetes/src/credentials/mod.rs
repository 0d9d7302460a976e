//! Finds the cluster, and keeps its credentials current.
//!
//! - `discovery`: chooses between the pod's service account and a kubeconfig.
//! - `kubeconfig`: reads kubeconfig files.
//! - `access`: the result of either: the cluster's address, and how to log in.
//! - `exec`: runs a credential plug-in.
//! - `tls`: the certificates of the cluster and of the user.
//! - `yaml`: parses a kubeconfig's text, within limits.
//! - `file`: reads a file.

mod access;
mod discovery;
mod exec;
mod file;
mod kubeconfig;
mod tls;
mod yaml;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub(crate) use access::Access;
use access::Login;
use hyper::header::HeaderValue;
use leasehold_core::examine::Finding;
use leasehold_core::examine::Severity;
use leasehold_core::kit::http::Pool;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::text::FILE_BYTES_MAX;
use leasehold_core::warnings::Reporter;
use leasehold_core::{Env, Error, Moment, Result};
use tls::Tls;
use tokio::runtime::Handle;

use crate::error;

/// How often token files and kubeconfigs are read again. client-go uses the same interval.
const REREAD: Duration = Duration::from_secs(60);
/// A plug-in runs again this long before its credentials expire, or after half of their lifetime if that is later.
const EXPIRY_LEAD: Duration = Duration::from_secs(120);
/// The minimum time between two loads of the credentials. After a failed load, `SPACING_AFTER_FAILURE` applies instead.
const SPACING: Duration = Duration::from_secs(1);
const SPACING_AFTER_FAILURE: Duration = Duration::from_secs(3);

/// One set of credentials, and the connections that use its certificate.
pub(crate) struct Session {
    pub(crate) pool: Arc<Pool>,
    pub(crate) authorization: Option<HeaderValue>,
    tls: Tls,
    reload_at: Moment,
}

/// Holds the current [`Session`], and replaces it in the background, so that a slow plug-in does not delay a renewal.
pub(crate) struct Sessions {
    pub(crate) access: Access,
    current: Mutex<Arc<Session>>,
    /// When the next load may start, and the error of the last one. Locked during a load.
    loading: Arc<tokio::sync::Mutex<(Moment, Option<Error>)>>,
    reporter: Reporter,
    timeout: Duration,
    runtime: Handle,
    env: Env,
}

impl Session {
    /// Loads the credentials. The new session reuses the connections of `previous` if the certificates are the same.
    async fn load(access: &Access, previous: Option<&Self>, timeout: Duration, env: &Env) -> Result<Self> {
        let (mut tls, mut lifetime) = (access.tls.clone(), Some(REREAD));
        let token = match &access.login {
            Login::None => None,
            Login::Token(token) => Some(token.clone()),
            Login::TokenFile(path) => Some(file::read_text("the token file", path, FILE_BYTES_MAX)?),
            Login::Exec(plugin) => {
                let issued = plugin.run(env, exec::TIMEOUT).await?;
                tls.identity = issued.identity;
                lifetime = issued.lifetime.map(|left| left - EXPIRY_LEAD.min(left / 2));
                issued.token
            }
        };
        let pool = match previous.filter(|previous| previous.tls == tls) {
            Some(previous) => previous.pool.clone(),
            None => Arc::new(tls.pool(timeout)?),
        };
        let reload_at = lifetime.map_or(Moment::NEVER, |lifetime| env.now() + lifetime);
        Ok(Self { pool, authorization: token.as_deref().map(bearer).transpose()?, tls, reload_at })
    }
}

fn bearer(token: &str) -> Result<HeaderValue> {
    let header =
        HeaderValue::try_from(format!("Bearer {}", token.trim())).ok().filter(|_| !token.trim().is_empty());
    let mut header = header
        .ok_or_else(|| error::invalid("the Kubernetes token is empty or has several lines; replace it"))?;
    header.set_sensitive(true);
    Ok(header)
}

impl Sessions {
    pub(crate) async fn open(access: Access, timeout: Duration, env: Env) -> Result<Arc<Self>> {
        let current = Mutex::new(Arc::new(Session::load(&access, None, timeout, &env).await?));
        let (loading, reporter) = Default::default();
        Ok(Arc::new(Self { access, current, loading, reporter, timeout, runtime: Handle::current(), env }))
    }

    fn slot(&self) -> MutexGuard<'_, Arc<Session>> {
        self.current.lock().unpoisoned()
    }

    /// The session for the next request. If a reload is due, this starts one without waiting for it. So the credentials may have
    /// expired while the client was idle, in which case the server rejects the request.
    pub(crate) fn current(self: &Arc<Self>) -> Arc<Session> {
        let session = self.slot().clone();
        if self.env.now() >= session.reload_at {
            self.start_load();
        }
        session
    }

    /// Reloads the credentials after the server has rejected a session, and returns the newer session if there is one.
    pub(crate) async fn replace(self: &Arc<Self>, rejected: &Arc<Session>) -> Result<Option<Arc<Session>>> {
        if Arc::ptr_eq(&self.slot(), rejected) {
            // New connections are needed, because a connection keeps the certificate of its handshake even if the file has
            // changed.
            rejected.pool.discard_connections();
            self.start_load();
        }
        let (loading, session) = (self.loading.lock().await, self.slot().clone());
        match Arc::ptr_eq(&session, rejected) {
            true => loading.1.clone().map_or(Ok(None), Err),
            false => Ok(Some(session)),
        }
    }

    /// Starts to load the credentials in the background, unless a load is running or has only just ended.
    fn start_load(self: &Arc<Self>) {
        let loading = self.loading.clone().try_lock_owned().ok();
        let Some(mut loading) = loading.filter(|loading| self.env.now() >= loading.0) else { return };
        let this = self.clone();
        self.runtime.spawn(async move {
            let (access, previous) = (this.access.reread(), this.slot().clone());
            *loading = match Session::load(&access, Some(&previous), this.timeout, &this.env).await {
                Ok(session) => {
                    *this.slot() = Arc::new(session);
                    this.reporter.clear();
                    (this.env.now() + SPACING, None)
                }
                Err(error) => {
                    let warning = format!("cannot refresh the Kubernetes credentials: {error}");
                    this.reporter.warn(Finding::new(
                        "rights",
                        Severity::Warning,
                        warning,
                        "correct their source",
                    ));
                    (this.env.now() + SPACING_AFTER_FAILURE, Some(error))
                }
            };
        });
    }
}
