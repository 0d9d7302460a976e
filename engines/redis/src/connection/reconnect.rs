//! The connection that all requests share. It reconnects when lost and carries the subscription of the inbox.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::engine::Hint;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::handoff::{Handoff, QueuePosition};
use leasehold_core::kit::hedge::Hedge;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::{ClaimId, Env, Error, Moment, Outcome, Result, Token};
use redis::{Cmd, PushInfo, PushKind, RedisError, Value};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use crate::config::{Address, Config, Target};
use crate::connection::confirm::{self, Reports};
use crate::connection::foreign::Foreign;
use crate::connection::open::{self, Hook};
use crate::connection::sentinel::{self, Master};
use crate::connection::session::{Session, Wire};
use crate::connection::setup::{self, Found};
use crate::error;
use crate::error::acl::{Denial, Missing};
use crate::schema::slots;
use crate::wire::{self, InboxName, LockKey};

/// The pauses between two tries to connect.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// The delay after which the inbox is subscribed a second time. redis-rs can open two connections to replace
/// a lost one, and silently drop the one with the subscription.
const SETTLED: Duration = Duration::from_secs(1);
/// How often a full server is asked again to subscribe the inbox, and the connection to a cluster is replaced at most.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// A connection that reconnects in the background.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    pub(crate) shared: Arc<Shared>,
    current: watch::Receiver<Option<Arc<Session>>>,
    /// The task that maintains the connection, and those that listen to Sentinels.
    tasks: Vec<JoinHandle<()>>,
}

/// What the connection task and the requests share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) env: Env,
    /// The connection's runtime. Work that must outlive its caller runs here, because the caller's runtime
    /// may end first.
    pub(crate) runtime: Handle,
    pub(crate) inbox: Inbox,
    pub(crate) inbox_name: InboxName,
    pub(crate) hedge: Hedge,
    /// The claims that wait behind other libraries' locks, if the server sends keyspace events.
    pub(crate) foreign: Foreign,
    /// The order of this client's claims in each queue.
    pub(crate) handoff: Handoff,
    /// Whether local handoff is allowed. It is not in a cluster, with `wait_replicas`, or after a proposed
    /// token, which shows that this is a node of a quorum.
    passes_on: AtomicBool,
    /// The master, as the Sentinels said last.
    pub(crate) master: watch::Sender<Option<Master>>,
    /// What each of them said last.
    pub(crate) reports: watch::Sender<Reports>,
    /// Slots of a cluster in which the inbox is to be subscribed.
    subscribed: Mutex<BTreeSet<usize>>,
    /// Why the last try to connect failed.
    trouble: Mutex<Option<Error>>,
    /// The `CLIENT KILL` commands for lost connections, from which the server may still read requests.
    ends: Mutex<Vec<Cmd>>,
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
                let found = Found::unchecked(Finding::new(
                    "replication",
                    Severity::Warning,
                    message,
                    "restore the node",
                ));
                shared.set_trouble(Some(error));
                (None, found)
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

impl Shared {
    fn trouble(&self) -> Option<Error> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_trouble(&self, trouble: Option<Error>) {
        *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = trouble;
    }

    /// The commands that kill the earlier connections.
    pub(crate) fn ends(&self) -> Vec<Cmd> {
        self.lock_ends().clone()
    }

    /// Removes the first `count` commands after their replies. Only one task connects, so they are still the
    /// first.
    pub(crate) fn forget_ends(&self, count: usize) {
        self.lock_ends().drain(..count);
    }

    pub(crate) fn add_end(&self, end: Option<Cmd>) {
        self.lock_ends().extend(end);
    }

    fn lock_ends(&self) -> MutexGuard<'_, Vec<Cmd>> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The Sentinels say which server is the master.
    pub(crate) fn announce(&self, master: Master) {
        self.master.send_if_modified(|known| {
            let news = known.as_ref().is_none_or(|known| *known != master && known.reign <= master.reign);
            if news {
                *known = Some(master);
            }
            news
        });
    }

    /// The [reign](Master::reign) of that master.
    pub(crate) fn reign(&self) -> u64 {
        self.master.borrow().as_ref().map_or(0, |master| master.reign)
    }

    pub(crate) fn passes_on(&self) -> bool {
        self.passes_on.load(Ordering::Relaxed)
    }

    /// Turns local handoff off if a request proposes a token.
    pub(crate) fn note_proposal(&self, raise: Option<Token>) {
        if raise.is_some() && self.passes_on() {
            self.passes_on.store(false, Ordering::Relaxed);
        }
    }

    /// Records a waiter's position. Returns its token if a local handoff has granted it the lock meanwhile.
    pub(crate) fn waits(&self, id: ClaimId, behind: Option<QueuePosition>) -> Option<Token> {
        self.passes_on().then(|| self.handoff.waits(id, behind, self.env.now()))?
    }

    /// Records a release. Returns the successor and its token, if it belongs to this client.
    pub(crate) fn goes(&self, id: ClaimId) -> Option<(ClaimId, Token)> {
        self.passes_on().then(|| self.handoff.goes(id, self.env.now()))?
    }

