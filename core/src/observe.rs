//! Events of claims, for metrics, traces and logs. leasehold itself logs nothing.

use std::fmt;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use crate::claim::ClaimId;
use crate::error::{Error, ErrorKind};
use crate::name::Name;
use crate::sync::Unpoisoned;
use crate::token::Token;

/// Something that happened to a claim.
#[derive(Clone, Debug)]
pub struct Event<'a> {
    /// The lock's name.
    pub name: &'a Name,
    /// The claim.
    pub id: ClaimId,
    /// What happened.
    pub what: What,
}

/// What happened to a claim.
///
/// Every start has exactly one end: `Acquired` is followed by `Released` or `Lost`, and `Queued` by `Acquired`,
/// `TimedOut` or `Withdrawn`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum What {
    /// The claim is waiting behind `ahead` others. A refused try is reported as waiting behind one, and times out at once.
    Queued {
        /// The number of claims ahead of it. Beyond the client's [window](crate::EngineInfo::window) this is a lower bound.
        ahead: u32,
    },
    /// The lock was acquired.
    Acquired {
        /// Its token.
        token: Token,
        /// The time from the call until the guard was returned.
        waited: Duration,
    },
    /// The caller's timeout expired.
    TimedOut {
        /// How long it waited.
        waited: Duration,
    },
    /// The claim left the queue without being granted: its caller cancelled, the client was shut down, or it expired.
    /// After an expiry the caller waits again with a new claim.
    Withdrawn {
        /// How long it waited.
        waited: Duration,
    },
    /// The hold was renewed.
    Renewed {
        /// How long it is valid from now.
        remaining: Duration,
    },
    /// A renewal failed or has an unknown outcome. It will be retried.
    RenewalFailed {
        /// How long the hold is valid without it.
        remaining: Duration,
    },
    /// Half of the lease has passed without a renewal.
    AtRisk {
        /// How long the hold is still valid.
        remaining: Duration,
    },
    /// The hold ended before it was released, or a leader stepped down because it could not renew it.
    Lost {
        /// How long it was held.
        held: Duration,
    },
    /// The hold was released. An awaited release reports this after the engine's reply, so the next hold may be reported first.
    Released {
        /// How long it was held.
        held: Duration,
    },
    /// Follows `Released` if the lock was declared [`fenced`](crate::Mutex::fenced) and its token was never read.
    TokenUnread,
    /// A campaign of this client has begun, won, lost or ended. The name is the election's.
    Role {
        /// Whether this client leads now.
        leader: bool,
    },
    /// The holder has called [`extend`](crate::Lease::extend), so its work is making progress.
    Extended,
}

/// A call for a lock that has ended. It is one wait, however many claims the call needed.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Wait<'a> {
    /// The lock's name.
    pub name: &'a Name,
    /// How the call ended.
    pub outcome: WaitOutcome<'a>,
    /// How long the call took.
    pub waited: Duration,
    /// Whether [`Observer::wait_queued`] was called for it.
    pub queued: bool,
    /// Whether it failed while the client held it back from an engine that was overloaded, slow or down.
    pub overloaded: bool,
    /// The number that was passed to [`Observer::wait_queued`] for this call, or 0.
    pub number: u64,
}

/// How a call for a lock ended.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum WaitOutcome<'a> {
    /// The caller got the lock, with this token.
    Acquired(Token),
    /// The lock was taken, and the caller did not want to wait.
    Busy,
    /// The lock was still taken when the caller's timeout expired.
    TimedOut,
    /// The caller dropped the future.
    Withdrawn,
    /// The call returned this error.
    Failed(&'a Error),
}

impl WaitOutcome<'_> {
    /// The outcome's name in metrics and spans.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Acquired(_) => "acquired",
            Self::Busy => "busy",
            Self::TimedOut => "timed_out",
            Self::Withdrawn => "withdrawn",
            Self::Failed(_) => "failed",
        }
    }
}

