//! A process's role in an election, and the stream that reports it.

use std::fmt;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use tokio::sync::watch;

use super::Leader;
use crate::error::{Error, Result};
use crate::lock::Lease;
use crate::sync::Unpoisoned;
use crate::token::Token;
use crate::util::outage::Cause;

/// A process's role in an [`Election`](super::Election). `Follower` and `Candidate` contain the leader that the process saw
/// last, or `None` if there is no leader or it is not known.
#[derive(Clone, Debug)]
pub enum Role {
    /// The process is not a candidate: it only watches, has resigned, or has just lost the lead.
    Follower(Option<Leader>),
    /// The process is waiting in the election's queue.
    Candidate(Option<Leader>),
    /// The process is the leader.
    Leader(Term),
}

impl Role {
    /// The leader, which may be this process.
    pub fn leader(&self) -> Option<Leader> {
        match self {
            Self::Follower(leader) | Self::Candidate(leader) => leader.clone(),
            Self::Leader(term) => Some(Leader {
                address: Arc::clone(&term.address),
                owner: Arc::clone(&term.owner),
                token: term.token(),
            }),
        }
    }

    /// The number of the current term, which is the leader's token.
    pub fn term(&self) -> Option<Token> {
        self.leader().map(|leader| leader.token)
    }
}

/// One period in which this process leads. It dereferences to the leader's [`Lease`], whose token is the term's number. Dropping
/// it does not resign.
///
/// A term that cannot be renewed ends one [grace period](super::Election::grace) before its lease does. Start work only while
/// [`is_current`](Self::is_current) is true, and finish it while the lease [is valid](Lease::is_valid).
#[derive(Clone, Debug)]
pub struct Term {
    pub(super) lease: Lease,
    pub(super) address: Arc<str>,
    pub(super) owner: Arc<str>,
    /// A channel that is closed when the leader steps down. Nothing is ever sent on it.
    pub(super) open: watch::Receiver<()>,
    pub(super) grace: Duration,
    /// Whether the lease has ever been seen within its grace period. A late renewal must not revive the term.
    pub(super) expired: Arc<AtomicBool>,
}

impl Term {
    /// Whether this process still leads. Once false, it stays false. It reads the clock, so it is correct even if the process
    /// was paused.
    pub fn is_current(&self) -> bool {
        let is_expiring = self.lease.remaining() <= self.grace;
        !self.expired.fetch_or(is_expiring, Relaxed) && !is_expiring && self.open.has_changed().is_ok()
    }

    /// Moves the term's [limit](super::Election::at_most) to `span` from now; see [`Lease::extend`].
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the term is no longer [current](Self::is_current), also during its grace period.
    pub fn extend(&self, span: Duration) -> Result<()> {
        if self.is_current() { self.lease.extend(span) } else { Err(self.lease.not_extended()) }
    }

    /// Resolves when the leader has stepped down, resigned or lost its lease.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ended(&self) {
        let mut open = self.open.clone();
        tokio::select! {
            biased;
            _ = open.changed() => {}
            () = self.lease.lost() => {}
        }
    }
}

impl Deref for Term {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

/// A role, and the error that is preventing updates to it, if any.
#[derive(Clone, Debug)]
pub(super) struct Status {
    pub(super) role: Role,
    pub(super) outage: Option<Error>,
}

impl Status {
    /// Whether a stream that has reported `self` need not report `next`.
    pub(super) fn is_same(&self, next: &Self) -> bool {
        let same_role = match (&self.role, &next.role) {
            (Role::Follower(a), Role::Follower(b)) | (Role::Candidate(a), Role::Candidate(b)) => a == b,
            _ => false,
        };
        same_role && self.outage.as_ref().map(Cause::of) == next.outage.as_ref().map(Cause::of)
    }
}

/// A stream of a process's [`Role`]: first the current one, then each change. A consumer that falls behind gets only the latest.
/// An error is always the last item.
#[must_use = "a stream does nothing unless it is polled"]
pub struct Roles {
    /// The mutex is never locked. It makes the stream `Sync`.
    statuses: Mutex<BoxStream<'static, Result<Status>>>,
    outage: Option<Error>,
}

impl Roles {
    pub(super) fn new(statuses: impl Stream<Item = Result<Status>> + Send + 'static) -> Self {
        Self { statuses: Mutex::new(statuses.fuse().boxed()), outage: None }
    }

    /// Waits for the next role. Returns `None` when the stream has ended.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Role>> {
        StreamExt::next(self).await
    }

    /// The error that was being retried when the latest role was reported. If there is one, that role's leader may be
    /// out of date. The role of a follower or candidate is reported again when an outage begins, has a new cause, or ends.
    pub fn outage(&self) -> Option<&Error> {
        self.outage.as_ref()
    }
}

impl Stream for Roles {
    type Item = Result<Role>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let status = ready!(self.statuses.get_mut().unpoisoned().poll_next_unpin(cx));
        Poll::Ready(status.map(|status| {
            let Status { role, outage } = status?;
            self.outage = outage;
            Ok(role)
        }))
    }
}

impl fmt::Debug for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Roles").field("outage", &self.outage).finish_non_exhaustive()
    }
}
