//! Work under a reservation. The worker holds a companion mutex, and renews the reservation as if it were its own claim.
//!
//! A worker takes the companion and then renews the reservation. A caller that ends the reservation revokes it and then reads the
//! companion. So either the worker's renewal fails and no work starts, or that caller sees the worker and does not free the lock yet.
//! The worker in turn releases the companion and then reads the reservation, so at least one of the two frees the lock.

use std::time::Duration;

use tokio::sync::oneshot;

use super::by_token::{Listed, Reservation};
use crate::claim::{Manner, WAITING_TTL_MAX};
use crate::client::hold::Releaser;
use crate::client::{Request, Terms, closed};
use crate::engine::{ClaimView, Query};
use crate::error::{ErrorKind, Outcome, Result};
use crate::lock::guard::Held;
use crate::lock::{Guard, Lease, Mode, acquire, timeout};
use crate::name::Name;
use crate::token::Token;

/// How often a caller that has ended a reservation checks whether the work under it has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The record engines expire a reservation by the server's clock, which no other lease on them relies on without this margin.
const CLOCK_MARGIN: Duration = Duration::from_secs(5 * 60);

/// The mutex that the workers under a reservation hold, with its token as their payload; `None` if its name would be too long. Only
/// a permit's has the token in its name, because some engines keep a record for each name.
pub fn work_companion(name: &Name, token: Token, is_whole: bool) -> Option<Name> {
    name.companion(&if is_whole { "work".into() } else { format!("work-{token}") })
}

/// The worker under the reservation with this token, among the claims of its [`work_companion`].
pub fn find_worker(claims: &[ClaimView], token: Token) -> Option<&ClaimView> {
    let token = token.to_string();
    claims.iter().find(|claim| claim.token.is_some() && claim.meta.text() == Some(&token))
}

