//! Requests for a reservation, which is a claim that outlasts its client, and that any client may renew.

use std::convert::Infallible;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::claim::{Claim, ClaimRef, Meta, Refresh, WAITING_TTL_MAX};
use crate::client::hold::{Hold, Reported, State, Timing};
use crate::client::leave::Leaving;
use crate::client::{Client, Shared, Started, TTL_DEFAULT, closed, no_answer, unanswered};
use crate::clock::Moment;
use crate::engine::{Reply, Standing};
use crate::error::{Error, Outcome, Result};
use crate::lock::finish_ended;
use crate::name::Name;
use crate::observe::What;
use crate::token::Token;
use crate::util::backoff::Backoff;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// How long the first waiter waits before it looks for a reservation whose end nobody has finished.
pub const FINISH_AFTER: Duration = Duration::from_secs(3);
/// Each claim ahead adds this much, so that the waiters of a long queue that moves do not list it.
const FINISH_DELAY_PER_CLAIM: Duration = Duration::from_millis(100);

impl Client {
    /// Repeats a request that fails with a transient error, for up to the default TTL.
    pub(crate) async fn persistently<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let (clock, mut backoff) = (self.clock(), BACKOFF);
        let (until, mut may_have_applied) = (clock.now() + TTL_DEFAULT, false);
        loop {
            match request().await {
                Err(error) if error.is_transient() && clock.now() < until => {
                    may_have_applied |= error.outcome() == Outcome::Unknown;
                }
                Err(error) if may_have_applied => return Err(error.with_outcome(Outcome::Unknown)),
                result => return result,
            }
            clock.sleep_until(clock.now() + backoff.next_delay()).await;
        }
    }

    /// Waits until this client's claims on a lock have left its queue, but only for a few seconds.
    pub(crate) async fn await_withdrawals(&self, name: &Name) {
        let shared = self.shared();
        if let Some(withdrawn) = shared.releases.end(name, &shared.env, WAITING_TTL_MAX) {
            withdrawn.await;
        }
    }

    /// Runs beside a waiter with `ahead` claims before it, and frees the lock if a reservation among them has been ended by a caller
    /// that then failed. The lock service does that for its own waiters.
    pub(super) async fn finish_reservations(&self, name: &Name, ahead: u32, until: Moment) -> Infallible {
        let (clock, info) = (self.clock(), self.info());
        let interval = (FINISH_AFTER + FINISH_DELAY_PER_CLAIM * ahead.saturating_sub(1)).min(TTL_DEFAULT);
        let mut may_be_ahead = info.at_least && !info.is_service && !name.is_companion();
        while may_be_ahead && clock.now() + interval < until {
            clock.sleep_until(clock.now() + interval).await;
            may_be_ahead = self.finish_once(name).await.unwrap_or_else(|error| error.is_transient());
        }
        std::future::pending().await
    }

    /// The future is boxed, because it acquires a lock itself.
    fn finish_once<'a>(&'a self, name: &'a Name) -> BoxFuture<'a, Result<bool>> {
        Box::pin(finish_ended(self, name))
    }

    /// Renews a claim that is not in the registry, and retries transient failures until `until`. Returns when the answered request
    /// was sent, and its answer. If that is `Held`, it has the whole `ttl`.
    pub(crate) async fn prolong(
        &self,
        claim: &ClaimRef,
        ttl: Duration,
        until: Moment,
    ) -> Result<(Moment, Standing)> {
        let (clock, request) = (self.clock(), Refresh { claim: claim.clone(), ttl, raise: None });
        let (mut backoff, mut failure) = (BACKOFF, None::<Error>);
        while clock.now() < until {
            let sent = clock.now();
            let call = self.call("renew", async {
                let mut answers = self.engine().refresh(slice::from_ref(&request)).await;
                answers.pop().unwrap_or_else(|| Err(no_answer("renew")))
            });
            match clock.in_time(until, call).await {
                // After a local handoff, the server renews the claim only as a waiter until it has the predecessor's release.
                Some(Ok(Standing::Held { ttl: granted, .. })) if granted < ttl => {}
                Some(Ok(standing)) => return Ok((sent, standing)),
                Some(Err(error)) if error.is_transient() => failure = Some(error),
                Some(Err(error)) => return Err(error),
                None => break,
            }
            clock.sleep_until(until.min(clock.now() + backoff.next_delay())).await;
        }
        Err(failure.unwrap_or_else(|| unanswered("renew")).with_outcome(Outcome::Unknown))
    }

    /// Makes the driver renew a reservation, which the engine has just confirmed with `answer`. The hold's end leaves the claim in
    /// the engine. Each renewal asks for `margin` more than the lease. `token` is the one that the caller knows.
    pub(crate) fn adopt(
        &self,
        ClaimRef { name, id }: ClaimRef,
        (sent, answer): (Moment, Standing),
        (ttl, margin, at_most): (Duration, Duration, Option<Duration>),
        token: Token,
    ) -> Result<Started> {
        let (shared, at_least, meta) = (self.shared(), Duration::ZERO, Meta::default());
        let claim = Claim { name, id, capacity: 1, weight: 1, ttl, at_least, raise: None, meta };
        let (mut timing, now) = (Timing::of(&claim, at_most), shared.env.now());
        timing.margin = margin;
        let mut state =
            State::first(&timing.without_margin(answer), (sent, now), &timing, &shared.rules, None)
                .ok_or_else(|| unanswered("renew").with("lock", &claim.name))?;
        state.keeps_claim = true;
        let hold = Hold::new(claim, timing, state);
        if !shared.registry.insert(&hold, hold.next_due()) {
            return Err(closed());
        }
        shared.report_begin(&hold, What::Acquired { token, waited: now.since(sent) }, Reported::Holds);
        Ok(Started { hold, token })
    }

    /// Makes the driver renew this claim at once. Returns false unless this client has [adopted](Self::adopt) it, and still holds it.
    pub(crate) fn renew_now(&self, claim: &ClaimRef) -> bool {
        let (registry, now) = (&self.shared().registry, self.clock().now());
        let is_adopted = |hold: &Arc<Hold>| hold.key() == claim && hold.state().keeps_claim;
        let hold = registry.held(now).into_iter().find(is_adopted);
        hold.inspect(|hold| registry.reschedule(hold, hold.refresh_now(now))).is_some()
    }
}

