//! The session pool: one session for each TTL, shared by all claims of a client and confirmed by heartbeats on demand.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use crate::clock::{Env, Moment};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::hedge::Hedge;
use crate::kit::ordered::store::{SessionId, Store};
use crate::sync::Unpoisoned;

/// A refresh needs no heartbeat if the last one is more recent than `ttl / FRESH_DIVISOR`. The heartbeat's age is deducted
/// from the lease, so relying on an older heartbeat would leave a holder less time to retry its next renewal.
const FRESH_DIVISOR: u32 = 16;
/// A join starts a heartbeat in the background if the last one is older than `ttl / STALE_DIVISOR`.
const STALE_DIVISOR: u32 = 6;
/// A join waits for a new heartbeat if the last one is older than `ttl / USABLE_DIVISOR`.
const USABLE_DIVISOR: u32 = 2;

/// A confirmed heartbeat. The store received it after `sent`, so the session lasts at least until `sent +
/// granted`.
#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    sent: Moment,
    granted: Duration,
}

/// The client's state of a session.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: SessionId,
    /// The TTL that was requested when the session was opened.
    pub(super) ttl: Duration,
    heartbeat: Mutex<Heartbeat>,
    /// When a join last used the session, in nanoseconds.
    used: AtomicU64,
    over: AtomicBool,
    /// The error with which the store reported the session's end.
    end_reason: OnceLock<Error>,
    /// Serializes heartbeats.
    beating: SharedRequest,
}

/// A mutex around a request whose result serves all callers, such as a heartbeat. It stores the time and error of the
/// last failure. Callers that were waiting for the mutex return that error, so that they do not each repeat the request
/// and time out in turn.
type SharedRequest = tokio::sync::Mutex<Option<(Moment, Error)>>;

/// Returns the last failure if it occurred after `asked`.
fn failure_since(failed: Option<&(Moment, Error)>, asked: Moment) -> Result<()> {
    failed.filter(|(at, _)| *at > asked).map_or(Ok(()), |(_, error)| Err(error.clone()))
}

impl Session {
    /// How long the session is guaranteed to last from `now`. No lease may be longer.
    pub(super) fn left(&self, now: Moment) -> Duration {
        if self.is_over() {
            return Duration::ZERO;
        }
        let heartbeat = self.heartbeat();
        heartbeat.granted.saturating_sub(now.since(heartbeat.sent))
    }

    fn heartbeat(&self) -> MutexGuard<'_, Heartbeat> {
        self.heartbeat.lock().unpoisoned()
    }

    /// Whether the last confirmed heartbeat is younger than the session's timeout divided by `divisor`.
    fn is_within(&self, divisor: u32, now: Moment) -> bool {
        let heartbeat = self.heartbeat();
        !self.is_over() && now.since(heartbeat.sent) < heartbeat.granted / divisor
    }

    /// Whether a claim may be granted in this session without a new heartbeat.
    pub(super) fn is_usable(&self, now: Moment) -> bool {
        self.is_within(USABLE_DIVISOR, now)
    }

    /// Whether the session is known to be lost or closed.
    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Why the session ended, if the store has reported a reason.
    pub(super) fn end_reason(&self) -> Option<&Error> {
        self.end_reason.get()
    }

    pub(super) fn idle_since(&self) -> Moment {
        Moment::from_nanos(self.used.load(Ordering::Acquire))
    }

    /// Records a confirmed heartbeat, unless a later one is recorded already.
    fn confirm(&self, sent: Moment, granted: Duration) {
        let mut heartbeat = self.heartbeat();
        if sent > heartbeat.sent {
            *heartbeat = Heartbeat { sent, granted };
        }
    }
}

/// The sessions of a client.
#[derive(Debug, Default)]
pub(super) struct Pool {
    open: Mutex<BTreeMap<Duration, Arc<Session>>>,
    /// Serializes the opening of sessions.
    opening: SharedRequest,
    hedge: Hedge,
}

/// A session in which a claim can join.
pub(super) struct Usable {
    pub(super) session: Arc<Session>,
    /// The caller has opened the session, and must start its maintenance task.
    pub(super) new: bool,
    /// The caller should start a heartbeat in the background.
    pub(super) stale: bool,
}

impl Pool {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<Duration, Arc<Session>>> {
        // A panic cannot leave the map half updated.
        self.open.lock().unpoisoned()
    }

