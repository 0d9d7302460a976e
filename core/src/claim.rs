//! Claims: attempts to hold a lock.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::token::Token;

/// The capacity of a reader/writer lock. A reader has weight 1, and a writer takes the whole capacity.
pub const CAPACITY_MAX: u32 = i32::MAX as u32;

/// The longest time that a waiting claim lives after a request of its owner. It limits how long a dead waiter blocks a
/// queue.
pub const WAITING_TTL_MAX: Duration = Duration::from_secs(5);

/// The longest payload of a claim, in bytes of UTF-8.
pub const PAYLOAD_BYTES_MAX: usize = 1024;

/// The longest owner of a new claim, in bytes of UTF-8. A stored claim may have a longer one.
pub const OWNER_BYTES_MAX: usize = 1024;

/// The longest TTL and minimum hold of any engine.
pub const TTL_MAX: Duration = Duration::from_secs(24 * 3600);

/// The longest reservation of any engine.
pub const RESERVATION_MAX: Duration = Duration::from_secs(31 * 24 * 3600);

/// The start of a reservation's payload. The caller's text follows the first space.
pub const RESERVATION_MARK: &str = "#leasehold-reservation";

/// The id of a claim: 128 random bits, chosen by the client before anything is sent and never reused.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClaimId(pub u128);

impl ClaimId {
    /// The id that `inspect` shows for a lock held by another client's session, given the server's number for that
    /// session. No client generates such an id.
    pub const fn of_session(number: u64) -> Self {
        Self((u64::MAX as u128) << 64 | number as u128)
    }

    /// The session number, if this id comes from [`of_session`](Self::of_session).
    pub fn session(self) -> Option<u64> {
        (self.0 >> 64 == u64::MAX.into()).then_some(self.0 as u64)
    }

    /// The 32 hexadecimal digits of the `Display` form, without allocation.
    #[inline]
    pub fn hex(self) -> [u8; 32] {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut text = [0; 32];
        for (pair, byte) in text.chunks_exact_mut(2).zip(self.0.to_be_bytes()) {
            pair[0] = DIGITS[usize::from(byte >> 4)];
            pair[1] = DIGITS[usize::from(byte & 15)];
        }
        text
    }
}

impl fmt::Display for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0 >> 96)
    }
}

impl FromStr for ClaimId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        (text.len() == 32).then(|| u128::from_str_radix(text, 16).ok()).flatten().map(Self).ok_or_else(|| {
            Error::new(ErrorKind::InvalidInput, "claim id", "a claim id is 32 hexadecimal digits")
        })
    }
}

impl serde::Serialize for ClaimId {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

/// The metadata that `inspect` shows for a claim.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct Meta {
    /// The owner's label, by default `host:pid`.
    pub owner: Arc<str>,
    /// Text for other clients, such as a leader's address or a job number. At most [`PAYLOAD_BYTES_MAX`] bytes.
    pub payload: Option<Arc<str>>,
}

impl Meta {
    /// Whether the claim is a [reservation](crate::Mutex::reserve), or waits to become one.
    pub fn is_reservation(&self) -> bool {
        self.payload.as_deref().is_some_and(|payload| payload.starts_with(RESERVATION_MARK))
    }

    /// The payload that the caller has set, without the mark of a reservation.
    pub fn text(&self) -> Option<&str> {
        let payload = self.payload.as_deref()?;
        if self.is_reservation() { payload.split_once(' ').map(|(_, text)| text) } else { Some(payload) }
    }
}

/// One attempt to hold a lock, as the client sends it with `join`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Claim {
    /// The lock's name.
    pub name: Name,
    /// The claim's id.
    pub id: ClaimId,
    /// The lock's capacity. All claims in one queue must give the same.
    pub capacity: u32,
    /// How much of the capacity this claim takes, 1 to `capacity`.
    pub weight: u32,
    /// How long the claim lives after each request of its owner, once it is held. While it waits, it lives for the shorter
    /// of this and [`WAITING_TTL_MAX`].
    pub ttl: Duration,
    /// The minimum hold, which applies even after a release or a crash; zero for none.
    pub at_least: Duration,
    /// The token that a quorum proposes; see [`Refresh::raise`]. It applies only if this request grants the lock, and
    /// is discarded if the claim is queued.
    pub raise: Option<Token>,
    /// The claim's metadata.
    pub meta: Meta,
}

impl Claim {
    /// The claim's TTL while it is waiting.
    pub fn waiting_ttl(&self) -> Duration {
        self.ttl.min(WAITING_TTL_MAX)
    }

    /// The owner's request to release this claim.
    pub fn into_leave(self) -> Leave {
        Leave { claim: ClaimRef { name: self.name, id: self.id }, manner: Manner::Release }
    }

    /// The claim's lock name and id.
    pub fn key(&self) -> ClaimRef {
        ClaimRef { name: self.name.clone(), id: self.id }
    }
}

/// Identifies a claim.
#[derive(Clone, PartialEq, Eq, Hash, Debug, PartialOrd, Ord)]
pub struct ClaimRef {
    /// The lock's name.
    pub name: Name,
    /// The claim's id.
    pub id: ClaimId,
}

/// A request to renew a claim, held or waiting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refresh {
    /// The claim to renew.
    pub claim: ClaimRef,
    /// How long a held claim lives after the engine receives this request. A waiting claim lives for the shorter of
    /// this and [`WAITING_TTL_MAX`].
    pub ttl: Duration,
    /// A proposed new token for a held claim. Engines without [`raise`](crate::EngineInfo::raise) ignore it. It is accepted
    /// if it is above every token that the engine has issued or accepted for this lock. A proposal that is not above the
    /// claim's own token changes nothing, because it may be a duplicate of an old request. After any other proposal, the
    /// engine issues the claim a new token, so the reply shows how high the next proposal must be.
    pub raise: Option<Token>,
}

/// A request to end a claim.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leave {
    /// The claim to end.
    pub claim: ClaimRef,
    /// How it ends.
    pub manner: Manner,
}

/// How a claim ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, PartialOrd, Ord)]
pub enum Manner {
    /// The owner ends the claim: now, or when its minimum hold ends.
    Release,
    /// An operator ends the claim safely. Its refreshes return `Gone` from now on, and it expires with its TTL, when
    /// its owner no longer considers the lease valid. A waiting claim keeps its position in the same way, because it
    /// may be granted at any moment.
    Revoke,
    /// An operator, or an owner that never received the guard, removes the claim at once, regardless of a minimum hold.
    /// The holder may consider its lease valid until its own deadline. Only a fence that has seen a higher token stops
    /// its writes.
    Evict,
}
