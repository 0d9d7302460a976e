//! The lease: a view of a hold.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join_all;

use super::reservation::stop_work;
use crate::claim::ClaimId;
use crate::client::hold::{Hold, Phase, Releaser};
use crate::client::{Client, Started, closed};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::name::Name;
use crate::observe::What;
use crate::token::Token;

/// A view of a hold: its token, its remaining time, and notifications of its end. No method does I/O. Clones refer to
/// the same hold. Dropping a lease does not release the lock; only the guard does.
///
/// The lease of a [`Node`](super::Node) includes the holds on its [ancestors](Self::ancestors), and ends with the first of them.
///
/// # Fencing
/// A lease that was valid a moment ago may not be now, because the process can be paused between the check and a write.
/// Only a token that the storage checks protects data.
#[derive(Clone)]
pub struct Lease {
    client: Client,
    hold: Arc<Hold>,
    token: Token,
    /// The further holds that this lease includes: a node's ancestors, or the companion of work under a reservation.
    others: Option<Arc<[Self]>>,
    is_under_reservation: bool,
}

/// The combined state of a lease's holds.
#[derive(Clone, Copy)]
struct Status {
    held: bool,
    at_risk: bool,
    deadline: Moment,
}

impl Status {
    fn is_valid(self, now: Moment) -> bool {
        self.held && now < self.deadline
    }
}

impl Lease {
    pub(super) fn new(client: &Client, started: Started, fenced: bool) -> Self {
        started.hold.token_unread.store(fenced, Relaxed);
        Self {
            client: client.clone(),
            hold: started.hold,
            token: started.token,
            others: None,
            is_under_reservation: false,
        }
    }

    /// The lease of work under a reservation. Its companion is attached as an ancestor is.
    pub(super) fn under_reservation(client: &Client, started: Started, fenced: bool) -> Self {
        Self { is_under_reservation: true, ..Self::new(client, started, fenced) }
    }

    /// The client that owns this lease's own hold, and that hold.
    pub(super) const fn parts(&self) -> (&Client, &Arc<Hold>) {
        (&self.client, &self.hold)
    }

    /// Attaches the leases of a node's ancestors to this lease. The ancestors' tokens then count as read, so only this lease's
    /// own token can cause a `TokenUnread` event.
    pub(super) fn set_ancestors(&mut self, ancestors: Arc<[Self]>) {
        ancestors.iter().for_each(|ancestor| ancestor.hold.token_unread.store(false, Relaxed));
        self.others = Some(ancestors);
    }

    /// The fencing token.
    pub fn token(&self) -> Token {
        if self.hold.token_unread.load(Relaxed) {
            self.hold.token_unread.store(false, Relaxed);
        }
        self.token
    }

