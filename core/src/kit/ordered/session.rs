//! The session pool: one session for each TTL, shared by all claims of a client and confirmed by heartbeats on demand.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use crate::clock::{Env, Moment};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::hedge::Hedge;
use crate::kit::ordered::store::{SessionId, Store};

/// A refresh needs no heartbeat if the last one is younger than this part of the TTL. Its age shortens the lease, and with it the
/// time that a leader has to repeat its next renewal.
const FRESH_PART: u32 = 16;
/// A join starts a heartbeat in the background if the last one is older than this part.
const STALE_PART: u32 = 6;
/// A join waits for a heartbeat if the last one is older than this part.
const USABLE_PART: u32 = 2;

/// The last heartbeat that was answered.
#[derive(Clone, Copy, Debug)]
struct Proof {
    /// When it was sent.
    sent: Moment,
    /// How long the store keeps the session after its receipt.
    granted: Duration,
}

/// A session as its client knows it.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: SessionId,
    /// The TTL that it was opened for.
    pub(super) ttl: Duration,
    proof: Mutex<Proof>,
    /// When somebody used it last, in nanoseconds.
    used: AtomicU64,
    over: AtomicBool,
    /// The store's error that reported its end.
    end_reason: OnceLock<Error>,
    /// One heartbeat at a time: whoever comes meanwhile takes its answer.
    beating: Asking,
}

/// Locked while somebody asks the store for all: when that last failed, and how. Whoever finds that it has while it waited
/// takes that failure for its own: servers that hang would let only one a time-out hear of it.
type Asking = tokio::sync::Mutex<Option<(Moment, Error)>>;

/// The failure since `asked`, if there is one.
fn heard(failed: Option<&(Moment, Error)>, asked: Moment) -> Result<()> {
    failed.filter(|(at, _)| *at > asked).map_or(Ok(()), |(_, error)| Err(error.clone()))
}

impl Session {
    /// How long it surely lasts, from `now`.
    pub(super) fn left(&self, now: Moment) -> Duration {
        if self.is_over() {
            return Duration::ZERO;
        }
        let proof = self.proof();
        proof.granted.saturating_sub(now.since(proof.sent))
    }

    fn proof(&self) -> MutexGuard<'_, Proof> {
        self.proof.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether it has been confirmed within this part of its time.
    fn is_within(&self, part: u32, now: Moment) -> bool {
        let proof = self.proof();
        !self.is_over() && now.since(proof.sent) < proof.granted / part
    }

    /// Whether a claim may be granted under it without a heartbeat.
    pub(super) fn is_usable(&self, now: Moment) -> bool {
        self.is_within(USABLE_PART, now)
    }

    /// Whether it is known to be lost or closed.
    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Why it is over, if the store has reported that.
    pub(super) fn end_reason(&self) -> Option<&Error> {
        self.end_reason.get()
    }

    /// Since when nobody has used it.
    pub(super) fn idle_since(&self) -> Moment {
        Moment::from_nanos(self.used.load(Ordering::Acquire))
    }

    /// Takes in an answer to a request that was sent at `sent`; the one sent last counts.
    fn confirm(&self, sent: Moment, granted: Duration) {
        let mut proof = self.proof();
        if sent > proof.sent {
            *proof = Proof { sent, granted };
        }
    }
}

/// The sessions of a client.
#[derive(Debug, Default)]
pub(super) struct Pool {
    open: Mutex<BTreeMap<Duration, Arc<Session>>>,
    /// One is opened at a time.
    opening: Asking,
    hedge: Hedge,
}

/// A session to enter under.
pub(super) struct Usable {
    pub(super) session: Arc<Session>,
    /// It has just been opened.
    pub(super) new: bool,
    /// It is so long ago that it was confirmed that somebody should do it again.
    pub(super) stale: bool,
}

impl Pool {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Duration, Arc<Session>>> {
        // A map of pointers: no change of it can be half done.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, ttl: Duration) -> Option<Arc<Session>> {
        self.lock().get(&ttl).cloned()
    }

    /// The session for claims of this TTL, surely alive for half of it; opened if there is none.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the one that there was is gone: then it is out of the pool, and the next call opens
    /// another. Otherwise what the store says.
    pub(super) async fn usable(&self, ttl: Duration, store: &impl Store, env: &Env) -> Result<Usable> {
        let session = match self.find(ttl) {
            Some(session) => session,
            None => {
                let asked = env.now();
                let mut failed = self.opening.lock().await;
                match self.find(ttl) {
                    Some(session) => session,
                    None => {
                        heard(failed.as_ref(), asked)?;
                        let opened = self.open(ttl, store, env).await;
                        let opened = opened.inspect_err(|error| *failed = Some((env.now(), error.clone())));
                        return Ok(Usable { session: opened?, new: true, stale: false });
                    }
                }
            }
        };
        // One that there is stays the one, however long it took to open it: a claim that is asked for again must not come to stand
        // under two.
        let now = env.now();
        session.used.store(now.as_nanos(), Ordering::Release);
        if session.is_usable(now) {
            let stale = !session.is_within(STALE_PART, now);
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
            proof: Mutex::new(Proof { sent, granted: opened.ttl }),
            used: AtomicU64::new(sent.as_nanos()),
            over: AtomicBool::new(false),
            end_reason: OnceLock::new(),
            beating: Asking::default(),
        });
        self.lock().insert(ttl, Arc::clone(&session));
        Ok(session)
    }

    /// Makes sure that a session was confirmed lately.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if it is gone: then it is out of the pool. Otherwise what the store says.
    pub(super) async fn confirm(&self, session: &Arc<Session>, store: &impl Store, env: &Env) -> Result<()> {
        if session.is_within(FRESH_PART, env.now()) {
            return Ok(());
        }
        self.beat(session, store, env).await
    }

    /// Confirms a session now, unless somebody else has while this one waited.
    pub(super) async fn beat(&self, session: &Arc<Session>, store: &impl Store, env: &Env) -> Result<()> {
        let asked = env.now();
        let mut failed = session.beating.lock().await;
        if session.is_over() {
            return Err(session.end_reason().cloned().unwrap_or_else(lost));
        }
        if session.proof().sent >= asked {
            return Ok(());
        }
        heard(failed.as_ref(), asked)?;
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

    /// Takes out a session that the store has reported as lost, and keeps the reason for its holders.
    pub(super) fn lose(&self, session: &Arc<Session>, reason: &Error) {
        session.end_reason.get_or_init(|| reason.clone());
        self.forget(session);
    }

    /// Takes a session out: nobody joins under it any more.
    pub(super) fn forget(&self, session: &Arc<Session>) {
        session.over.store(true, Ordering::Release);
        let mut open = self.lock();
        if open.get(&session.ttl).is_some_and(|s| Arc::ptr_eq(s, session)) {
            open.remove(&session.ttl);
        }
    }

    /// All that are open.
    pub(super) fn all(&self) -> Vec<Arc<Session>> {
        self.lock().values().cloned().collect()
    }
}

fn lost() -> Error {
    Error::new(ErrorKind::Lost, "heartbeat", "the session has ended")
}
