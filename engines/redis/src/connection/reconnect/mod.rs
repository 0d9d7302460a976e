//! The connection that all requests share, and the background task that replaces it when it fails. The same connection
//! is subscribed to the client's inbox, the pub/sub channel on which waiters are notified.
//!
//! `restart` checks whether the server has lost claims while the connection was down.

mod restart;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::handoff::Handoff;
use leasehold_core::kit::hedge::Hedge;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::{Env, Error, Moment, Result};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::config::{Address, Config, Target};
use crate::connection::foreign::ForeignWaiters;
use crate::connection::session::{KeyRules, Session};
use crate::connection::setup::{self, SetupReport};
use crate::connection::shared::Shared;
use crate::connection::shared::claims::Claims;
use crate::connection::subscriptions::RETRY_EVERY;
use crate::connection::{confirm, sentinel};
use crate::error;
use crate::wire::sentinel::Master;

/// The backoff between attempts to connect.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// The longest delay between attempts while this engine has claims. After a restart, a new caller can get their locks
/// until this engine has reconnected.
const CLAIMED_DELAY_MAX: Duration = Duration::from_millis(250);
/// In a cluster, the delay after a reconnect at which the inbox is subscribed a second time. That is needed because
/// redis-rs can open two connections to replace a lost one, and silently drop the one that has the subscription.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(1);

/// A connection that reconnects in the background.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    pub(crate) shared: Arc<Shared>,
    current: watch::Receiver<Option<Arc<Session>>>,
    /// The task that maintains the connection, and those that listen to Sentinels.
    tasks: Vec<JoinHandle<()>>,
    /// Why the first attempt to connect failed, if this is a node of a quorum that was down.
    pub(crate) first_error: Option<Error>,
}

impl SharedConnection {
    /// Connects, and keeps reconnecting until the returned value is dropped. It is an error if the server does not
    /// answer, unless the server is a node of a quorum (`as_node`). In that case the background task keeps trying.
    pub(crate) async fn open(config: Config, env: Env, as_node: bool) -> Result<(Self, SetupReport)> {
        let mut inbox_name = [0; 8];
        let random = env.rng.next().to_be_bytes();
        for (letter, byte) in inbox_name.iter_mut().zip(random) {
            *letter = b'a' + byte % 26;
        }
        let cluster = matches!(config.target, Target::Cluster(_));
        let handoff_enabled = config.local_handoff && !cluster;
        let shared = Arc::new(Shared {
            config,
            env,
            runtime: Handle::current(),
            as_node,
            persistent: AtomicBool::new(false),
            claims: Claims::default(),
            runs: tokio::sync::Mutex::default(),
            pause_signs: AtomicU64::new(0),
            pause_end: AtomicU64::new(0),
            alone_until: AtomicU64::new(0),
            cannot_wait: AtomicBool::new(false),
            is_replicated: AtomicBool::new(false),
            alarm: watch::Sender::new(()),
            inbox: Inbox::default(),
            inbox_name,
            hedge: Hedge::default(),
            foreign: ForeignWaiters::default(),
            key_rules: Arc::new(KeyRules::new(cluster)),
            handoff: Handoff::default(),
            handoff_enabled: AtomicBool::new(handoff_enabled),
            master: watch::Sender::new(None),
            reports: watch::Sender::default(),
            inquiry: watch::Sender::new(()),
            subscribed: Mutex::default(),
            last_error: Mutex::default(),
            pending_kills: Mutex::default(),
        });
        let (first, report) = match shared.connect(None).await {
            Ok(first) => {
                // Without the announcements, only a pause that begins while this connection is open goes unnoticed.
                let (report, _) =
                    join(setup::check(&shared.config, &first, as_node), shared.watch_pause(&first)).await;
                let report = report?;
                setup::refuse_eviction(&shared.config, &report.servers)?;
                shared.adopt(&mut *shared.runs.lock().await, &report.servers);
                (Some(Arc::new(first)), report)
            }
            Err(error) if as_node && error.is_transient() => {
                let message = format!("unavailable ({error}), so its set-up is not checked");
                let finding = Finding::new("replication", Severity::Warning, message, "restore the node");
                shared.set_last_error(Some(error));
                (None, SetupReport::unchecked(finding))
            }
            Err(error) => return Err(error),
        };
        let first_error = shared.last_error();
        let (sender, current) = watch::channel(first.clone());
        let driver = match (&shared.config.target, first) {
            (Target::Cluster(_), Some(first)) => {
                tokio::spawn(maintain_cluster(Arc::clone(&shared), sender, first))
            }
            (_, first) => tokio::spawn(maintain(Arc::clone(&shared), sender, first)),
        };
        let mut tasks = vec![driver];
        if let Target::Sentinel { sentinels, .. } = &shared.config.target {
            let listen = |sentinel: &Address| sentinel::listen(Arc::clone(&shared), sentinel.clone());
            tasks.extend(sentinels.iter().map(listen).map(tokio::spawn));
        }
        Ok((Self { shared, current, tasks, first_error }, report))
    }

    /// Whether there is a connection now.
    pub(crate) fn is_connected(&self) -> bool {
        self.current.borrow().is_some()
    }

    /// The current connection, or the next one if it opens within the timeout.
    ///
    /// `Unavailable` if no connection opens in time. Nothing has been sent then.
    pub(crate) async fn session(&self) -> Result<Arc<Session>> {
        if let Some(session) = &*self.current.borrow() {
            return Ok(Arc::clone(session));
        }
        Box::pin(self.next_session()).await
    }

