//! The [`Store`] trait that [`Ordered`](super::Ordered) needs: sessions, and queues of contenders that are removed
//! when their session ends.
//!
//! A store does not decide which claims hold the lock. It only reports the queue, and `Ordered` decides from that.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use futures_util::{FutureExt, TryFutureExt};

use crate::claim::{CAPACITY_MAX, Claim, ClaimId, ClaimRef, Meta};
use crate::engine::{EngineInfo, Left, Swap, TimesLeft, no_setting};
use crate::error::Result;
use crate::examine::Finding;
use crate::job::JobStore;
use crate::name::Name;
use crate::token::Token;
use crate::util::Work;

/// The longest delay with which the store is assumed to apply an abandoned request, for example after a server has
/// stalled. A contender that is created even later may go undetected, and then blocks its lock until its session ends.
pub const LATE_MAX: Duration = Duration::from_secs(3600);

/// The key or path of a contender in the store.
pub type Key = Arc<str>;

/// The store's identifier of a session.
pub type SessionId = Arc<str>;

/// A session that has just been opened or confirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The session's identifier.
    pub id: SessionId,
    /// The least time for which the store keeps the session after receiving this request. Leases rely on it,
    /// so a store that cannot guarantee the whole timeout must report less.
    pub ttl: Duration,
}

/// An entry of a queue: a holder or a waiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contender {
    /// Its key in the store.
    pub key: Key,
    /// Its claim, or `None` if another program created it.
    pub id: Option<ClaimId>,
    /// The lock's capacity according to this claim.
    pub capacity: u32,
    /// The part of the capacity that it takes.
    pub weight: u32,
    /// Its fencing token, which is higher than those of all earlier contenders. A contender without a token is never
    /// granted. Some stores, such as Consul, *admit* a contender as a holder in a separate step, and report `None`
    /// until that step.
    pub token: Option<Token>,
    /// The timeout of its session, if known.
    pub ttl: Option<Duration>,
    /// When it joined, in microseconds since 1970 by its creator's wall clock. This is only displayed.
    pub since: Option<u64>,
    /// Whether it has been revoked.
    pub revoked: bool,
    /// Its owner and payload.
    pub meta: Meta,
}

/// Whether a claim is a semaphore permit that takes less than the whole capacity. A reader is not treated as a permit,
/// because a writer's release unblocks all readers directly behind it at once.
pub fn is_permit(weight: u32, capacity: u32) -> bool {
    weight < capacity && capacity != CAPACITY_MAX
}

/// A snapshot of a lock's contenders.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Queue {
    /// The contenders, oldest first.
    pub contenders: Vec<Contender>,
    /// The store's version of this snapshot, from which [`Store::gone`] starts to watch.
    pub stamp: u64,
}