    /// Returns the token without marking it as read, so that it does not suppress a `TokenUnread` event.
    pub(super) const fn peek_token(&self) -> Token {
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

    /// The shared holds on the ancestors of a [`Node`](super::Node), root first. Empty for every other lock.
    pub fn ancestors(&self) -> &[Self] {
        if self.is_under_reservation { &[] } else { self.others() }
    }

    fn others(&self) -> &[Self] {
        self.others.as_deref().unwrap_or_default()
    }

    /// The mutex that excludes other work, if this is work under a reservation.
    fn companion(&self) -> Option<&Self> {
        self.others().first().filter(|_| self.is_under_reservation)
    }

    /// This lease's own hold, then its ancestors' from the parent to the root.
    fn holds(&self) -> impl Iterator<Item = &Arc<Hold>> {
        std::iter::once(self).chain(self.others().iter().rev()).map(|lease| &lease.hold)
    }

    fn status(&self) -> Status {
        self.holds().fold(Status { held: true, at_risk: false, deadline: Moment::NEVER }, |all, hold| {
            let state = hold.state();
            Status {
                held: all.held && matches!(state.phase, Phase::Held),
                at_risk: all.at_risk || state.at_risk,
                deadline: all.deadline.min(state.deadline),
            }
        })
    }

    /// When the hold ends unless it is renewed, on the client's clock.
    ///
    /// # Clock
    /// The deadline is on the boot-time clock. It counts from just before the latest successful renewal was sent, and
    /// allows for clock drift of 0.2 % of the TTL plus 2 ms.
    pub fn deadline(&self) -> Moment {
        self.status().deadline
    }

    /// How long the hold is valid without another renewal; zero once it is over.
    pub fn remaining(&self) -> Duration {
        let shared = self.client.shared();
        if shared.is_forked() {
            return Duration::ZERO;
        }
        let status = self.status();
        if status.held { status.deadline.since(shared.env.now()) } else { Duration::ZERO }
    }

    /// Whether the hold is valid now.
    pub fn is_valid(&self) -> bool {
        let shared = self.client.shared();
        !shared.is_forked() && self.holds().all(|hold| hold.is_valid(shared.env.now()))
    }

    /// Whether the hold is valid at `now` and not [at risk](Self::at_risk).
    pub(super) fn is_healthy(&self, now: Moment) -> bool {
        let status = self.status();
        status.is_valid(now) && !status.at_risk
    }

    /// When the client learned that the lock was granted.
    pub(super) fn started(&self) -> Moment {
        self.hold.state().started
    }

    /// Why the latest renewal failed, with the server's reason; `None` if it succeeded. After a loss, this is the cause.
    pub fn renewal_error(&self) -> Option<Error> {
        self.holds().find_map(|hold| hold.state().renewal_error.clone())
    }

    /// The length of the [maximum hold](crate::Mutex::at_most), with its extensions, if the hold has ended by reaching it.
    pub fn reached_limit(&self) -> Option<Duration> {
        let now = self.client.shared().env.now();
        self.hold.state().reached_limit(now)
    }

    /// The `Lost` error for the first of this lease's holds, its own or an ancestor's, that is no longer valid.
    pub(super) fn lost_error(&self) -> Error {
        let now = self.client.shared().env.now();
        self.holds().find(|hold| !hold.is_valid(now)).unwrap_or(&self.hold).lost()
    }

    /// Like [`is_valid`](Self::is_valid), with the reason.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the hold is no longer valid.
    pub fn check(&self) -> Result<()> {
        if self.client.shared().is_forked() {
            let message = "the lock belongs to the parent of this forked process";
            return Err(Error::new(ErrorKind::Lost, "hold", message).with_outcome(Outcome::Unknown));
        }
        if self.is_valid() { Ok(()) } else { Err(self.lost_error()) }
    }

    /// Moves the end of the [maximum hold](crate::Mutex::at_most) to `span` from now, unless it is already later. Work that
    /// calls this in each iteration keeps its lock while it makes progress, and loses it once it hangs. Without a maximum
    /// hold, this is the same as [`check`](Self::check).
    ///
    /// Only a renewal moves the [deadline](Self::deadline), so call this at least a round trip before the old limit.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the hold is no longer valid.
    pub fn extend(&self, span: Duration) -> Result<()> {
        self.check()?;
        let mut is_extended = true;
        self.update(|hold, now| is_extended &= hold.extend(span, now));
        if !is_extended {
            return Err(self.not_extended());
        }
        self.holds().for_each(|hold| self.client.shared().report(hold.key(), What::Extended));
        Ok(())
    }

    /// The error for an extension that failed because the hold, or a leader's term, has ended.
    pub(super) fn not_extended(&self) -> Error {
        self.check().err().unwrap_or_else(|| {
            let message = "the term has ended; stop its work, resign, and stand again";
            Error::new(ErrorKind::Lost, "extend", message)
                .with_outcome(Outcome::Unknown)
                .with("lock", self.name())
        })
    }

    /// Notes that a closure is about to run under the hold, so that a shutdown leaves the release to it. Fails as `Closed` if a
    /// shutdown came first.
    #[doc(hidden)]
    pub fn begin_work(&self) -> Result<()> {
        if self.holds().all(|hold| hold.assign(Releaser::Work)) { Ok(()) } else { Err(closed()) }
    }

    /// Marks the hold as unused, so that its minimum hold does not apply. Drop the guard next.
    #[doc(hidden)]
    pub fn disown(&self) {
        for hold in self.holds() {
            hold.state().delivered = false;
            hold.token_unread.store(false, Relaxed);
        }
    }

    /// Reports the hold to the observers as lost, although it may still be valid. This is for a hold whose work was stopped
    /// because it could not be renewed, or because the engine no longer has it. The hold's end is not reported a second
    /// time.
    #[doc(hidden)]
    pub fn report_lost(&self) {
        let shared = self.client.shared();
        shared.report_end(&self.hold, shared.env.now(), false);
    }

    /// Makes the hold end `span` plus `grace` from now. The last `grace` of that time is a leader's grace period.
    pub(super) fn limit(&self, span: Duration, grace: Duration) {
        self.update(|hold, now| hold.state().limit(span, grace, now));
    }

    /// Stops renewing the hold permanently, so that it ends at its deadline.
    pub(super) fn let_expire(&self) {
        self.update(|hold, now| hold.state().let_expire(now));
    }

    /// Changes each hold, and tells the driver when it is next due.
    fn update(&self, mut change: impl FnMut(&Hold, Moment)) {
        let shared = self.client.shared();
        for hold in self.holds() {
            change(hold, shared.env.now());
            shared.registry.reschedule(hold, hold.next_due());
        }
    }

    /// Releases the hold without waiting for the engine.
    pub(super) fn release_in_background(&self) {
        if let Some(companion) = self.companion() {
            return drop(stop_work(self, companion));
        }
        let shared = self.client.shared();
        self.holds().for_each(|hold| shared.release_in_background(hold, shared.env.now()));
    }

    /// Releases the hold, and waits for the engine to confirm it.
    pub(super) async fn release_and_wait(&self) -> Result<()> {
        if self.others.is_none() {
            return self.client.release(&self.hold).await;
        }
        if let Some(companion) = self.companion() {
            return stop_work(self, companion).await;
        }
        let mut releases = Vec::new();
        for hold in self.holds() {
            releases.push(self.client.release(hold));
        }
        self.check().and(loss_first(join_all(releases).await))
    }

    /// Resolves when the hold is over: lost, past its deadline, or released.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) {
        self.until(|_| false).await;
    }

