//! Holders and waiters, as [`Engine::inspect`](crate::Engine::inspect) lists them.

mod handle;
mod holders;
pub(crate) mod kept;

use std::time::Duration;

pub use handle::{ListingHandle, warn_if_incomplete};
pub use holders::describe_holders;

use crate::claim::{ClaimId, Meta};
use crate::name::Name;
use crate::token::Token;

/// A page of queues, in the order of their names.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct Page {
    /// The queues that have at least one claim.
    pub queues: Vec<QueueView>,
    /// Where the next page starts; `None` if this was the last. A page can be short or empty without being the last.
    pub next: Option<Name>,
    /// Why the listing may lack a lock that has existed throughout, with the remedy. `None` if it lacks none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<&'static str>,
}

impl Page {
    /// The queue of this lock, if it has any claims. Use this instead of taking the first queue, because if the lock has no
    /// claims, some engines answer [`Query::exactly`](crate::Query::exactly) with a longer name that has the same prefix.
    pub fn queue(self, name: &Name) -> Option<QueueView> {
        self.queues.into_iter().find(|queue| queue.name == *name)
    }
}

/// One lock's queue, as [`Engine::inspect`](crate::Engine::inspect) lists it.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct QueueView {
    /// The lock's name.
    pub name: Name,
    /// Its capacity.
    pub capacity: u32,
    /// The unexpired claims in the order of the queue.
    pub claims: Vec<ClaimView>,
}

/// One claim, as [`Engine::inspect`](crate::Engine::inspect) lists it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClaimView {
    /// The claim's id. For a [foreign](Self::is_foreign) lock, it identifies the holder instead.
    pub id: ClaimId,
    /// How much of the capacity it takes.
    pub weight: u32,
    /// Its token, if it is held.
    pub token: Option<Token>,
    /// How long ago it joined, so a holder's age includes its wait. Zero if that is not known.
    pub age: Duration,
    /// How long its owner may still consider it valid if the engine gets no further request for it. The engine may keep it for
    /// [`dead_ttls`](crate::EngineInfo::dead_ttls) times as long. Zero if that time is unknown or unlimited.
    ///
    /// It is an upper bound. Where the server keeps no deadline for each claim, it can be the whole TTL.
    pub ttl_left: Duration,
    /// Whether it can no longer be renewed: it has been revoked, or it has been released and only its minimum hold remains.
    pub revoked: bool,
    /// Whether it is `revoked`, and ends when its minimum hold does. That is how an engine keeps a lock that was released early.
    pub minimum_hold: bool,
    /// See [`looks_dead`](Self::looks_dead).
    pub is_overdue: bool,
    /// Its owner's label and its payload.
    pub meta: Meta,
}

impl ClaimView {
    /// Whether it holds the lock. A [foreign](Self::is_foreign) lock is held, although it has no token.
    pub fn is_held(&self) -> bool {
        self.token.is_some() || self.is_foreign()
    }

    /// Whether this is a lock of another program's client on the same engine, and not a leasehold claim. Such a lock is held,
    /// has no token, and can be ended only by that client or by an operator. Where locks belong to sessions
    /// ([`own_queues`](crate::EngineInfo::own_queues)), it may also be the lock of another leasehold client.
    pub fn is_foreign(&self) -> bool {
        self.id == ClaimId(0) || self.id.session().is_some()
    }

    /// Whether it is a reservation that has been ended, and only keeps the lock until the work under it has stopped. A live
    /// reservation of leasehold 0.8 is revoked too, but has a minimum hold.
    pub fn is_ended_reservation(&self) -> bool {
        self.token.is_some() && self.revoked && !self.minimum_hold && self.meta.is_reservation()
    }

    /// Whether its renewal is overdue, on an engine that [keeps such claims](crate::EngineInfo::keeps_dead_claims).
    /// This is only an estimate from wall clocks, so the claim still excludes others. [`ttl_left`](Self::ttl_left) is
    /// then how long this client must still observe the claim before it expires.
    pub const fn looks_dead(&self) -> bool {
        self.is_overdue
    }
}

impl serde::Serialize for ClaimView {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(serde::Serialize)]
        struct Fields<'a> {
            id: ClaimId,
            weight: u32,
            token: Option<Token>,
            age_ms: Option<u64>,
            ttl_left_ms: Option<u64>,
            revoked: bool,
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            minimum_hold: bool,
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            reserved: bool,
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            looks_dead: bool,
            #[serde(flatten)]
            meta: &'a Meta,
        }
        let Self {
            id,
            weight,
            token,
            age,
            ttl_left,
            revoked,
            minimum_hold,
            is_overdue: looks_dead,
            ref meta,
        } = *self;
        // An unknown time is `null`, because a zero would look like a lock that is about to expire.
        let [age_ms, ttl_left_ms] = [age, ttl_left]
            .map(|time| (!time.is_zero()).then(|| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)));
        let reserved = token.is_some() && meta.is_reservation();
        Fields { id, weight, token, age_ms, ttl_left_ms, revoked, minimum_hold, reserved, looks_dead, meta }
            .serialize(serializer)
    }
}
