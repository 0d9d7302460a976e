//! Events of claims, for metrics, traces and logs. leasehold itself logs nothing.

use std::fmt;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use crate::claim::ClaimId;
use crate::name::Name;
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
    /// The claim is waiting behind `ahead` others.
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
    /// The hold ended before it was released.
    Lost {
        /// How long it was held.
        held: Duration,
    },
    /// The hold was released.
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
}

/// Receives a client's events. The client calls it synchronously, so it must be fast and must not block or panic. After
/// a panic in its driver, a client grants no more locks.
pub trait Observer: fmt::Debug + Send + Sync + 'static {
    /// Called for each event.
    fn observe(&self, event: &Event<'_>);
}

type FenceObserver = Box<dyn Fn(&str) + Send + Sync>;

static FENCE_OBSERVERS: RwLock<Vec<FenceObserver>> = RwLock::new(Vec::new());

/// Calls `observer` with the lock's name whenever a fence in this process refuses a stale token. Fences belong to no client, so
/// the observer stays registered for the life of the process.
pub fn on_fence_refusal(observer: impl Fn(&str) + Send + Sync + 'static) {
    FENCE_OBSERVERS.write().unwrap_or_else(PoisonError::into_inner).push(Box::new(observer));
}

/// Reports that a fence has refused a stale token of this lock. For authors of fences.
pub fn fence_refused(name: &str) {
    FENCE_OBSERVERS.read().unwrap_or_else(PoisonError::into_inner).iter().for_each(|observer| observer(name));
}
