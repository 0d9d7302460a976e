//! Tracks the phase of each connection. The phase determines when a connection times out, and which connection is evicted to make
//! room for a new one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::{Env, Moment};
use leasehold_core::sync::Unpoisoned;
use tokio::sync::Notify;

/// How long a connection stays open after a response. It is longer than the 60 s after which most proxies close theirs.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// How long a connection is safe from eviction after it has made progress, so that new connections do not evict each other.
const EVICTION_GRACE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The connection is waiting for the TLS handshake, for the rest of a request's head, or for the client to close it.
    Reading,
    /// The connection is waiting for a request's body. The admission middleware enforces the timeout for this phase, so that it
    /// can respond with 408.
    Body,
    /// The whole request has arrived, and is being handled. This is the only phase in which the connection cannot be evicted.
    Handling,
    /// The connection writes the response, and then waits for the first byte of the next request.
    Idle,
}

pub(super) struct Table {
    env: Env,
    read_timeout: Duration,
    next_id: AtomicU64,
    /// The connections that are waiting for their clients, ordered by the start of their phase and then by their id.
    evictable: Mutex<BTreeMap<(Moment, u64), Arc<Notify>>>,
    /// Whether the limit on connections has been reached, and a new connection is waiting for another to close.
    full: AtomicBool,
}

impl Table {
    pub(super) fn new(env: Env, read_timeout: Duration) -> Arc<Self> {
        let (next_id, evictable, full) = Default::default();
        Arc::new(Self { env, read_timeout, next_id, evictable, full })
    }

    pub(super) fn add(self: &Arc<Self>) -> Arc<Slot> {
        let slot = Slot {
            table: Arc::clone(self),
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            eviction: Arc::default(),
            survives_hang_up: AtomicBool::new(false),
            state: Mutex::new(State { phase: Phase::Reading, since: Moment::BOOT, write_blocked: None }),
        };
        slot.enter(Phase::Reading);
        Arc::new(slot)
    }

    /// Evicts the connection that has been waiting for its client the longest, unless that wait is shorter than
    /// [`EVICTION_GRACE`].
    pub(super) fn evict(&self) {
        let now = self.env.now();
        if let Some(oldest) = self.evictable.lock().unpoisoned().first_entry()
            && oldest.key().0 + EVICTION_GRACE <= now
        {
            oldest.remove().notify_one();
        }
    }

    pub(super) fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::Relaxed);
    }
}

/// One connection's entry in the table.
pub(super) struct Slot {
    table: Arc<Table>,
    id: u64,
    eviction: Arc<Notify>,
    state: Mutex<State>,
    /// Whether the latest request must complete even if the client disconnects.
    survives_hang_up: AtomicBool,
}

struct State {
    phase: Phase,
    since: Moment,
    /// When writes to the socket began to block; `None` if they are not blocked.
    write_blocked: Option<Moment>,
}

impl Slot {
    pub(super) fn enter(&self, phase: Phase) {
        let now = self.table.env.now();
        let mut state = self.state.lock().unpoisoned();
        let mut evictable = self.table.evictable.lock().unpoisoned();
        evictable.remove(&(state.since, self.id));
        (state.phase, state.since) = (phase, now);
        if phase != Phase::Handling {
            evictable.insert((now, self.id), Arc::clone(&self.eviction));
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.state.lock().unpoisoned().phase
    }

    pub(super) fn set_survives_hang_up(&self, survives: bool) {
        self.survives_hang_up.store(survives, Ordering::Relaxed);
    }

    pub(super) fn survives_hang_up(&self) -> bool {
        self.survives_hang_up.load(Ordering::Relaxed)
    }

    pub(super) fn received_bytes(&self) {
        if self.phase() == Phase::Idle {
            self.enter(Phase::Reading);
        }
    }

    pub(super) fn set_write_blocked(&self, blocked: bool) {
        let since = &mut self.state.lock().unpoisoned().write_blocked;
        *since = blocked.then(|| since.unwrap_or_else(|| self.table.env.now()));
    }

    pub(super) fn is_table_full(&self) -> bool {
        self.table.full.load(Ordering::Relaxed)
    }

    /// Resolves when the connection has timed out or been evicted.
    pub(super) async fn closed(&self) {
        let Table { env, read_timeout, .. } = &*self.table;
        loop {
            // No phase that starts from now on can time out before `recheck`. This loop wakes up by that time, so a change of
            // phase need not reset the timer.
            let recheck = env.now() + IDLE_TIMEOUT.min(*read_timeout);
            env.clock.in_time(self.deadline().min(recheck), self.eviction.notified()).await;
            // Lets the connection first read the bytes that have arrived, in case the delay was the service's and not the
            // client's.
            tokio::task::yield_now().await;
            if self.deadline() <= env.now() || self.is_evicted() {
                return;
            }
        }
    }

    fn deadline(&self) -> Moment {
        let (state, timeout) = (self.state.lock().unpoisoned(), self.table.read_timeout);
        let of_phase = match state.phase {
            Phase::Reading => state.since + timeout,
            Phase::Body | Phase::Handling => Moment::NEVER,
            Phase::Idle => state.since + IDLE_TIMEOUT,
        };
        of_phase.min(state.write_blocked.map_or(Moment::NEVER, |since| since + timeout))
    }

    /// Whether `Table::evict` has chosen this connection, by removing it from `evictable`. If the connection has entered another
    /// phase since then, the eviction is cancelled and the connection stays open.
    fn is_evicted(&self) -> bool {
        let state = self.state.lock().unpoisoned();
        state.phase != Phase::Handling
            && !self.table.evictable.lock().unpoisoned().contains_key(&(state.since, self.id))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let since = self.state.lock().unpoisoned().since;
        self.table.evictable.lock().unpoisoned().remove(&(since, self.id));
    }
}