    /// Resolves when half of the lease has passed without a renewal, or when the hold is over. It gives no advance
    /// notice of the end of a [maximum hold](crate::Mutex::at_most).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn at_risk(&self) {
        self.until(|status| status.at_risk).await;
    }

    /// Resolves when the deadline is later than `than`, or when the hold is over.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn renewed(&self, than: Moment) {
        self.until(|status| status.deadline > than).await;
    }

    /// Resolves when `condition` is true or the hold is over. Both are checked after every change and at the deadline.
    async fn until(&self, condition: impl Fn(Status) -> bool) {
        let shared = self.client.shared();
        while !shared.is_forked() {
            // Create the `Notified` futures before reading the status. Each receives `notify_waiters` from its creation on,
            // so no change is missed.
            let mut own = pin!(self.hold.changed.notified());
            let mut others: Vec<_> =
                self.others().iter().map(|lease| Box::pin(lease.hold.changed.notified())).collect();
            self.holds().for_each(|hold| hold.state().watched = true);
            let status = self.status();
            if !status.is_valid(shared.env.now()) || condition(status) {
                return;
            }
            let changed = poll_fn(|cx| {
                let other = others.iter_mut().any(|other| other.as_mut().poll(cx).is_ready());
                if other { Poll::Ready(()) } else { own.as_mut().poll(cx) }
            });
            shared.env.clock.in_time(status.deadline, changed).await;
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

/// Combines the results of several releases. A loss takes precedence, because the work may have overlapped with another holder's.
pub(super) fn loss_first(results: Vec<Result<()>>) -> Result<()> {
    let errors = results.into_iter().filter_map(Result::err);
    errors.min_by_key(|error| error.kind() != ErrorKind::Lost).map_or(Ok(()), Err)
}