/// A server that keeps sessions and queues. A method may send its request as soon as it is called, and
/// dropping its future neither cancels nor undoes the request.
///
/// # To ensure correctness
/// 1. All clients see a queue in the order in which the store added its contenders. A contender is never
///    inserted ahead of one that a client has seen.
/// 2. A contender exists exactly until [`exit`](Self::exit) or the end of its session.
/// 3. Repeating [`enter`](Self::enter) for the same claim in the same session creates no second contender.
/// 4. `open` and `beat` return a time for which the session is guaranteed to last after the request was
///    received.
/// 5. A failed request that may have been applied has the outcome [`Unknown`](crate::Outcome::Unknown). A missing session is
///    reported as [`ErrorKind::Lost`](crate::ErrorKind::Lost). From `beat` or `enter`, that error means that all of the
///    session's contenders have been or will be removed. The error is passed on to their holders, so it should carry the
///    server's reason.
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// The engine's capabilities and guarantees.
    fn info(&self) -> &EngineInfo;

    /// Opens a session with this timeout, which is within the bounds of `info()`.
    fn open(&self, ttl: Duration) -> Work<Result<Session>>;

    /// Sends a heartbeat, which renews the session.
    fn beat(&self, session: &SessionId) -> Work<Result<Session>>;

    /// Called when a heartbeat is [overdue](crate::kit::hedge), to move later requests to a new connection. Returns
    /// `true` if the connection was replaced; the heartbeat is then sent again.
    fn reconnect(&self) -> Work<bool> {
        Box::pin(std::future::ready(false))
    }

    /// Ends a session and removes its contenders. Succeeds if the session does not exist.
    fn close(&self, session: &SessionId) -> Work<Result<()>>;

    /// Appends a contender for this claim, and returns the queue. A claim has at most one such request in
    /// flight, and its future is polled to completion.
    fn enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>>;

    /// Reads the queue before a try. If the queue has no room, the try is refused without opening a session or writing, so
    /// every contender returned must have existed during the request. Omitting contenders is safe, because a try that seems
    /// to fit continues with [`try_enter`](Self::try_enter). The try also continues after any error other than
    /// `Unavailable`.
    fn peek(&self, claim: &Claim) -> Work<Result<Queue>> {
        self.line(&claim.name)
    }

    /// [`enter`](Self::enter) for a try. If another contender blocks the claim, the store may write nothing, forget the
    /// claim, and return a queue without it. If the store adds a contender that has to wait, that contender is
    /// [withdrawn](Self::withdraw) at once.
    fn try_enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        self.enter(session, claim)
    }

    /// If this client's contender `key` is still blocked, removes it as [`exit`](Self::exit) does, and returns `None`.
    /// Otherwise returns the current queue, at least up to that contender. If that queue shows the claim still waiting,
    /// the engine calls `withdraw` again, and falls back to `exit` after a few calls.
    ///
    /// `blockers` lists up to 60 contenders that block the claim. A store with no better check can make the removal
    /// conditional on their existence. The list is empty until the try has read the queue.
    ///
    /// The check and the removal should be atomic; in the default implementation they are not. A lock may then be
    /// granted to a claim that is leaving. That never breaks exclusion, but among many callers with short timeouts it
    /// wastes nearly every grant.
    fn withdraw(
        &self,
        session: &SessionId,
        claim: &Claim,
        key: &Key,
        blockers: Vec<Key>,
    ) -> Work<Result<Option<Queue>>> {
        if blockers.is_empty() {
            Box::pin(self.line_of(session, &claim.name).map_ok(Some))
        } else {
            Box::pin(self.exit(&claim.name, key).map_ok(|()| None))
        }
    }

    /// Reads a lock's whole queue. A store that [admits holders in a separate step](Contender::token) also admits the
    /// waiters that fit, if one of them belongs to this client.
    fn line(&self, name: &Name) -> Work<Result<Queue>>;

    /// Reads a queue, including every contender that this session has added. Override it if
    /// [`line`](Self::line) may read from a replica that lags behind the session's writes.
    fn line_of(&self, session: &SessionId, name: &Name) -> Work<Result<Queue>> {
        let _ = session;
        self.line(name)
    }

    /// Like [`line_of`](Self::line_of), but may omit the contenders behind this claim. It is called when a contender
    /// ahead of the claim may have left. Override it if the store can answer without a request.
    fn line_up_to(&self, session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        self.line_of(session, &claim.name)
    }

    /// Whether these contenders, at most eight, are all still in the queue. This check saves a waiter far back in a
    /// long queue from reading the whole queue at each refresh. `false` is always safe, because the queue is then read.
    fn contains(&self, _name: &Name, _keys: Vec<Key>) -> Work<Result<bool>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Adds the details that only inspection needs: other clients' tokens, timeouts, join times, revocations
    /// and metadata. Override it if they take further requests.
    fn describe(&self, queue: Queue) -> Work<Result<Queue>> {
        Box::pin(std::future::ready(Ok(queue)))
    }

    /// See `Engine::times_left`.
    #[doc(hidden)]
    fn times_left(&self, _name: &Name) -> Work<Result<TimesLeft>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Removes a contender. Succeeds if it does not exist.
    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>>;

    /// Like [`exit`](Self::exit), but also tells whether the contender was already missing. See
    /// [`Engine::leave`](crate::Engine::leave).
    fn exit_checked(&self, name: &Name, key: &Key) -> Work<Result<Left>> {
        Box::pin(self.exit(name, key).map_ok(|()| Left::Done))
    }

    /// Marks a contender as revoked, so that its client stops renewing it. Succeeds if it does not exist.
    fn revoke(&self, name: &Name, key: &Key) -> Work<Result<()>>;

    /// Resolves when the contender `key` may have been removed. `key` blocked this client's contender `own` in the queue
    /// snapshot with the version `stamp`. The future resolves at once if the store can no longer watch from that version. An
    /// early wake-up is safe, because the engine then reads the queue. Dropping the future ends the watch.
    ///
    /// A store that [admits holders in a separate step](Contender::token) also resolves the future when `own` is
    /// admitted. `key` equals `own` if the claim is waiting only for that admission.
    fn gone(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()>;

    /// [`gone`](Self::gone) for any of several contenders: the holders that a semaphore's first waiter watches. A store may
    /// watch the whole queue instead, if that is cheaper.
    fn any_gone(&self, name: &Name, keys: &[Key], own: &Key, stamp: u64) -> Work<()> {
        Box::pin(select_all(keys.iter().map(|key| self.gone(name, key, own, stamp))).map(drop))
    }

    /// Like [`gone`](Self::gone) for the waiting [permit](is_permit) just ahead of `own`, but also resolves
    /// when that permit is granted.
    fn moved(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()>;

    /// Publishes the grant of this client's permit, which resolves [`moved`](Self::moved) for the next
    /// waiter. If this fails, that waiter finds out at its next refresh.
    fn announce(&self, session: &SessionId, claim: &Claim, key: &Key) -> Work<()>;

    /// All contenders of a session.
    fn owned(&self, session: &SessionId) -> Work<Result<Vec<Owned>>>;

    /// Lists, in byte order, at most `limit` names that have contenders, begin with `prefix` and follow
    /// `after`.
    fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Work<Result<Vec<Name>>>;

    /// Resolves when the session may be lost, or another client may have revoked or removed one of its contenders since
    /// this call. It resolves at once if the session is already lost. The future may also stay pending forever: the
    /// next heartbeat or periodic call of [`owned`](Self::owned) detects these events too.
    fn upset(&self, session: &SessionId) -> Work<()>;

    /// See [`Engine::setting`](crate::Engine::setting).
    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        Box::pin(std::future::ready(no_setting(self.info(), change.as_ref())))
    }

    /// See [`Engine::jobs`](crate::Engine::jobs).
    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        None
    }

    /// See [`Engine::name_warning`](crate::Engine::name_warning).
    fn name_warning(&self, _name: &Name) -> Option<Finding> {
        None
    }

    /// See [`Engine::examine`](crate::Engine::examine).
    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
}

/// A contender in the [listing of a session](Store::owned).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owned {
    /// The lock's name.
    pub name: Name,
    /// Its key in the store.
    pub key: Key,
    /// Its claim.
    pub id: ClaimId,
    /// Its token, if the store has read it. A higher token than the granted one shows that the contender was
    /// deleted, and then recreated by a late request.
    pub token: Option<Token>,
    /// Whether it has been revoked.
    pub revoked: bool,
}
