//! The [`Store`] trait that [`Ordered`](super::Ordered) needs: sessions, and queues of contenders that are removed
//! when their session ends.
//!
//! A store does not decide which claims hold. It reports the queue, and `Ordered` applies the rule.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use futures_util::{FutureExt, TryFutureExt};

use crate::claim::{CAPACITY_MAX, Claim, ClaimId, ClaimRef, Meta};
use crate::engine::{EngineInfo, Left, Swap, no_setting};
use crate::error::Result;
use crate::examine::Finding;
use crate::job::JobStore;
use crate::name::Name;
use crate::token::Token;
use crate::util::Work;

/// How long after it was given up a request is reckoned with: a server that stood still may do it then. What it would put
/// there later yet would be in the way of all others for as long as its session lives, for nobody would look for it.
pub const LATE_MAX: Duration = Duration::from_secs(3600);

/// How the store finds a contender again: its key, its path.
pub type Key = Arc<str>;

/// Which session, in the store's own words.
pub type SessionId = Arc<str>;

/// A session that has just been opened or confirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Which.
    pub id: SessionId,
    /// How long the store keeps it from the receipt of this request, at the least: what a holder may count on. A
    /// store that cannot prove all of the time-out says less here.
    pub ttl: Duration,
}

/// One that stands in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contender {
    /// How the store finds it.
    pub key: Key,
    /// Its claim; `None` for the contender of another program's client, which counts as one that takes everything.
    pub id: Option<ClaimId>,
    /// The capacity that it named.
    pub capacity: u32,
    /// How much of it it takes.
    pub weight: u32,
    /// Its token, above those of all contenders that came before it, unless the store has still to let it in: a
    /// contender without one is not held.
    pub token: Option<Token>,
    /// The time-out of its session, as far as it is known.
    pub ttl: Option<Duration>,
    /// When it came, in microseconds since 1970 by the wall clock of whoever made it: only for people to read.
    pub since: Option<u64>,
    /// Whether it has been revoked.
    pub revoked: bool,
    /// What it says about itself.
    pub meta: Meta,
}

/// Whether this is a part of a semaphore. Readers are not: all who wait behind a writer are let in when that goes.
pub fn is_permit(weight: u32, capacity: u32) -> bool {
    weight < capacity && capacity != CAPACITY_MAX
}

/// Who stands at a resource, in order, at one moment of the store.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Queue {
    /// The contenders, the first first.
    pub contenders: Vec<Contender>,
    /// The store's own stamp of that moment, for [`Store::gone`].
    pub stamp: u64,
}

