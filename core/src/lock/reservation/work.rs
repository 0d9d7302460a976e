//! Work under a reservation. The worker holds a companion mutex, and renews the reservation as if it were its own claim.
//!
//! A worker takes the companion and then renews the reservation. A caller that ends the reservation revokes it and then reads the
//! companion. So either the worker's renewal fails and no work starts, or that caller sees the worker and does not free the lock yet.
//! The worker in turn releases the companion and then reads the reservation, so at least one of the two frees the lock. If both fail,
//! a waiter does, while it holds the companion.

use std::time::Duration;

use tokio::sync::oneshot;

use super::found::{self, FoundReservation};
use super::{info_of, wall_time};
use crate::claim::{Manner, WAITING_TTL_MAX};
use crate::client::hold::Releaser;
use crate::client::{Client, Request, Terms, Timeout, closed};
use crate::engine::{ClaimView, Query};
use crate::error::{ErrorKind, Outcome, Result};
use crate::lock::guard::Held;
use crate::lock::{Guard, Lease, Mode, acquire, timeout};
use crate::name::Name;
use crate::token::Token;

/// How often a caller that has ended a reservation checks whether the work under it has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The record engines expire a reservation by the server's clock, which no other lease on them relies on without this margin.
pub(super) const CLOCK_MARGIN: Duration = Duration::from_secs(5 * 60);

/// The kind of the companion that workers hold.
const WORK: &str = "work";
/// The kind of the companion with which the parts of one worker take turns.
const INNER: &str = "part";

/// The mutex that the workers under a reservation hold, with its token as their payload; `None` if its name would be too long.
pub fn work_companion(name: &Name, token: Token, is_whole: bool) -> Option<Name> {
    companion(WORK, name, token, is_whole)
}

/// Only a permit's companion has the token in its name, because some engines keep a record for each name.
fn companion(kind: &str, name: &Name, token: Token, is_whole: bool) -> Option<Name> {
    name.companion(&if is_whole { kind.into() } else { format!("{kind}-{token}") })
}

/// The worker under the reservation with this token, among the claims of its [`work_companion`].
pub fn find_worker(claims: &[ClaimView], token: Token) -> Option<&ClaimView> {
    let token = token.to_string();
    claims.iter().find(|claim| claim.token.is_some() && claim.meta.text() == Some(&token))
}

/// The terms of a companion that is held only for a few requests. It protects no data, so it is declared as fenced to pass a route's
/// mandatory fencing.
pub(super) fn helper_terms(client: &Client, name: &Name) -> Result<Terms> {
    let longest = client.route(name)?.and_then(|route| route.max_ttl).unwrap_or(Duration::MAX);
    let ttl = info_of(client, name, |info| WAITING_TTL_MAX.min(longest).min(info.ttl_max).max(info.ttl_min))?;
    Ok(Terms { ttl: Some(ttl), fenced: true, is_part: true, ..Terms::default() })
}

impl FoundReservation {
    /// Returns a guard for work under the reservation.
    pub async fn work(&self, wait: Duration) -> Result<Guard> {
        self.work_with(WORK, wait).await
    }

    /// Returns a guard for a part of the work that another guard covers. Such parts take turns. The other guard's holder must
    /// [wait for them](Self::await_parts) before it releases.
    pub async fn work_inside(&self, wait: Duration) -> Result<Guard> {
        self.work_with(INNER, wait).await
    }

    /// Waits until no [part](Self::work_inside) runs or waits. None starts while the returned guard is held.
    pub async fn await_parts(&self) -> Result<Option<Guard>> {
        let name = self.companion(INNER)?;
        let terms = helper_terms(&self.client, &name)?;
        let request = Request { name: &name, capacity: 1, weight: 1, terms: &terms };
        let guard = acquire(&self.client, request, Timeout::Never, Guard::new(Mode::Exclusive)).await?;
        let _token = guard.as_ref().map(|guard| guard.token());
        Ok(guard)
    }

    fn companion(&self, kind: &str) -> Result<Name> {
        companion(kind, self.name(), self.token, self.is_whole()).ok_or_else(|| {
            let why = "the name is too long for work under a reservation; use at most 240 bytes, or 223 for a semaphore";
            self.error(ErrorKind::InvalidInput, why)
        })
    }

    async fn work_with(&self, kind: &str, wait: Duration) -> Result<Guard> {
        let Self { client, terms, .. } = self;
        let (ttl, at_most) = client.terms(Request { name: self.name(), capacity: 1, weight: 1, terms })?;
        self.check_renewable()?;
        let (name, payload) = (self.companion(kind)?, Some(self.token.to_string().into()));
        let own = Terms { at_least: Duration::ZERO, at_most: None, payload, ..terms.clone() };
        let request = Request { name: &name, capacity: 1, weight: 1, terms: &own };
        let mut companion = acquire(client, request, timeout(wait), Held::new).await?.ok_or_else(|| {
            self.error(
                ErrorKind::Busy,
                "other work is running under the reservation; wait until it has finished",
            )
        })?;
        let margin = info_of(client, self.name(), |info| {
            let margin = if info.keeps_dead_claims { CLOCK_MARGIN } else { Duration::ZERO };
            margin.min(info.reservation_max.saturating_sub(ttl))
        })?;
        let answer = match self.renew(ttl + margin).await {
            Err(error) if error.kind() == ErrorKind::Lost => {
                drop(leave_work(client, self.name(), self.token, &mut companion, None).await);
                return Err(error);
            }
            answer => answer?,
        };
        let hold = client.adopt(self.key.clone(), answer, (ttl, margin, at_most), self.token)?;
        let held =
            Held::new(Lease::under_reservation(client, hold, terms.fenced)).with_ancestors(vec![companion]);
        Ok(Guard::sole(if self.is_whole() { Mode::Exclusive } else { Mode::Shared }, held))
    }

