//! x

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use leasehold_core::kit::handoff::{Handoff, QueuePosition};
use leasehold_core::kit::hedge::Hedge;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::{ClaimId, Env, Error, Token};
use redis::Cmd;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::config::Config;
use crate::connection::foreign::Foreign;
use crate::schema::keys::InboxName;
use crate::wire::sentinel::{Master, Reports};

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
    pub(super) passes_on: AtomicBool,
    /// The master, as the Sentinels said last.
    pub(crate) master: watch::Sender<Option<Master>>,
    /// What each of them said last.
    pub(crate) reports: watch::Sender<Reports>,
    /// Slots of a cluster in which the inbox is to be subscribed.
    pub(super) subscribed: Mutex<BTreeSet<usize>>,
    /// Why the last try to connect failed.
    pub(super) trouble: Mutex<Option<Error>>,
    /// The `CLIENT KILL` commands for lost connections, from which the server may still read requests.
    pub(super) ends: Mutex<Vec<Cmd>>,
}

impl Shared {
    pub(super) fn trouble(&self) -> Option<Error> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_trouble(&self, trouble: Option<Error>) {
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
}