impl Reservation<'_> {
    pub(super) async fn work(&self, terms: &Terms, wait: Duration) -> Result<Guard> {
        let (ttl, at_most) = self.client.terms(Request { name: self.name, capacity: 1, weight: 1, terms })?;
        let listed = self.renewable().await?;
        let name = work_companion(self.name, self.token, listed.is_whole).ok_or_else(|| {
            let why = "the name is too long for work under a reservation; use at most 240 bytes, or 223 for a semaphore";
            self.error(ErrorKind::InvalidInput, why)
        })?;
        let payload = Some(self.token.to_string().into());
        let own = Terms { at_least: Duration::ZERO, at_most: None, payload, ..terms.clone() };
        let request = Request { name: &name, capacity: 1, weight: 1, terms: &own };
        let mut companion =
            acquire(self.client, request, timeout(wait), Held::new).await?.ok_or_else(|| {
                self.error(
                    ErrorKind::Busy,
                    "other work is running under the reservation; wait until it has finished",
                )
            })?;
        let route = self.client.route(self.name)?;
        let info = route.as_ref().map_or(self.client.info(), |route| &route.info);
        let margin = if info.keeps_dead_claims { CLOCK_MARGIN } else { Duration::ZERO };
        let margin = margin.min(info.reservation_max.saturating_sub(ttl));
        let answer = match self.renew(&listed, ttl + margin).await {
            Err(error) if error.kind() == ErrorKind::Lost => {
                drop(self.leave_work(&mut companion, None).await);
                return Err(error);
            }
            answer => answer?,
        };
        let hold = self.client.adopt(listed.key, answer, (ttl, margin, at_most), self.token)?;
        let held = Held::new(Lease::under_reservation(self.client, hold, terms.fenced))
            .with_ancestors(vec![companion]);
        Ok(Guard::sole(if listed.is_whole { Mode::Exclusive } else { Mode::Shared }, held))
    }

    /// Releases the companion, and then frees the lock if the reservation has been ended and no other work runs under it. `ended` is
    /// the reservation if it was seen revoked while the companion was held. No later holder of the companion can start work then, and
    /// that holder may be dead, so the lock is not left for it to free.
    async fn leave_work(&self, companion: &mut Held, ended: Option<Listed>) -> Result<()> {
        let released = companion.release().await;
        let free = async {
            if let Some(listed) = ended {
                return self.remove(&listed, Manner::Evict).await;
            }
            let Some(listed) = self.find().await?.filter(|listed| listed.claim.revoked) else {
                return Ok(());
            };
            match self.worker(companion.name()).await? {
                Some(_) => Ok(()),
                None => self.remove(&listed, Manner::Evict).await,
            }
        };
        // If the engine has not answered, the caller that has ended the reservation frees the lock.
        self.briefly(free).await.and(released)
    }

    /// Gives a request a few seconds. A timeout is no error.
    async fn briefly(&self, request: impl Future<Output = Result<()>>) -> Result<()> {
        let clock = self.client.clock();
        clock.in_time(clock.now() + WAITING_TTL_MAX, request).await.unwrap_or(Ok(()))
    }

    async fn worker(&self, companion: &Name) -> Result<Option<ClaimView>> {
        let queue = self.client.inspect(Query::exactly(companion)).await?.queue(companion);
        Ok(queue.and_then(|queue| find_worker(&queue.claims, self.token).cloned()))
    }

    /// Waits until no work runs under a revoked reservation. Returns false at once if the worker is this client, because the caller
    /// may be that work itself. The release of its guard then frees the lock.
    pub(super) async fn await_work(&self, listed: &Listed) -> Result<bool> {
        let Some(name) = work_companion(self.name, self.token, listed.is_whole) else { return Ok(true) };
        if self.client.renew_now(&listed.key) {
            return Ok(false);
        }
        let (clock, mut limit) = (self.client.clock(), None);
        loop {
            let Some(worker) = self.worker(&name).await? else { return Ok(true) };
            // A live worker learns of the end within a third of its TTL, and if it dies then, its claim lasts for another TTL.
            let now = clock.now();
            if now >= *limit.get_or_insert(now + worker.ttl_left * 2 + WAITING_TTL_MAX) {
                let why = "the reservation has been ended, but the work under it has not stopped; the lock is freed when it stops, \
                           so end the reservation again only if that worker dies";
                return Err(self.error(ErrorKind::Busy, why).with("worker", &worker.meta.owner));
            }
            clock.sleep_until(now + POLL_INTERVAL).await;
        }
    }
}

/// Releases the lease of work under a reservation, and frees the lock if the reservation has been ended. The driver does that, so
/// the caller need not await the result.
pub(in crate::lock) fn stop_work(
    lease: &Lease,
    companion: &Lease,
) -> impl Future<Output = Result<()>> + Send + use<> {
    let ((client, hold), (sender, result)) = (lease.parts(), oneshot::channel());
    let (shared, checked) = (client.shared(), lease.check());
    if !shared.is_forked() {
        // A shutdown must not release the companion first, because the reservation could then be removed before `finish` finds it.
        companion.parts().1.assign(Releaser::Work);
        shared.release_in_background(hold, shared.env.now());
        let (lease, companion) = (lease.clone(), Held::new(companion.clone()));
        shared.defer(Box::pin(async move { drop(sender.send(finish(&lease, companion).await)) }));
    }
    async move {
        let finished = result.await.unwrap_or_else(|_| Err(closed()));
        checked.and(finished)
    }
}

async fn finish(lease: &Lease, mut companion: Held) -> Result<()> {
    let (client, _) = lease.parts();
    let reservation = Reservation { client, name: lease.name(), token: lease.peek_token() };
    // This comes first, because once the companion is free, a caller that has ended the reservation may remove it.
    let mut ended = None;
    let exists = async {
        let listed =
            reservation.find().await?.ok_or_else(|| reservation.ended().with_outcome(Outcome::Unknown))?;
        ended = (listed.claim.revoked && companion.is_valid()).then_some(listed);
        Ok(())
    };
    let existed = reservation.briefly(exists).await;
    existed.and(reservation.leave_work(&mut companion, ended).await)
}