    pub(super) async fn worker(&self) -> Result<Option<ClaimView>> {
        let Ok(name) = self.companion(WORK) else { return Ok(None) };
        let queue = found::read_lock(&self.client, &name).await?;
        Ok(queue.and_then(|queue| find_worker(&queue.claims, self.token).cloned()))
    }

    /// Waits until no work runs under a revoked reservation. Returns false at once if the worker is this client, because the caller
    /// may be that work itself. The release of its guard then frees the lock.
    pub(super) async fn await_work(&self) -> Result<bool> {
        if self.client.renew_now(&self.key) {
            return Ok(false);
        }
        let (clock, mut limit) = (self.client.clock(), None);
        loop {
            let Some(worker) = self.worker().await? else { return Ok(true) };
            // A live worker learns of the end within a third of its TTL, and if it dies then, its claim lasts for another TTL.
            let now = clock.now();
            if now >= *limit.get_or_insert(now + worker.ttl_left * 2 + WAITING_TTL_MAX) {
                let why = "the reservation has been ended, but the work under it has not stopped; the lock is freed when it stops";
                return Err(self.error(ErrorKind::Busy, why).with("worker", &worker.meta.owner));
            }
            clock.sleep_until(now + POLL_INTERVAL).await;
        }
    }

    /// Evicts a reservation that was listed as ended, unless work runs under it. Work that takes the companion later cannot start,
    /// because its renewal fails.
    async fn finish(&self) -> Result<()> {
        let Ok(name) = self.companion(WORK) else { return self.remove(Manner::Evict).await };
        let terms = helper_terms(&self.client, &name)?;
        let request = Request { name: &name, capacity: 1, weight: 1, terms: &terms };
        let turn = acquire(&self.client, request, Timeout::Zero, Guard::new(Mode::Exclusive)).await?;
        let Some(turn) = turn else { return Ok(()) };
        let _token = turn.token();
        self.remove(Manner::Evict).await
    }
}

/// Frees the lock of the reservations that have been ended, and under which no work runs. Returns whether any claim of the lock is
/// a reservation, or waits to become one.
///
/// # Errors
/// The engine's error.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn finish_ended(client: &Client, name: &Name) -> Result<bool> {
    let queue = client.inspect(Query::exactly(name)).await?.queue(name);
    let has_any = queue.iter().flat_map(|queue| &queue.claims).any(|claim| claim.meta.is_reservation());
    for found in found::among(client, queue, wall_time(client))? {
        if found.claim.is_ended_reservation() {
            found.finish().await?;
        }
    }
    Ok(has_any)
}

/// Releases the companion, and then frees the lock if the reservation has been ended and no other work runs under it. `ended` is
/// the reservation if it was seen revoked while the companion was held. No later holder of the companion can start work then, and
/// that holder may be dead, so the lock is not left for it to free.
async fn leave_work(
    client: &Client,
    name: &Name,
    token: Token,
    companion: &mut Held,
    ended: Option<FoundReservation>,
) -> Result<()> {
    let released = companion.release().await;
    // A part does not hold the companion that keeps other work out.
    if let Some(ended) =
        ended.filter(|ended| ended.companion(WORK).is_ok_and(|work| work == *companion.name()))
    {
        return ended.remove(Manner::Evict).await.and(released);
    }
    let free = async {
        match find(client, name, token).await?.filter(|found| found.claim.revoked) {
            Some(ended) if ended.worker().await?.is_none() => ended.remove(Manner::Evict).await,
            _ => Ok(()),
        }
    };
    // If the engine has not answered, the caller that has ended the reservation frees the lock, or a waiter does.
    briefly(client, free).await.and(released)
}

/// The reservation of this lock that has this token.
pub(super) async fn find(client: &Client, name: &Name, token: Token) -> Result<Option<FoundReservation>> {
    Ok(found::of_lock(client, name).await?.into_iter().find(|found| found.token == token))
}

/// Gives a request a few seconds. A timeout is no error.
async fn briefly(client: &Client, request: impl Future<Output = Result<()>>) -> Result<()> {
    let clock = client.clock();
    clock.in_time(clock.now() + WAITING_TTL_MAX, request).await.unwrap_or(Ok(()))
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
    let ((client, _), name, token) = (lease.parts(), lease.name(), lease.peek_token());
    // This comes first, because once the companion is free, a caller that has ended the reservation may remove it.
    let mut ended = None;
    let exists = async {
        let found = find(client, name, token).await?;
        let found = found.ok_or_else(|| found::ended(name, token).with_outcome(Outcome::Unknown))?;
        ended = (found.claim.revoked && companion.is_valid()).then_some(found);
        Ok(())
    };
    let existed = briefly(client, exists).await;
    existed.and(leave_work(client, name, token, &mut companion, ended).await)
}
