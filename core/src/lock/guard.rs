//! Guards and leases.

use std::fmt;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::Under;
use crate::claim::ClaimId;
use crate::client::hold::{Hold, Phase};
use crate::client::{Client, Started};
use crate::clock::Moment;
use crate::error::{Error, Result};
use crate::name::Name;
use crate::token::Token;

/// How a lock is held. A fence needs the mode with the token, because it treats readers and writers differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// By one holder.
    Exclusive,
    /// By any number of readers.
    Shared,
}

/// A view of a hold: its token, its remaining time, and notifications of its end. No method does I/O. Clones refer to
/// the same hold. Dropping a lease does not release the lock; only the guard does.
///
/// # Fencing
/// A lease that was valid a moment ago may not be now, because the process can be paused between the check and a write.
/// Only a token that the storage checks protects data.
#[derive(Clone)]
pub struct Lease {
    client: Client,
    hold: Arc<Hold>,
    token: Token,
}

impl Lease {
    pub(super) fn new(client: &Client, started: Started, fenced: bool) -> Self {
        started.hold.token_unread.store(fenced, Relaxed);
        Self { client: client.clone(), hold: started.hold, token: started.token }
    }

    /// The fencing token.
    pub fn token(&self) -> Token {
        if self.hold.token_unread.load(Relaxed) {
            self.hold.token_unread.store(false, Relaxed);
        }
        self.token
    }

    /// The lock's name.
    pub fn name(&self) -> &Name {
        &self.hold.key().name
    }

    /// The claim's id, as `inspect` shows it.
    pub fn id(&self) -> ClaimId {
        self.hold.key().id
    }

    /// When the hold ends unless it is renewed, on the client's clock.
    ///
    /// # Clock
    /// The deadline is on the boot-time clock. It counts from just before the latest successful renewal was sent, and
    /// allows for clock drift of 0.2 % of the TTL plus 2 ms.
    pub fn deadline(&self) -> Moment {
        self.hold.state().deadline
    }

    /// How long the hold is valid without another renewal; zero once it is over.
    pub fn remaining(&self) -> Duration {
        if self.client.shared().is_forked() {
            return Duration::ZERO;
        }
        let state = self.hold.state();
        if matches!(state.phase, Phase::Held) {
            state.deadline.since(self.client.shared().env.now())
        } else {
            Duration::ZERO
        }
    }

    /// Whether the hold is valid now.
    pub fn is_valid(&self) -> bool {
        let shared = self.client.shared();
        !shared.is_forked() && self.hold.is_valid(shared.env.now())
    }

    /// Why the latest renewal failed, with the server's reason; `None` if it succeeded. After a loss, this is the cause.
    pub fn renewal_error(&self) -> Option<Error> {
        self.hold.state().renewal_error.clone()
    }

    pub(super) fn lost_error(&self) -> Error {
        self.hold.lost()
    }

    /// Marks the hold as unused, so that its minimum hold does not apply. Drop the guard next.
    #[doc(hidden)]
    pub fn disown(&self) {
        self.hold.state().taken = false;
        self.hold.token_unread.store(false, Relaxed);
    }

    /// Resolves when the hold is over: lost, past its deadline, or released.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) {
        self.until(|state, now| !matches!(state.phase, Phase::Held) || now >= state.deadline).await;
    }

    /// Resolves when half of the lease has passed without a renewal, or when the hold is over.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn at_risk(&self) {
        self.until(|state, now| {
            !matches!(state.phase, Phase::Held) || state.at_risk || now >= state.deadline
        })
        .await;
    }

    /// Resolves when the deadline is later than `than`, or when the hold is over.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn renewed(&self, than: Moment) {
        self.until(|state, now| {
            !matches!(state.phase, Phase::Held) || state.deadline > than || now >= state.deadline
        })
        .await;
    }

    /// Resolves when `so` is true. It is checked after every change and at the deadline.
    async fn until(&self, so: impl Fn(&crate::client::hold::State, Moment) -> bool) {
        while !self.client.shared().is_forked() {
            let mut changed = pin!(self.hold.changed.notified());
            changed.as_mut().enable();
            let deadline = {
                let mut state = self.hold.state();
                state.watched = true;
                if so(&state, self.client.shared().env.now()) {
                    return;
                }
                state.deadline
            };
            tokio::select! {
                biased;
                () = changed => {}
                () = self.client.shared().env.clock.sleep_until(deadline) => {}
            }
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("name", self.name())
            .field("token", &self.token)
            .field("remaining", &self.remaining())
            .finish_non_exhaustive()
    }
}

/// A held mutex, or read or write access to a reader/writer lock. It dereferences to its [`Lease`]. Dropping it
/// releases the lock in the background; use [`release`](Self::release) to wait for confirmation.
///
/// The release of a dropped guard needs the runtime. Before `main` returns, await [`release`](Self::release) or
/// [`Client::shutdown`], or the lock may stay taken until its TTL ends.
#[must_use = "the lock is released as soon as its guard is dropped"]
pub struct Guard {
    mode: Mode,
    held: Held,
}

/// Held permits of a semaphore. The token orders grants, but cannot be used with a fence, because several permits are
/// valid at once.
#[must_use = "the permit is released as soon as it is dropped"]
pub struct Permit {
    held: Held,
}

/// A lease that is released on drop.
struct Held {
    lease: Lease,
    /// Set once `release` has started, so that `drop` does nothing.
    relieved: bool,
}

impl Held {
    fn new(lease: Lease) -> Self {
        Self { lease, relieved: false }
    }

    /// Releases the hold. Do not use `self` afterwards.
    async fn release(&mut self) -> Result<()> {
        self.relieved = true;
        self.lease.client.release(&self.lease.hold).await
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.relieved {
            return;
        }
        let shared = self.lease.client.shared();
        shared.let_go(&self.lease.hold, shared.env.now());
    }
}

impl Guard {
    pub(super) fn new(mode: Mode) -> impl FnOnce(Lease) -> Self {
        move |lease| Self { mode, held: Held::new(lease) }
    }

    /// Ends the hold at most `span` from now.
    pub(super) fn limit(&self, span: Duration) {
        self.client.shared().limit(&self.hold, span);
    }

    /// Exclusive or shared.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Releases the lock and waits for the engine to confirm it.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the hold had already ended, so the work may have overlapped with another
    /// holder's. Otherwise the engine's error; the release is then retried in the background until the TTL has passed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the release continues in the background.
    pub async fn release(mut self) -> Result<()> {
        self.held.release().await
    }
}

impl Permit {
    pub(super) fn new(lease: Lease) -> Self {
        Self { held: Held::new(lease) }
    }

    /// Releases the lock and waits for the engine to confirm it.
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

/// Implements `Under` for a guard type.
macro_rules! under {
    ($guard:ident) => {
        impl Under for $guard {
            type Leases = Lease;

            fn leases(&self) -> Lease {
                self.held.lease.clone()
            }

            async fn over(&self) -> Error {
                self.lost().await;
                self.lost_error()
            }

            fn check(&self) -> Result<()> {
                if self.is_valid() { Ok(()) } else { Err(self.lost_error()) }
            }

            async fn let_go(self) -> Result<()> {
                self.release().await
            }
        }
    };
}
under!(Guard);
under!(Permit);

impl Deref for Guard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.held.lease
    }
}

impl Deref for Permit {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.held.lease
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&self.mode).field(&self.held.lease).finish()
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Permit").field(&self.held.lease).finish()
    }
}
