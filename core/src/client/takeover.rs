//! Lets a caller that would otherwise give up take the lock over from crashed clients, on engines that [keep dead
//! claims](crate::EngineInfo::keeps_dead_claims).
//!
//! Such an engine expires a claim once a single client has seen it unchanged for its TTL. This module only makes the caller
//! wait for that long, and lists the lock meanwhile so that the engine observes the claim. The engine still decides when the
//! claim ends.

use std::time::Duration;

use futures_util::FutureExt;

use crate::claim::WAITING_TTL_MAX;
use crate::client::{Client, Request};
use crate::clock::Moment;
use crate::engine::{ClaimView, EngineInfo, Query, QueueView};
use crate::name::Name;
use crate::sync::Unpoisoned;
use crate::warnings;

/// The longest time by which watching dead claims may exceed the caller's timeout.
const WATCH_MAX: Duration = Duration::from_secs(60);
/// How often the lock is listed during the watch. This is also how soon the watch ends if a claim that looked dead is renewed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a listing may take.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// Called after a request has found its lock busy. If claims look dead, as those of crashed clients do, watches them until
    /// they expire. If the request lacks the option `take_over_dead`, only warns about them. Returns whether the caller should
    /// try once more.
    pub(super) async fn watch_dead(&self, request: Request<'_>) -> bool {
        let (shared, name) = (self.shared(), request.name);
        let route = self.route(name).ok().flatten();
        let EngineInfo { keeps_dead_claims, strict_timeout, is_service, .. } =
            *route.as_ref().map_or(&shared.info, |route| &route.info);
        if !keeps_dead_claims {
            return false;
        }
        let advice = self.call("lock", async { Ok(shared.engine.explain_busy(name).await) });
        let advice = advice.now_or_never().and_then(|advice| advice.ok()?);
        // The lock service's refusal does not say whether a claim looks dead, so behind the service the lock is listed even if
        // `explain_busy` has returned no advice.
        if !request.terms.takes_over || advice.is_none() && !is_service {
            advice.inspect(|advice| self.warn(name, advice));
            return false;
        }
        let limit = if strict_timeout { Duration::ZERO } else { WATCH_MAX };
        let until = shared.env.now() + limit;
        // Wait for the withdrawal of the caller's own claim, which would otherwise block its next try.
        if let Some(withdrawn) = shared.releases.end(name, &shared.env, WAITING_TTL_MAX) {
            withdrawn.await;
        }
        let Some(queue) = self.list(name).await else {
            advice.inspect(|advice| self.warn(name, advice));
            return false;
        };
        let dead = queue.claims.iter().filter(|claim| claim.looks_dead());
        // If no claim looks dead now, the claim that the advice referred to has just expired or been renewed.
        let Some(last) = dead.max_by_key(|claim| claim.ttl_left) else { return advice.is_some() };
        let subject = format!("the claim of {} looks dead", last.meta.owner);
        let Some(span) =
            time_until_room(&queue, request).filter(|span| span.as_millis() <= limit.as_millis())
        else {
            let advice = advice.unwrap_or_else(|| format!("{subject}; try again after its TTL"));
            self.warn(name, &format!("{advice}; `leasehold show` has that TTL, and `leasehold unlock --force` removes the claim"));
            return false;
        };
        let left = span.as_millis().div_ceil(1000);
        self.warn(name, &format!("{subject}; watching it for up to {left} s past the timeout, to take over if it is not renewed"));
        self.watch(request, span, until.max(shared.env.now() + span)).await;
        true
    }

    /// Lists the lock repeatedly until no dead claim blocks the request, a live holder blocks it, or `until` is reached.
    /// `left` is the expected time until the dead claims expire.
    async fn watch(&self, request: Request<'_>, mut left: Duration, until: Moment) {
        let clock = self.clock();
        let polls = async {
            while !left.is_zero() && !self.shared().registry.is_closed() {
                clock.sleep_until(clock.now() + left.min(POLL_INTERVAL)).await;
                left = match self.list(request.name).await {
                    Some(queue) => time_until_room(&queue, request).unwrap_or_default(),
                    None => left.saturating_sub(POLL_INTERVAL),
                };
            }
        };
        clock.in_time(until, polls).await;
    }

    /// The lock's queue; `None` if the engine fails.
    pub(super) async fn list(&self, name: &Name) -> Option<QueueView> {
        let clock = self.clock();
        let page =
            clock.in_time(clock.now() + LIST_TIMEOUT, self.inspect(Query::exactly(name))).await?.ok()?;
        Some(page.queue(name).unwrap_or_else(|| QueueView {
            name: name.clone(),
            capacity: 0,
            claims: Vec::new(),
        }))
    }

    /// Reports a warning unless it repeats the previous one, as it would for a caller that tries in a loop.
    fn warn(&self, name: &Name, advice: &str) {
        let text = format!("`{name}` is busy, but {advice}").replace(char::is_control, " ");
        let last = &self.shared().last_warning;
        let previous = std::mem::replace(&mut *last.lock().unpoisoned(), text.clone());
        if previous != text {
            warnings::emit_urgent(&text);
        }
    }
}

/// How long it takes until enough dead claims have expired for the request to fit; `None` if live holders leave no room.
///
/// Live waiters are ignored. If waiters have short, overlapping timeouts, there is always one in the queue, yet none of them
/// stays long enough to see the expiry.
fn time_until_room(queue: &QueueView, request: Request<'_>) -> Option<Duration> {
    let is_held = |claim: &ClaimView| claim.token.is_some() || claim.is_foreign();
    let (mut dead, live): (Vec<_>, Vec<_>) = queue.claims.iter().partition(|claim| claim.looks_dead());
    let room = if queue.capacity == request.capacity { request.capacity - request.weight } else { 0 };
    let mut holders = live.into_iter().filter(|claim| is_held(claim));
    let mut room = holders.try_fold(room, |room, claim| room.checked_sub(claim.weight))?;
    dead.sort_by_key(|claim| claim.ttl_left);
    // The dead claims that expire last need not be waited for, as long as they fit the capacity together with the request.
    for claim in dead.into_iter().rev() {
        let Some(rest) = room.checked_sub(claim.weight) else { return Some(claim.ttl_left) };
        room = rest;
    }
    Some(Duration::ZERO)
}
