//! Guards: leases that are released when they are dropped.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use super::{Lease, PoolGuard, Term, WorkGuard};
use crate::error::{Error, Result};

/// How a lock is held. A fence needs the mode with the token, because it treats readers and writers differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// By a single holder: a mutex or a writer.
    Exclusive,
    /// By any number of readers.
    Shared,
}

/// A held mutex or [`Node`](super::Node), or read or write access to a reader/writer lock. It dereferences to its [`Lease`].
/// Dropping it releases the lock in the background; use [`release`](Self::release) to wait for confirmation.
///
/// The release of a dropped guard needs the runtime. Before `main` returns, await [`release`](Self::release) or
/// [`Client::shutdown`](crate::Client::shutdown), or the lock may stay taken until its TTL ends.
#[must_use = "the lock is released as soon as its guard is dropped"]
pub struct Guard {
    mode: Mode,
    held: Ownership,
}

enum Ownership {
    Sole(Held),
    /// A cached read claim, which is released with its last owner.
    Joint(Arc<Held>),
}

/// Held permits of a semaphore. The token orders grants, but cannot be used with a fence, because several permits are
/// valid at once.
#[must_use = "the permit is released as soon as it is dropped"]
pub struct Permit {
    held: Held,
}

/// A lease that is released on drop.
#[derive(Debug)]
pub(super) struct Held {
    lease: Lease,
    /// Set once `release` has started or another `Held` has taken the lease over, so that `drop` does nothing.
    skip_release: bool,
}

impl Held {
    pub(super) fn new(lease: Lease) -> Self {
        Self { lease, skip_release: false }
    }

    /// Takes over the holds on the ancestors of a hierarchy's node, so that they are released together with this hold on the
    /// node.
    pub(super) fn with_ancestors(mut self, ancestors: Vec<Self>) -> Self {
        if !ancestors.is_empty() {
            let take_over = |mut ancestor: Self| {
                ancestor.skip_release = true;
                ancestor.lease.clone()
            };
            self.lease.set_ancestors(ancestors.into_iter().map(take_over).collect());
        }
        self
    }

    /// Releases the hold. Do not use `self` afterwards.
    pub(super) async fn release(&mut self) -> Result<()> {
        self.skip_release = true;
        self.lease.release_and_wait().await
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if !self.skip_release {
            self.lease.release_in_background();
        }
    }
}

impl Guard {
    pub(super) fn new(mode: Mode) -> impl FnOnce(Lease) -> Self {
        move |lease| Self::sole(mode, Held::new(lease))
    }

    pub(super) fn sole(mode: Mode, held: Held) -> Self {
        Self { mode, held: Ownership::Sole(held) }
    }

    /// Creates the guard for one of the readers that share a cached claim.
    pub(super) fn joint(held: Arc<Held>) -> Self {
        Self { mode: Mode::Shared, held: Ownership::Joint(held) }
    }

    /// Whether the lock is held in exclusive or shared mode.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Releases the lock and waits for the engine to confirm it. A [cached](super::RwLock::cached) read does no I/O here,
    /// unless it is the last user of a claim that has left the cache.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the hold had already ended or the engine finds it missing, so the work may have
    /// overlapped with another holder's. Otherwise the engine's error; the release is then retried in the background until the TTL has passed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the release continues in the background.
    pub async fn release(self) -> Result<()> {
        let mut held = match self.held {
            Ownership::Sole(held) => held,
            Ownership::Joint(held) => match Arc::try_unwrap(held) {
                Ok(last) => last,
                Err(held) => return held.check(),
            },
        };
        held.release().await
    }
}

impl Permit {
    pub(super) fn new(lease: Lease) -> Self {
        Self { held: Held::new(lease) }
    }

    /// Releases the permits and waits for the engine to confirm it.
    ///
    /// # Errors
    /// As [`Guard::release`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the release continues in the background.
    pub async fn release(mut self) -> Result<()> {
        self.held.release().await
    }
}

/// Implements `WorkGuard` for a guard type.
macro_rules! impl_work_guard {
    ($guard:ident, $leases:ty, $get:expr) => {
        impl WorkGuard for $guard {
            type Leases = $leases;

            fn begin(&self) -> Result<$leases> {
                self.begin_work().map(|()| $get(self))
            }

            async fn wait_for_loss(&self) -> Error {
                self.lost().await;
                self.lost_error()
            }

            fn check(&self) -> Result<()> {
                Lease::check(self)
            }

            async fn release_guard(self) -> Result<()> {
                self.release().await
            }
        }
    };
}
impl_work_guard!(Guard, Lease, Lease::clone);
impl_work_guard!(Permit, Lease, Lease::clone);
impl_work_guard!(PoolGuard, (String, Lease), |held: &Self| (held.member().to_owned(), Lease::clone(held)));

/// A guard or a term, async or blocking, which converts into a fence's `Sequencer`. Not part of the stable API.
pub trait AsHold {
    /// Returns the lease, and whether the lock is held in exclusive or shared mode.
    fn as_hold(&self) -> (&Lease, Mode);
}

impl AsHold for Guard {
    fn as_hold(&self) -> (&Lease, Mode) {
        (self, self.mode)
    }
}

impl AsHold for PoolGuard {
    fn as_hold(&self) -> (&Lease, Mode) {
        (self, Mode::Exclusive)
    }
}

impl AsHold for Term {
    fn as_hold(&self) -> (&Lease, Mode) {
        (self, Mode::Exclusive)
    }
}

impl Deref for Held {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

impl Deref for Guard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        match &self.held {
            Ownership::Sole(held) => held,
            Ownership::Joint(held) => held,
        }
    }
}

impl Deref for Permit {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.held
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&self.mode).field(&**self).finish()
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Permit").field(&**self).finish()
    }
}
