//! What a [`Refusal`] means for the caller.

use crate::claim::{CAPACITY_MAX, Claim};
use crate::engine::Refusal;
use crate::error::{Error, ErrorKind};

/// Whether the claim asks for a mutex while the name is in use as a reader/writer lock, or for a write lock while the name is
/// in use as a mutex. `current` is the capacity of the lock's queue. Unless the engine has
/// [`separate_kinds`](crate::EngineInfo::separate_kinds), such a claim may join again with the capacity `current`.
pub fn is_same_lock(claim: &Claim, current: u32) -> bool {
    claim.weight == claim.capacity
        && matches!((claim.capacity, current), (1, CAPACITY_MAX) | (CAPACITY_MAX, 1))
}

/// The error for a claim that the engine has refused.
pub fn refused(claim: &Claim, why: &Refusal) -> Error {
    let (kind, message) = match why {
        Refusal::Capacity { current } => {
            let mut message = format!(
                "the lock is in use as {}, but it was asked for as {}; all users of a name must agree",
                kind_of(*current),
                kind_of(claim.capacity)
            );
            if [*current, claim.capacity].iter().all(|capacity| (2..CAPACITY_MAX).contains(capacity)) {
                message.push_str("; docs/semaphores.md shows how to change a limit that is in use");
            }
            (ErrorKind::Refused, message)
        }
        Refusal::QueueFull { max } => {
            (ErrorKind::QueueFull, format!("the lock's queue is full at {max} claims; retry later"))
        }
        Refusal::Busy => (ErrorKind::Refused, "the lock is busy; wait for it, or try again later".into()),
    };
    Error::new(kind, "lock", message)
}

/// The kind of lock that has this capacity, for messages.
fn kind_of(capacity: u32) -> String {
    match capacity {
        1 => "a mutex".into(),
        CAPACITY_MAX => "a reader/writer lock".into(),
        n => format!("a semaphore of {n}"),
    }
}