    /// Like [`session`](Self::session), but with Sentinels it also waits until the master is [confirmed](confirm). Use
    /// this for every request whose reply must come from the real master, such as a grant or a renewal.
    pub(crate) async fn confirmed_session(&self) -> Result<Arc<Session>> {
        let session = self.session().await?;
        if !confirm::is_confirmed(&self.shared, &session) {
            Box::pin(confirm::wait_for_confirmation(&self.shared, &session)).await?;
        }
        Ok(session)
    }

    async fn next_session(&self) -> Result<Arc<Session>> {
        let mut current = self.current.clone();
        let until = self.shared.env.now() + self.shared.config.timeout;
        let waited = self.shared.env.clock.in_time(until, current.wait_for(Option::is_some)).await;
        if let Some(Ok(latest)) = &waited
            && let Some(session) = &**latest
        {
            return Ok(Arc::clone(session));
        }
        drop(waited);
        self.current_session()
    }

    /// Asks the background task to replace the `stale` session, and waits for the new one. Returns `false` if that task
    /// has ended.
    pub(crate) async fn replace(&self, stale: &Arc<Session>) -> bool {
        stale.set_broken();
        let is_new =
            |current: &Option<_>| current.as_ref().is_some_and(|current| !Arc::ptr_eq(current, stale));
        self.current.clone().wait_for(is_new).await.is_ok()
    }

    /// The current session, or an error at once if there is none.
    pub(crate) fn current_session(&self) -> Result<Arc<Session>> {
        let session = self.current.borrow().clone();
        session.ok_or_else(|| {
            error::not_connected(&self.shared.config.target.to_string(), self.shared.last_error().as_ref())
        })
    }
}

impl Drop for SharedConnection {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// The background task for a single server. It reconnects whenever the connection fails or the Sentinels announce a
/// newer master.
async fn maintain(
    shared: Arc<Shared>,
    sender: watch::Sender<Option<Arc<Session>>>,
    mut current: Option<Arc<Session>>,
) {
    let clock = &shared.env.clock;
    let mut master = shared.master.subscribe();
    let mut tried = None;
    loop {
        if let Some(session) = current.take() {
            tokio::select! {
                () = session.broken.notified() => {}
                _ = master.wait_for(|master| *master > session.master) => {}
                never = confirm::monitor(&shared, &session) => match never {},
                never = shared.subscribe_later(&session) => match never {},
            }
            sender.send_replace(None);
            session.replace();
            tried.clone_from(&session.master);
            shared.handoff.forget();
        }
        let mut backoff = BACKOFF;
        let session = loop {
            let announced = master.borrow_and_update().clone();
            // If a master has been announced since the last attempt, connect to it directly. Asking the Sentinels again
            // would make every client open three more connections at the same moment.
            let untried = announced.clone().filter(|_| announced > tried);
            tried.clone_from(&announced);
            tokio::select! {
                opened = reconnect(&shared, untried) => match opened {
                    Ok(session) => break Arc::new(session),
                    Err(error) => shared.set_last_error(Some(error)),
                },
                // Abandon the attempt, because it is for the old master.
                _ = master.wait_for(|master| *master > announced) => continue,
            }
            let (now, mut delay) = (shared.env.now(), backoff.delay());
            if shared.claims.expects_any(now) {
                delay = delay.min(CLAIMED_DELAY_MAX);
            }
            tokio::select! {
                () = clock.sleep_until(now + delay) => backoff.advance(),
                _ = master.wait_for(|master| *master > announced) => backoff.reset(),
            }
        };
        shared.set_last_error(None);
        sender.send_replace(Some(Arc::clone(&session)));
        current = Some(session);
        // Makes all waiters poll, because they may have missed a notification while there was no connection.
        shared.inbox.look();
        // Makes all holders renew, because the server may have lost their claims.
        shared.alarm.send_replace(());
    }
}

/// Opens a session, and checks it before any request can use it, so that a pause begins before a waiter joins again.
async fn reconnect(shared: &Arc<Shared>, master: Option<Master>) -> Result<Session> {
    let session = shared.connect(master).await?;
    shared.check_reconnected(&session).await?;
    Ok(session)
}

/// The background task for a cluster. After a failure, it restores the subscriptions and checks for a restart.
/// redis-rs reconnects to lost nodes itself, but keeps using an unresponsive node after a failover, so in that case this
/// opens a new session. The old session keeps serving the other nodes until the new one is open.
async fn maintain_cluster(
    shared: Arc<Shared>,
    sender: watch::Sender<Option<Arc<Session>>>,
    mut session: Arc<Session>,
) {
    let (clock, mut backoff) = (&shared.env.clock, BACKOFF);
    let (mut resubscribe_at, mut next_replacement) = (Moment::NEVER, Moment::BOOT);
    loop {
        let was_broken = tokio::select! {
            () = session.broken.notified() => true,
            () = clock.sleep_until(resubscribe_at), if resubscribe_at != Moment::NEVER => false,
        };
        if shared.env.now() >= next_replacement
            && session.take_unresponsive()
            && let Ok(fresh) = shared.connect(None).await
        {
            next_replacement = shared.env.now() + RETRY_EVERY;
            session = Arc::new(fresh);
            sender.send_replace(Some(Arc::clone(&session)));
        }
        if let (true, Ok(())) =
            join(shared.subscribe_again(&session), shared.check_reconnected(&session)).await
        {
            shared.alarm.send_replace(());
            backoff.reset();
            resubscribe_at = if was_broken { shared.env.now() + RESUBSCRIBE_DELAY } else { Moment::NEVER };
        } else {
            clock.sleep_until(shared.env.now() + backoff.next_delay()).await;
            session.broken.notify_one();
        }
        shared.inbox.look();
    }
}
