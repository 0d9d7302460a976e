//! The connection that all requests share. It reconnects when lost and carries the subscription of the inbox.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::handoff::Handoff;
use leasehold_core::kit::hedge::Hedge;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::{Env, Moment, Result};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::config::{Address, Config, Target};
use crate::connection::foreign::Foreign;
use crate::connection::session::Session;
use crate::connection::setup::{self, Found};
use crate::connection::shared::Shared;
use crate::connection::subscriptions::RETRY_EVERY;
use crate::connection::{confirm, sentinel};
use crate::error;

/// The pauses between two tries to connect.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// The delay after which the inbox is subscribed a second time. redis-rs can open two connections to replace
/// a lost one, and silently drop the one with the subscription.
const SETTLED: Duration = Duration::from_secs(1);

/// A connection that reconnects in the background.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    pub(crate) shared: Arc<Shared>,
    current: watch::Receiver<Option<Arc<Session>>>,
    /// The task that maintains the connection, and those that listen to Sentinels.
    tasks: Vec<JoinHandle<()>>,
}

impl SharedConnection {
    /// Connects, and reconnects until it is dropped. A server that does not answer is an error, except for a
    /// node of a quorum, which is retried in the background.
    pub(crate) async fn open(config: Config, env: Env, as_node: bool) -> Result<(Self, Found)> {
        let mut inbox_name = [0; 8];
        let random = env.rng.next().to_be_bytes();
        for (letter, byte) in inbox_name.iter_mut().zip(random) {
            *letter = b'a' + byte % 26;
        }
        let passes_on =
            config.local_handoff && !matches!(config.target, Target::Cluster(_)) && config.wait_replicas == 0;
        let shared = Arc::new(Shared {
            config,
            env,
            runtime: Handle::current(),
            inbox: Inbox::default(),
            inbox_name,
            hedge: Hedge::default(),
            foreign: Foreign::default(),
            handoff: Handoff::default(),
            passes_on: AtomicBool::new(passes_on),
            master: watch::Sender::new(None),
            reports: watch::Sender::default(),
            subscribed: Mutex::default(),
            trouble: Mutex::default(),
            ends: Mutex::default(),
        });
        let (first, found) = match shared.connect(None).await {
            Ok(first) => {
                let found = setup::check(&shared.config, &first, as_node).await?;
                (Some(Arc::new(first)), found)
            }
            Err(error) if as_node && error.is_transient() => {
                let message = format!("unavailable ({error}), so its set-up is not checked");
                let finding = Finding::new("replication", Severity::Warning, message, "restore the node");
                shared.set_trouble(Some(error));
                (None, Found::unchecked(finding))
            }
            Err(error) => return Err(error),
        };
        let (sender, current) = watch::channel(first.clone());
        let driver = match (&shared.config.target, first) {
            (Target::Cluster(_), Some(first)) => {
                tokio::spawn(keep_cluster(Arc::clone(&shared), sender, first))
            }
            (_, first) => tokio::spawn(keep(Arc::clone(&shared), sender, first)),
        };
        let mut tasks = vec![driver];
        if let Target::Sentinel { sentinels, .. } = &shared.config.target {
            let listen = |sentinel: &Address| sentinel::listen(Arc::clone(&shared), sentinel.clone());
            tasks.extend(sentinels.iter().map(listen).map(tokio::spawn));
        }
        Ok((Self { shared, current, tasks }, found))
    }

    /// Whether there is a connection now.
    pub(crate) fn is_connected(&self) -> bool {
        self.current.borrow().is_some()
    }

    /// The current connection, or the next one if it opens within the timeout.
    ///
    /// # Errors
    /// Unavailable, and nothing was sent.
    pub(crate) async fn session(&self) -> Result<Arc<Session>> {
        if let Some(session) = &*self.current.borrow() {
            return Ok(Arc::clone(session));
        }
        Box::pin(self.next_session()).await
    }