impl Shared {
    /// Makes the driver remove a reservation of this duration, whose caller has not received it.
    pub(crate) fn evict(&self, hold: &Arc<Hold>, span: Duration) {
        if !self.is_forked() {
            self.leave(Leaving::withdrawal(hold.key().clone(), (Duration::ZERO, span), self.env.now()));
            hold.state().delivered = false;
            self.unregister(hold);
        }
    }

    /// Takes a claim with an owner id out of the queue. No `leave` may do that, because the claim may have been granted, and another
    /// call may be working under it. A try leaves the queue only if the claim is still waiting. `join` is the claim's request, if that
    /// has not been answered yet.
    pub(super) fn step_aside(&self, claim: Claim, join: Option<Reply<Standing>>) {
        if self.is_forked() {
            return;
        }
        let (engine, clock) = (Arc::clone(&self.engine), Arc::clone(&self.env.clock));
        let release = self.releases.begin(&claim.key());
        let requests = async move {
            let is_queued = match join {
                Some(join) => matches!(join.await[..], [Ok(Standing::Queued { .. })]),
                None => true,
            };
            if is_queued {
                engine.try_claim(&[claim]).await;
            }
        };
        self.defer(Box::pin(async move {
            clock.in_time(clock.now() + WAITING_TTL_MAX, requests).await;
            drop(release);
        }));
    }
}

/// A waiting claim with an owner id, which [steps aside](Shared::step_aside) when this is dropped.
pub(super) struct OwnedWaiter<'a>(pub(super) &'a Shared, pub(super) Option<Claim>);

impl Drop for OwnedWaiter<'_> {
    fn drop(&mut self) {
        if let Some(claim) = self.1.take() {
            self.0.step_aside(claim, None);
        }
    }
}