/// A function that is called when one particular wait ends; see [`Observer::wait_began`].
pub type OnWaitEnd = Box<dyn FnOnce(&Wait<'_>) + Send + Sync>;

/// A request to the engine that has ended. A batch of claims is one request.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct EngineRequest {
    /// The engine's method: `join`, `refresh` or `leave`.
    pub verb: &'static str,
    /// The time from sending the request until the client read the reply or gave up.
    pub duration: Duration,
    /// The kind of the first error in the reply. A request that was not answered in time has
    /// [`Unavailable`](ErrorKind::Unavailable).
    pub error: Option<ErrorKind>,
    /// For `leasehold-metrics`: the client's limits on joins in flight, for locks that may be free and for taken ones.
    #[doc(hidden)]
    pub limits: Option<[usize; 2]>,
}

/// Receives a client's events. The client calls it synchronously, so it must be fast and must not block or panic. After
/// a panic in its driver, a client grants no more locks.
///
/// Claims and waits on [companion](Name::is_companion) names are not reported.
pub trait Observer: fmt::Debug + Send + Sync + 'static {
    /// Called for each event.
    fn observe(&self, event: &Event<'_>);

    /// Called instead of [`observe`](Self::observe) for [`What::Lost`]. The default drops the reason and calls `observe`.
    fn observe_loss(&self, event: &Event<'_>, _reason: &str) {
        self.observe(event);
    }

    /// Called for each engine when a client is built, with the engine's name, or behind a router with the
    /// [lane's](crate::route::Lane::name). If this returns an observer, that observer receives the engine's events instead
    /// of this one.
    fn for_engine(&self, _engine: &str) -> Option<Arc<dyn Observer>> {
        None
    }

    /// Called before a builder opens the engine of a URL, with the engine's name. No client is built if that fails.
    fn connecting(&self, _engine: &str) {}

    /// Called when opening an engine has failed, with the engine's name, or when
    /// [`connect_route`](crate::Client::connect_route) has failed, with the lane's name.
    fn connect_failed(&self, _engine: &str, _error: &Error) {}

    /// Called for each of the engine's [warnings](crate::EngineInfo::warnings) when the client is built, and for those of a route
    /// when its first lock is acquired. Other [warnings](crate::warnings) belong to the process.
    fn observe_warning(&self, _warning: &str) {}

    /// Called for the outages and the end of a campaign. Returns whether this observer logs them. Not part of the stable API.
    #[doc(hidden)]
    fn log_campaign(&self, _message: &str, _is_warning: bool) -> bool {
        false
    }

    /// Called in the caller's task when a valid call for a lock begins. The result can carry state, such as a span, to the
    /// end of that call.
    fn wait_began(&self, _name: &Name) -> Option<OnWaitEnd> {
        None
    }

    /// Called at most once per call, when it first has to queue, in the client or in the engine. `number` identifies the wait
    /// within this process.
    fn wait_queued(&self, _name: &Name, _number: u64) {}

    /// Called exactly once for each call that began.
    fn wait_ended(&self, _wait: &Wait<'_>) {}

    /// Called when a request for claims has ended, unless its caller stopped waiting for the reply.
    fn request_ended(&self, _request: &EngineRequest) {}
}

type FenceObserver = Box<dyn Fn(&str) + Send + Sync>;

static FENCE_OBSERVERS: RwLock<Vec<FenceObserver>> = RwLock::new(Vec::new());

/// Calls `observer` with the lock's name whenever a fence in this process refuses a stale token. Fences belong to no client, so
/// the observer stays registered for the life of the process.
pub fn on_fence_refusal(observer: impl Fn(&str) + Send + Sync + 'static) {
    FENCE_OBSERVERS.write().unpoisoned().push(Box::new(observer));
}

/// Reports that a fence has refused a stale token of this lock. For authors of fences.
pub fn fence_refused(name: &str) {
    FENCE_OBSERVERS.read().unpoisoned().iter().for_each(|observer| observer(name));
}