    fn find(&self, ttl: Duration) -> Option<Arc<Session>> {
        self.lock().get(&ttl).cloned()
    }

    /// Returns the session for this TTL. Opens one if there is none, and sends a heartbeat if half of its
    /// timeout has passed.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the session has ended; the next call then opens another. Otherwise the store's
    /// error.
    pub(super) async fn usable(&self, ttl: Duration, store: &impl Store, env: &Env) -> Result<Usable> {
        let session = match self.find(ttl) {
            Some(session) => session,
            None => {
                let asked = env.now();
                let mut failed = self.opening.lock().await;
                match self.find(ttl) {
                    Some(session) => session,
                    None => {
                        failure_since(failed.as_ref(), asked)?;
                        let opened = self.open(ttl, store, env).await;
                        let opened = opened.inspect_err(|error| *failed = Some((env.now(), error.clone())));
                        return Ok(Usable { session: opened?, new: true, stale: false });
                    }
                }
            }
        };
        // A session whose last heartbeat is old gets a new heartbeat instead of being replaced, so that a retried join
        // cannot create contenders in two sessions.
        let now = env.now();
        session.used.store(now.as_nanos(), Ordering::Release);
        if session.is_usable(now) {
            let stale = !session.is_within(STALE_DIVISOR, now);
            return Ok(Usable { session, new: false, stale });
        }
        self.beat(&session, store, env).await?;
        Ok(Usable { session, new: false, stale: false })
    }

    async fn open(&self, ttl: Duration, store: &impl Store, env: &Env) -> Result<Arc<Session>> {
        let sent = env.now();
        let opened = store.open(ttl).await?;
        let session = Arc::new(Session {
            id: opened.id,
            ttl,
            heartbeat: Mutex::new(Heartbeat { sent, granted: opened.ttl }),
            used: AtomicU64::new(sent.as_nanos()),
            over: AtomicBool::new(false),
            end_reason: OnceLock::new(),
            beating: SharedRequest::default(),
        });
        self.lock().insert(ttl, Arc::clone(&session));
        Ok(session)
    }

    /// Sends a heartbeat, unless a recent one was confirmed.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the session has ended, which removes it from the pool. Otherwise the store's
    /// error.
    pub(super) async fn confirm(&self, session: &Arc<Session>, store: &impl Store, env: &Env) -> Result<()> {
        if session.is_within(FRESH_DIVISOR, env.now()) {
            return Ok(());
        }
        self.beat(session, store, env).await
    }

    /// Sends a heartbeat, unless one that was sent after this call began has been confirmed.
    pub(super) async fn beat(&self, session: &Arc<Session>, store: &impl Store, env: &Env) -> Result<()> {
        let asked = env.now();
        let mut failed = session.beating.lock().await;
        if session.is_over() {
            return Err(session.end_reason().cloned().unwrap_or_else(lost));
        }
        if session.heartbeat().sent >= asked {
            return Ok(());
        }
        failure_since(failed.as_ref(), asked)?;
        let sent = env.now();
        let (reconnect, second) =
            (async { store.reconnect().await }, async { store.beat(&session.id).await });
        match self.hedge.run(env, session.ttl, store.beat(&session.id), reconnect, second).await {
            Ok(alive) => {
                session.confirm(sent, alive.ttl);
                Ok(())
            }
            Err(error) => {
                if error.kind() == ErrorKind::Lost {
                    self.lose(session, &error);
                }
                *failed = Some((env.now(), error.clone()));
                Err(error)
            }
        }
    }

    /// Removes a session that the store has reported as lost, and keeps the reason for its holders.
    pub(super) fn lose(&self, session: &Arc<Session>, reason: &Error) {
        session.end_reason.get_or_init(|| reason.clone());
        self.forget(session);
    }

    /// Marks a session as ended, so that it gives no further lease, and removes it from the pool.
    pub(super) fn forget(&self, session: &Arc<Session>) {
        session.over.store(true, Ordering::Release);
        let mut open = self.lock();
        if open.get(&session.ttl).is_some_and(|s| Arc::ptr_eq(s, session)) {
            open.remove(&session.ttl);
        }
    }

    pub(super) fn all(&self) -> Vec<Arc<Session>> {
        self.lock().values().cloned().collect()
    }
}

fn lost() -> Error {
    Error::new(ErrorKind::Lost, "heartbeat", "the session has ended")
}