/// What keeps sessions and queues. All methods may send when they are called, not only when they are polled, and a
/// dropped answer neither undoes nor stops its request.
///
/// # To ensure correctness
/// 1. The order of a queue is the order in which the store took the contenders, for every onlooker the same: nobody
///    ever comes in before somebody who has been seen.
/// 2. A contender is there until [`exit`](Self::exit) or the end of its session, and no longer.
/// 3. [`enter`](Self::enter) repeated for the same claim in the same session makes no second contender.
/// 4. `open` and `beat` say a time that the session surely lasts from the receipt of the request.
/// 5. An error whose outcome is [`Unknown`](crate::Outcome::Unknown) may have happened. A session that is not there is
///    [`ErrorKind::Lost`](crate::ErrorKind::Lost): of `beat` or `enter`, it tells that all of the session's contenders
///    are gone or going. That error is shown to their holders, so it should carry the server's reason.
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// What the engine made of it can do and guarantees.
    fn info(&self) -> &EngineInfo;

    /// Opens a session with this time-out, within the bounds of `info()`.
    fn open(&self, ttl: Duration) -> Work<Result<Session>>;

    /// Confirms a session: a heartbeat.
    fn beat(&self, session: &SessionId) -> Work<Result<Session>>;

    /// Makes later requests use a new connection, because a heartbeat is [overdue](crate::kit::hedge). Returns whether it has; the
    /// heartbeat is then sent again.
    fn reconnect(&self) -> Work<bool> {
        Box::pin(std::future::ready(false))
    }

    /// Ends a session and with it all its contenders. One that is not there is success.
    fn close(&self, session: &SessionId) -> Work<Result<()>>;

    /// Puts a contender for this claim at the end of the queue, and tells the queue. There is one such request for a claim
    /// at a time, and it is polled until it answers.
    fn enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>>;

    /// Reads the queue for a try, which is refused without a session or a write if that queue has no room. Every contender that it
    /// shows must have existed during the request. It may omit contenders, because the try then goes on to
    /// [`try_enter`](Self::try_enter), as it does after any error but `Unavailable`.
    fn peek(&self, claim: &Claim) -> Work<Result<Queue>> {
        self.line(&claim.name)
    }

    /// [`enter`](Self::enter) for a try. If another contender is in the way, it may write nothing, forget the claim, and return a
    /// queue without it. A contender that it adds and that has to wait is [withdrawn](Self::withdraw) at once.
    fn try_enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        self.enter(session, claim)
    }

    /// Removes this client's waiting contender `key` as [`exit`](Self::exit) does, if it is still blocked, and returns `None`.
    /// Otherwise it returns the current queue, at least up to that contender. If the claim still waits there, this is called again,
    /// and after a few calls `exit` is.
    ///
    /// `blockers` are contenders ahead that keep the claim out, for a store that has no better condition than their existence. The
    /// list is empty until this request has read the queue, and it is cut off at 60.
    ///
    /// The check and the removal should be atomic. Otherwise, as by default, a lock may be granted to a claim that is leaving. That
    /// never breaks exclusion, but among many callers with short timeouts it wastes nearly every grant.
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

    /// The whole queue of a resource. A store that has still to let in the first contender does so in here, if that is
    /// one of this client's own.
    fn line(&self, name: &Name) -> Work<Result<Queue>>;

    /// The queue as this session sees it, in which none is missing that it has put there: for a store whose onlookers do
    /// not all see the same at the same time.
    fn line_of(&self, session: &SessionId, name: &Name) -> Work<Result<Queue>> {
        let _ = session;
        self.line(name)
    }

    /// The same up to and including the contender of this claim, which this session has put there: asked when one that was
    /// ahead of it may be gone. For a store that may know the answer already.
    fn line_up_to(&self, session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        self.line_of(session, &claim.name)
    }

    /// Whether these contenders, at most eight, are all still in the queue. It saves a waiter far back in a long queue from reading
    /// all of it with each refresh. `false` is always safe, because the queue is then read.
    fn contains(&self, _name: &Name, _keys: Vec<Key>) -> Work<Result<bool>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Fills in what is of interest to people only: tokens and time-outs of others, since when they are there, whether
    /// they are revoked and what they say about themselves. For a store that would have to ask for it each time.
    fn describe(&self, queue: Queue) -> Work<Result<Queue>> {
        Box::pin(std::future::ready(Ok(queue)))
    }

    /// Ends a contender. One that is not there is success.
    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>>;

    /// Like [`exit`](Self::exit), but also tells whether the contender was already missing. See
    /// [`Engine::leave_checked`](crate::Engine::leave_checked).
    fn exit_checked(&self, name: &Name, key: &Key) -> Work<Result<Left>> {
        Box::pin(self.exit(name, key).map_ok(|()| Left::Done))
    }

    /// Marks a contender as revoked, for its owner to see. One that is not there is success.
    fn revoke(&self, name: &Name, key: &Key) -> Work<Result<()>>;

    /// Resolves when `key`, which stood in the queue of this stamp and is in the way of our own contender `own`, may be
    /// gone; at once if that cannot be watched any more. A store that has still to let in the first contender, which is
    /// in its own way until then, resolves it also when `own` has been let in. Dropping it ends the watch.
    fn gone(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()>;

    /// [`gone`](Self::gone) for any of several contenders: the holders that a semaphore's first waiter watches. A store may
    /// watch the whole queue instead, if that is cheaper.
    fn any_gone(&self, name: &Name, keys: &[Key], own: &Key, stamp: u64) -> Work<()> {
        Box::pin(select_all(keys.iter().map(|key| self.gone(name, key, own, stamp))).map(drop))
    }

    /// [`gone`](Self::gone) for a [permit](is_permit) that waited just ahead of `own`, and also when that has been let in.
    fn moved(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()>;

    /// This permit of ours has been let in: resolves [`moved`](Self::moved) for whoever watches it. If that fails, they find out
    /// with their next refresh.
    fn announce(&self, session: &SessionId, claim: &Claim, key: &Key) -> Work<()>;

    /// All contenders of a session.
    fn owned(&self, session: &SessionId) -> Work<Result<Vec<Owned>>>;

    /// The names that begin with `prefix`, come after `after` and have contenders, in the order of their bytes, at
    /// most `limit`.
    fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Work<Result<Vec<Name>>>;

    /// Resolves when something may have happened, after the call, to this session or its contenders that its client
    /// should hear of at once: the session is lost, a contender was revoked or removed by somebody else. At once if the
    /// session is lost already. A store that cannot tell never resolves it: it is found by the next heartbeat or sweep.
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
    fn name_warning(&self, _name: &Name) -> Option<String> {
        None
    }

    /// See [`Engine::examine`](crate::Engine::examine).
    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
}

/// A contender as its session's owner finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owned {
    /// The resource.
    pub name: Name,
    /// How the store finds it.
    pub key: Key,
    /// Its claim.
    pub id: ClaimId,
    /// Its token, if the store has looked: a request that is done late may have made the contender anew, behind others, after
    /// somebody had ended it.
    pub token: Option<Token>,
    /// Whether it has been revoked.
    pub revoked: bool,
}
