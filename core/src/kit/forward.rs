//! The checks and limits that a client applies, for use by a program that forwards the claims of other processes to an
//! engine, as the lock service does.

use std::time::Duration;

pub use super::handoff::{disable_local_handoff, is_forwarding};
use crate::claim::Claim;
#[doc(hidden)]
pub use crate::client::admission::forwarded::{Limiter, Pass};
pub use crate::client::admission::window::{Admission, Entry, Ticket, Window};
#[doc(hidden)]
pub use crate::client::removals::{LATE_MAX, Orphan, Removals, may_join_late};
use crate::client::{Request, Terms};
use crate::engine::EngineInfo;
use crate::error::Result;
#[doc(hidden)]
pub use crate::lock::{
    STANDBY_COMPANION, find_holder, find_worker, finish_ended, hide_owner_id, work_companion,
};
use crate::route::Route;
pub use crate::util::refusal::{is_same_lock, refused};

/// Checks a claim as a [`Client`](crate::Client) would: against its route, or against `info` if it has no route. Returns the
/// claim's TTL, rounded up to the engine's granularity. `fenced` is the owner's declaration that the storage checks the
/// token.
///
/// # Errors
/// [`InvalidInput`](crate::ErrorKind::InvalidInput) or [`Unsupported`](crate::ErrorKind::Unsupported), with the rule that it breaks.
pub fn check(claim: &Claim, fenced: bool, route: Option<&Route>, info: &EngineInfo) -> Result<Duration> {
    let Claim { name, capacity, weight, ttl, at_least, meta, .. } = claim;
    let terms = Terms {
        ttl: Some(*ttl),
        at_least: *at_least,
        at_most: None,
        payload: meta.payload.clone(),
        fenced,
        may_reserve: true,
        ..Terms::default()
    };
    let request = Request { name, capacity: *capacity, weight: *weight, terms: &terms };
    request.check(route, info, *ttl).map(|(ttl, _)| ttl)
}