    /// One try to connect; to this master, or the Sentinels are asked for it.
    async fn connect(self: &Arc<Self>, master: Option<Master>) -> Result<Session> {
        let (broken, replaced) = (Arc::new(Notify::new()), watch::Sender::new(false));
        let (shared, tell, over) = (Arc::downgrade(self), Arc::clone(&broken), replaced.clone());
        let hook: Hook = Arc::new(move |news| {
            if let Some(shared) = shared.upgrade()
                && !*over.borrow()
            {
                shared.receive(&tell, &news);
            }
            Ok::<(), redis::aio::SendError>(())
        });
        let made = open::connect(self, master, hook).await?;
        let session = Session::new(made, self.runtime.clone(), broken, replaced);
        for key in self.foreign.keys() {
            self.watch_key(&session, &key).await;
        }
        Ok(session)
    }

    /// The inbox's channel outside a cluster.
    pub(crate) fn inbox_channel(&self) -> Vec<u8> {
        [b"leasehold:inbox:", &self.inbox_name[..]].concat()
    }

    /// Subscribes the inbox as soon as a server that was full has room again.
    async fn subscribe_later(&self, session: &Session) -> Infallible {
        if let (Wire::One(connection), true) = (&session.wire, session.unsubscribed) {
            while connection.clone().subscribe(self.inbox_channel()).await.is_err() {
                self.env.clock.sleep_until(self.env.now() + RETRY_EVERY).await;
            }
            self.inbox.look();
        }
        std::future::pending().await
    }

    /// Subscribes to the keyspace events of another library's lock.
    pub(crate) async fn watch_key(&self, session: &Session, key: &str) {
        if let Wire::One(connection) = &session.wire {
            // Without the subscription, the waiter still polls.
            let _ = connection.clone().subscribe(self.channel_of(key)).await;
        }
    }

    /// Ends that subscription.
    pub(crate) async fn unwatch_key(&self, session: &Session, key: &str) {
        if let Wire::One(connection) = &session.wire {
            let _ = connection.clone().unsubscribe(self.channel_of(key)).await;
        }
    }

    fn channel_of(&self, key: &str) -> String {
        format!("__keyspace@{}__:{key}", self.config.access.db)
    }

    fn subscribed(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.subscribed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes the inbox in a lock's cluster slot, and returns whether that is new. The subscription
    /// stays, because a client tends to wait for the same locks again.
    pub(crate) async fn watch_slot(&self, session: &Session, lock_key: &LockKey) -> bool {
        if !self.subscribed().insert(lock_key.slot) {
            return false;
        }
        if !self.subscribe_in(session, lock_key.slot).await {
            session.broken.notify_one();
        }
        true
    }

    /// Restores the inbox's subscriptions. redis-rs asks for all slots of a node at once, which the node
    /// refuses, and forgets those that ended when a slot moved.
    async fn subscribe_again(&self, session: &Session) -> bool {
        let slots = self.subscribed().clone();
        join_all(slots.into_iter().map(|slot| self.subscribe_in(session, slot)))
            .await
            .into_iter()
            .all(|done| done)
    }

    async fn subscribe_in(&self, session: &Session, slot: usize) -> bool {
        let Wire::Cluster(connection) = &session.wire else { return true };
        let channel = [b"leasehold:{", &slots::tag(slot)[..], b"}:inbox:", &self.inbox_name[..]].concat();
        connection.clone().ssubscribe(channel).await.inspect_err(|error| session.note_error(error)).is_ok()
    }

    /// Handles a push message of the server or of redis-rs.
    fn receive(&self, broken: &Notify, news: &PushInfo) {
        match news.kind {
            PushKind::Message | PushKind::SMessage => {
                let [Value::BulkString(channel), Value::BulkString(payload)] = &news.data[..] else { return };
                if let Some(key) = channel.strip_prefix(b"__keyspace@") {
                    let key = key.splitn(2, |b| *b == b':').nth(1).unwrap_or_default();
                    for id in self.foreign.behind(&String::from_utf8_lossy(key)) {
                        self.inbox.deliver(id, Hint::Look);
                    }
                } else if let Some((id, token)) = wire::news_from(payload) {
                    // With `wait_replicas`, the waiter must poll, so that the replicas confirm its grant.
                    let hint = if self.config.wait_replicas > 0 { Hint::Look } else { Hint::Held(token) };
                    if self.passes_on() {
                        self.handoff.holds(id, token, self.env.now());
                    }
                    self.inbox.deliver(id, hint);
                }
            }
            // The second: a node has given away a slot.
            PushKind::Disconnection | PushKind::SUnsubscribe => broken.notify_one(),
            _ => {}
        }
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

/// Converts the error of a failed request.
pub(crate) fn failed(config: &Config, operation: &'static str, error: RedisError) -> Error {
    let reason = error::reason(&error).unwrap_or_default();
    if let Some(denial) = Denial::of(&reason).filter(|denial| denial.missing == Missing::Key) {
        let rights = format!("the keys `~{}*` and `~leasehold:*`", config.prefix);
        return denial.error_naming(operation, &rights).with("server", &config.target).with_source(error);
    }
    let error = error::request(operation, &config.target.to_string(), error);
    match config.target {
        // The library may have sent it again before it gave up.
        Target::Cluster(_) if error.is_transient() => error.with_outcome(Outcome::Unknown),
        _ => error,
    }
}
