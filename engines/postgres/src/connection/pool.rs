//! The table engine's connections: the main one, and optional ones that stay open only while they are needed.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use leasehold_core::{Moment, Result};

use crate::connection::{ConnectionSlot, Context, Session};
use crate::error;

/// Lock names are divided among this many lanes, each with its own batches. Under load each lane has a connection, so that the
/// server works for one while this process works for the other.
pub(crate) const LANES: usize = 2;

/// The load is sustained if a lane finds the other one busy this often within [`LOAD_WINDOW`].
const OVERLAPS: u32 = 16;
const LOAD_WINDOW: Duration = Duration::from_millis(250);

/// An optional connection is closed when it has not been needed for this long. One that is refused is tried again after it.
const IDLE: Duration = Duration::from_secs(5);

/// What an optional connection is for, in the order in which `max_connections` allows them.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    SecondLane,
    SlowListings,
}

struct Optional {
    slot: ConnectionSlot,
    /// In nanoseconds.
    needed_at: AtomicU64,
    /// No attempt to connect starts before this. Locked during an attempt.
    retry_at: tokio::sync::Mutex<Moment>,
}

pub(crate) struct Pool {
    context: Arc<Context>,
    main: ConnectionSlot,
    optional: [Optional; 2],
    in_flight: [AtomicUsize; LANES],
    /// When the current load window began, and the overlaps in it.
    overlaps: Mutex<(Moment, u32)>,
}

/// A lane's batch in flight, until it is dropped.
pub(crate) struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Pool {
    pub(crate) fn new(context: &Arc<Context>, pooled: bool, main: Arc<Session>) -> Arc<Self> {
        let slot = |session| ConnectionSlot::new(Arc::clone(context), pooled, session);
        Arc::new(Self {
            context: Arc::clone(context),
            main: slot(Some(main)),
            optional: std::array::from_fn(|_| Optional {
                slot: slot(None),
                needed_at: AtomicU64::new(0),
                retry_at: tokio::sync::Mutex::new(Moment::BOOT),
            }),
            in_flight: Default::default(),
            overlaps: Mutex::new((Moment::BOOT, 0)),
        })
    }

    /// The main session, which is reopened if it was lost.
    pub(crate) async fn main(&self) -> Result<Arc<Session>> {
        self.main.session().await
    }

    /// Whether this is the main session, and still open.
    pub(crate) fn is_main(&self, session: &Weak<Session>) -> bool {
        self.main.open().is_some_and(|main| Arc::as_ptr(&main) == session.as_ptr())
    }

    /// The session for a lane's batch.
    pub(crate) async fn of_lane(&self, lane: usize) -> Result<Arc<Session>> {
        let own = if lane == 0 { None } else { self.optional[Purpose::SecondLane as usize].slot.open() };
        match own {
            Some(session) => Ok(session),
            None => self.main().await,
        }
    }

    /// Counts a lane's batch, and starts to open the second lane's connection if the load is sustained.
    pub(crate) fn begin(self: &Arc<Self>, lane: usize) -> InFlight<'_> {
        if self.in_flight[1 - lane].load(Ordering::Relaxed) > 0 && self.count_overlap() {
            let pool = Arc::clone(self);
            self.context.runtime.spawn(async move { drop(pool.optional(Purpose::SecondLane).await) });
        }
        self.in_flight[lane].fetch_add(1, Ordering::Relaxed);
        InFlight(&self.in_flight[lane])
    }

    /// Returns whether a window of sustained load has just ended.
    fn count_overlap(&self) -> bool {
        let now = self.context.env.now();
        let mut overlaps = self.overlaps.lock().unwrap_or_else(PoisonError::into_inner);
        let (age, count) = (now.since(overlaps.0), overlaps.1);
        *overlaps = if age < LOAD_WINDOW { (overlaps.0, count + 1) } else { (now, 1) };
        count >= OVERLAPS && (LOAD_WINDOW..2 * LOAD_WINDOW).contains(&age)
    }

    /// An optional session, which is opened if the configuration and the server allow it.
    pub(crate) async fn optional(self: &Arc<Self>, purpose: Purpose) -> Option<Arc<Session>> {
        let (optional, env) = (&self.optional[purpose as usize], &self.context.env);
        if purpose as usize + 2 > self.context.config.max_connections {
            return None;
        }
        optional.needed_at.store(env.now().as_nanos(), Ordering::Relaxed);
        let mut retry_at = optional.retry_at.try_lock().ok()?;
        if optional.slot.open().is_none() && env.now() >= *retry_at {
            match self.connect(&optional.slot).await {
                Some(session) => self.close_when_idle(purpose, &session),
                None => *retry_at = env.now() + IDLE,
            }
        }
        optional.slot.open()
    }

    fn close_when_idle(self: &Arc<Self>, purpose: Purpose, session: &Arc<Session>) {
        let (pool, session, clock) =
            (Arc::downgrade(self), Arc::downgrade(session), self.context.env.clock.clone());
        self.context.runtime.spawn(async move {
            while let Some((pool, session)) = pool.upgrade().zip(session.upgrade()) {
                let optional = &pool.optional[purpose as usize];
                let until = Moment::from_nanos(optional.needed_at.load(Ordering::Relaxed)) + IDLE;
                if clock.now() >= until {
                    optional.slot.retire(&session);
                    return;
                }
                drop((pool, session));
                clock.sleep_until(until).await;
            }
        });
    }

    /// Opens a session beside the main one.
    async fn connect(&self, slot: &ConnectionSlot) -> Option<Arc<Session>> {
        // Checking the database again would wait for the disk, behind every other client that connects. A request notices a
        // changed database by itself.
        let connected = slot.reconnect(self.main.open().map(|main| main.checked.clone())).await;
        if connected.as_ref().is_err_and(error::is_full) {
            self.context.warn_of_limit();
        }
        connected.ok()
    }

    /// Moves all later requests to a new main connection, because an open one may have died silently. Returns whether it has.
    pub(crate) async fn reconnect(&self) -> bool {
        let is_new = self.connect(&self.main).await.is_some();
        for Optional { slot, .. } in self.optional.iter().filter(|_| is_new) {
            slot.open().map(|session| slot.retire(&session));
        }
        is_new
    }

    /// Ends a session that is of no more use, with all its requests.
    pub(crate) fn forget(&self, session: &Arc<Session>) {
        session.connection.end();
        self.main.retire(session);
        self.retire_optional(session);
    }

    /// Replaces a session whose database has changed by a main session that checks the database and raises the tokens.
    pub(crate) async fn replace(&self, session: &Arc<Session>) -> Result<Arc<Session>> {
        // An optional session has its checks from the main one.
        let main = if self.retire_optional(session) { self.main.open() } else { None };
        self.main.retire(main.as_ref().unwrap_or(session));
        drop(main);
        self.main().await
    }

    fn retire_optional(&self, session: &Arc<Session>) -> bool {
        self.optional.iter().any(|optional| optional.slot.retire(session))
    }
}