    /// The same for requests whose answer is trusted: with Sentinels, only to a master that is [confirmed](confirm).
    pub(crate) async fn confirmed_session(&self) -> Result<Arc<Session>> {
        let session = self.session().await?;
        if !confirm::is_confirmed(&self.shared, &session) {
            Box::pin(confirm::next(&self.shared, &session)).await?;
        }
        Ok(session)
    }

    async fn next_session(&self) -> Result<Arc<Session>> {
        let mut current = self.current.clone();
        let until = self.shared.env.now() + self.shared.config.timeout;
        let found = self.shared.env.clock.in_time(until, current.wait_for(Option::is_some)).await;
        if let Some(Ok(found)) = &found
            && let Some(session) = &**found
        {
            return Ok(Arc::clone(session));
        }
        drop(found);
        self.current_session()
    }

    /// Has `stale` replaced, and waits for the new connection. Returns `false` if the connection's task has ended.
    pub(crate) async fn replace(&self, stale: &Arc<Session>) -> bool {
        stale.set_broken();
        let is_new =
            |current: &Option<_>| current.as_ref().is_some_and(|current| !Arc::ptr_eq(current, stale));
        self.current.clone().wait_for(is_new).await.is_ok()
    }

    /// The connection, without waiting for one.
    pub(crate) fn current_session(&self) -> Result<Arc<Session>> {
        let session = self.current.borrow().clone();
        session.ok_or_else(|| {
            error::not_connected(&self.shared.config.target.to_string(), self.shared.trouble().as_ref())
        })
    }
}

impl Drop for SharedConnection {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Reconnects whenever the connection fails or its server is demoted.
async fn keep(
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
            // Use a newly announced master directly. Asking the Sentinels again would open three more
            // connections from every client at once.
            let led_to = announced.clone().filter(|_| announced > tried);
            tried.clone_from(&announced);
            tokio::select! {
                made = shared.connect(led_to) => match made {
                    Ok(session) => break Arc::new(session),
                    Err(error) => shared.set_trouble(Some(error)),
                },
                // Abandon the attempt, because it is for the old master.
                _ = master.wait_for(|master| *master > announced) => continue,
            }
            tokio::select! {
                () = clock.sleep_until(shared.env.now() + backoff.delay()) => backoff.advance(),
                _ = master.wait_for(|master| *master > announced) => backoff.reset(),
            }
        };
        shared.set_trouble(None);
        sender.send_replace(Some(Arc::clone(&session)));
        current = Some(session);
        // Waiters may have missed their notifications.
        shared.inbox.look();
    }
}

/// The same for a cluster. redis-rs reconnects to lost nodes itself, but keeps using an unresponsive node
/// after a failover. The old connection serves the other nodes until the new one is open.
async fn keep_cluster(
    shared: Arc<Shared>,
    sender: watch::Sender<Option<Arc<Session>>>,
    mut session: Arc<Session>,
) {
    let (clock, mut backoff) = (&shared.env.clock, BACKOFF);
    let (mut once_more, mut next_replacement) = (Moment::NEVER, Moment::BOOT);
    loop {
        let anew = tokio::select! {
            () = session.broken.notified() => true,
            () = clock.sleep_until(once_more), if once_more != Moment::NEVER => false,
        };
        if shared.env.now() >= next_replacement
            && session.take_hangs()
            && let Ok(fresh) = shared.connect(None).await
        {
            next_replacement = shared.env.now() + RETRY_EVERY;
            session = Arc::new(fresh);
            sender.send_replace(Some(Arc::clone(&session)));
        }
        if shared.subscribe_again(&session).await {
            backoff.reset();
            once_more = if anew { shared.env.now() + SETTLED } else { Moment::NEVER };
        } else {
            clock.sleep_until(shared.env.now() + backoff.next_delay()).await;
            session.broken.notify_one();
        }
        shared.inbox.look();
    }
}
