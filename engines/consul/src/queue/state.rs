//! The state that all operations of one engine share.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::Env;
use leasehold_core::engine::EngineInfo;
use leasehold_core::kit::contended::Contended;
use leasehold_core::sync::Unpoisoned;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::AbortHandle;

use super::batch::Batches;
use super::claims::LocalClaims;
use super::notify::SessionStatus;
use super::notify::subscriptions::Subscriptions;
use crate::config::Config;
use crate::connection::api::Api;
use crate::connection::client::Http;
use crate::connection::watch::Watches;
use crate::schema::keys::Keys;

/// The most attempts for a request that keeps conflicting with other clients' transactions.
pub(crate) const TRIES: usize = 32;

/// The interval at which the lock key is requested during the lock-delay.
pub(crate) const LOCK_DELAY_POLL: Duration = Duration::from_millis(500);

/// How many joins and tries may run concurrently. This is enough to fill the batches.
const ENTERS_MAX: usize = 128;

/// The state of one engine. The other files of this module implement the operations as its methods.
pub(crate) struct Inner {
    pub(crate) info: EngineInfo,
    pub(crate) config: Config,
    pub(crate) api: Arc<Api>,
    pub(crate) batches: Batches,
    pub(crate) keys: Keys,
    pub(crate) env: Env,
    pub(crate) runtime: Handle,
    pub(crate) claims: Arc<LocalClaims>,
    pub(crate) waiters: Arc<Subscriptions>,
    /// The locks that were in use when this client last requested them. A join on such a lock skips the fast path.
    pub(crate) busy: Contended,
    /// The locks from which waiters have withdrawn since this client last paused their queues for a release.
    pub(crate) withdrawals: Contended,
    pub(crate) entering: Semaphore,
    pub(crate) watches: Arc<Watches>,
    listeners: Mutex<HashMap<Arc<str>, ListenerTask>>,
}

/// A session's background task.
pub(crate) struct ListenerTask {
    pub(crate) status: watch::Receiver<SessionStatus>,
    pub(crate) task: AbortHandle,
}

impl Drop for ListenerTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Inner {
    pub(crate) fn new(config: &Config, info: EngineInfo, http: Arc<Http>, env: Env) -> Arc<Self> {
        let (api, runtime) = (Arc::new(Api::new(http, config)), Handle::current());
        Arc::new(Self {
            info,
            config: config.clone(),
            batches: Batches::new(&api, &runtime),
            keys: Keys::of(config),
            claims: Arc::default(),
            waiters: Arc::default(),
            busy: Contended::default(),
            withdrawals: Contended::default(),
            entering: Semaphore::new(ENTERS_MAX),
            watches: Watches::new(&api, &env.clock, &runtime),
            listeners: Mutex::default(),
            api,
            env,
            runtime,
        })
    }

    pub(crate) fn listeners(&self) -> MutexGuard<'_, HashMap<Arc<str>, ListenerTask>> {
        self.listeners.lock().unpoisoned()
    }

    /// Forgets a session that has ended.
    pub(crate) fn forget(&self, session: &str) {
        self.listeners().remove(session);
        self.claims.close(session);
        // The session's listener has stopped, so it can no longer wake the waiters behind the session's claims. Wake
        // all waiters now.
        self.waiters.notify_all();
    }
}
