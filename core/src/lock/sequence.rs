//! Acquires several locks in order, under one timeout.
//!
//! A call waits in a lock's queue only while it holds all earlier locks and no later ones, so calls cannot deadlock. Between
//! two waits it may try several locks at once, and keeps those before the first busy one. ADR 17 has the reasons.
//!
//! A maximum hold begins when all locks are held, but it caps their TTL from the start, so that it also applies after a
//! crash. If the capped TTL turns out to be too short to acquire even the free locks, the call starts again with the usual
//! TTL.

use std::future::pending;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};

use super::guard::Held;
use super::{Lease, remaining};
use crate::client::{Client, Progress, Request, SHORT_TIMEOUT, Terms, Timeout};
use crate::clock::Moment;
use crate::error::{Error, Outcome, Result};
use crate::testing::Target;
use crate::url::format_duration;

/// Acquires all of these locks in the given order, or none. If one is lost while another is awaited, starts again. A maximum
/// hold begins when all are held.
pub(super) async fn acquire_in_order(
    client: &Client,
    requests: &[Request<'_>],
    timeout: Timeout,
) -> Result<Option<Vec<Held>>> {
    // Validate all requests first, because names may have different routes, and an invalid request should fail before any
    // wait.
    requests.iter().try_for_each(|request| client.terms(*request).map(drop))?;
    let test = client.faults().map(|faults| faults.target(requests.iter().map(|request| request.name), None));
    if let Some(test) = &test
        && !test.admit(timeout.is_bounded()).await?
    {
        return Ok(None);
    }
    let (began, found_taken, is_waiting) = (client.clock().now(), false.into(), false.into());
    let call = Sequence { client, requests, timeout, began, found_taken, is_waiting };
    let Some(parts) = call.acquire().await? else { return Ok(None) };
    let held: Vec<_> = parts.into_iter().filter_map(|mut part| part.held.take()).collect();
    for (held, request) in held.iter().zip(requests) {
        if let Some(span) = request.terms.at_most {
            held.limit(span, Duration::ZERO);
        }
    }
    test.inspect(Target::apply_losses);
    Ok(Some(held))
}

/// One call for several locks.
struct Sequence<'a> {
    client: &'a Client,
    requests: &'a [Request<'a>],
    timeout: Timeout,
    began: Moment,
    /// Whether any lock was seen taken. Only then can a timeout mean "busy".
    found_taken: AtomicBool,
    /// Whether the latest requests have entered the queue of a busy lock.
    is_waiting: AtomicBool,
}

/// A lock that has been acquired but not yet returned to the caller. If it is dropped in this state, no work was done under
/// it, so its minimum hold does not apply.
struct Acquired {
    held: Option<Held>,
    has_waited: bool,
}

impl Drop for Acquired {
    fn drop(&mut self) {
        self.held.iter().for_each(|held| held.disown());
    }
}

/// Whether a maximum hold still caps the TTLs of a call.
struct TtlCap {
    /// The shortest of the capped TTLs; `None` if the call uses the usual ones.
    ttl: Option<Duration>,
    /// Until this time, enough of the call's timeout is left to start again with the capped TTLs after a lease has expired. The
    /// call does so at most once.
    retry_until: Moment,
}

impl TtlCap {
    /// Records that a lease has expired while the call was acquiring free locks, and lifts the cap. But if no lock was
    /// granted for half of the TTL, the cause may be a single stall of the engine, so the cap stays for one more round.
    fn record_expiry(&mut self, last_grant: Moment, now: Moment) {
        self.ttl = self.ttl.filter(|ttl| now.since(last_grant) > *ttl / 2 && now < self.retry_until);
        self.retry_until = now;
    }
}

impl Sequence<'_> {
    async fn acquire(&self) -> Result<Option<Vec<Acquired>>> {
        let (clock, lookahead) = (self.client.clock(), &self.client.shared().lookahead);
        let ttl = self.requests.iter().filter_map(|request| self.capped_ttl(request)).min();
        let mut cap = TtlCap { ttl, retry_until: self.after_part_of_timeout(6) };
        'restart: loop {
            let (mut parts, mut losses) = (Vec::<Acquired>::new(), FuturesUnordered::new());
            // The number of free locks since the last wait. `None` if the next lock must be requested on its own, with a
            // wait.
            let mut streak = None;
            let caps_ttl = cap.ttl.is_some();
            while parts.len() < self.requests.len() {
                let (first, asked) = (parts.len(), clock.now());
                let (group, timeout) = self.next_group(first, streak, asked);
                self.is_waiting.store(false, Relaxed);
                let ttl = |request| caps_ttl.then(|| self.capped_ttl(request)).flatten();
                let mut results: FuturesOrdered<_> =
                    group.iter().map(|request| self.acquire_one(request, ttl(request), timeout)).collect();
                loop {
                    let result = tokio::select! {
                        biased;
                        result = results.next() => result,
                        Some(lost) = losses.next() => {
                            if caps_ttl && self.has_expired(&lost) && !self.is_waiting.load(Relaxed) {
                                cap.record_expiry(asked, clock.now());
                                drop(parts);
                                // Wait for the answers to the remaining tries. A try is withdrawn only after its answer, so
                                // the next round would otherwise find its lock taken by this call.
                                while group.len() > 1 && results.next().await.is_some() {}
                            }
                            continue 'restart;
                        }
                    };
                    match result {
                        None => break,
                        Some(Ok(Some(part))) => {
                            streak = Some(if part.has_waited { 0 } else { streak.unwrap_or(0) + 1 });
                            losses.extend(part.held.as_deref().cloned().map(until_lost));
                            parts.push(part);
                        }
                        // A claim waits for its answer for at most its TTL, so the capped TTL may have caused this failure.
                        // Start again without the cap.
                        Some(Err(error)) if caps_ttl && group.len() == 1 && self.is_unanswered(&error) => {
                            cap.ttl = None;
                            continue 'restart;
                        }
                        Some(Err(error)) if group.len() == 1 || !self.may_retry(&error) => {
                            return self.failure(error, parts.len(), asked).map_or(Ok(None), Err);
                        }
                        Some(_) if group.len() == 1 => return Ok(None),
                        // Dropping `results` withdraws the later claims, including those that have no answer yet.
                        Some(_) => {
                            streak = None;
                            break;
                        }
                    }
                }
                lookahead.record(parts.len() - first, first + group.len() - parts.len());
            }
            let (leases, acquired) = (|| parts.iter().flat_map(|part| &part.held), clock.now());
            if let Some(ttl) = cap.ttl {
                self.await_overdue_renewals(leases().collect(), ttl).await;
            }
            if leases().all(|held| held.is_valid()) {
                return Ok(Some(parts));
            }
            if leases().any(|held| self.has_expired(held)) {
                cap.record_expiry(acquired, clock.now());
            }
        }
    }

    /// Waits until each lease of which half has passed without a renewal has been renewed or lost. Such a lease could otherwise
    /// end just after the caller's work has begun. Others can become overdue meanwhile, but each is awaited at most once.
    async fn await_overdue_renewals(&self, mut leases: Vec<&Held>, ttl: Duration) {
        let (clock, until) = (self.client.clock(), self.after_part_of_timeout(1));
        loop {
            let overdue =
                leases.extract_if(.., |held| !held.is_healthy(clock.now()) || held.remaining() < ttl / 2);
            let renewals: Vec<_> = overdue.map(|held| held.renewed(held.deadline())).collect();
            if renewals.is_empty() || clock.in_time(until, join_all(renewals)).await.is_none() {
                return;
            }
        }
    }

    /// The time at which `1 / divisor` of the call's timeout has passed; `Moment::NEVER` if the call has no timeout.
    fn after_part_of_timeout(&self, divisor: u32) -> Moment {
        if let Timeout::After(span) = self.timeout { self.began + span / divisor } else { Moment::NEVER }
    }

    /// The TTL that the maximum hold allows for this request, if that is shorter than its usual TTL.
    fn capped_ttl(&self, request: &Request<'_>) -> Option<Duration> {
        request.terms.at_most?;
        let unlimited = Terms { at_most: None, ..request.terms.clone() };
        let (usual, _) = self.client.terms(Request { terms: &unlimited, ..*request }).ok()?;
        self.client.terms(*request).ok().map(|(ttl, _)| ttl).filter(|ttl| *ttl < usual)
    }

    /// Whether a lease has reached its deadline, as opposed to being lost earlier, for example because an operator ended it.
    fn has_expired(&self, lease: &Lease) -> bool {
        self.client.clock().now() >= lease.deadline()
    }

    /// Whether a request has got no answer, although the call's timeout has not ended.
    fn is_unanswered(&self, error: &Error) -> bool {
        let has_no_timeout = matches!(self.timeout, Timeout::Zero | Timeout::Never);
        has_no_timeout && error.is_transient() && error.outcome() == Outcome::Unknown
    }

    /// The requests to send now, from `first` on: one that may wait, or several tries.
    fn next_group(&self, first: usize, streak: Option<usize>, now: Moment) -> (&[Request<'_>], Timeout) {
        let (rest, left) = (&self.requests[first..], remaining(self.timeout, now.since(self.began)));
        let width = streak.map_or(1, |streak| self.client.shared().lookahead.width(streak));
        match (rest.iter().take(width).take_while(|request| self.may_try_early(request)).count(), left) {
            (count @ 2.., Timeout::After(span)) => (&rest[..count], Timeout::Probe(span)),
            (count @ 2.., Timeout::Never) => (&rest[..count], Timeout::Probe(Duration::MAX)),
            _ => (&rest[..1], left),
        }
    }

    /// Whether this lock may be tried before the earlier locks are held. That requires a claim that is cheap to withdraw. It
    /// rules out a claim with a minimum hold, because that would outlast a crash. It also rules out the engines that store each
    /// lock as one record (DynamoDB, Kubernetes and S3), because taking and withdrawing a claim costs two writes there. The
    /// reader/writer locks of a hierarchy are excluded too, because they must never be held without their ancestors.
    fn may_try_early(&self, request: &Request<'_>) -> bool {
        let route = self.client.route(request.name).ok().flatten();
        let info = route.as_ref().map_or(&self.client.shared().info, |route| &route.info);
        request.capacity == 1 && request.terms.at_least.is_zero() && !info.keeps_dead_claims
    }

    async fn acquire_one(
        &self,
        request: &Request<'_>,
        ttl: Option<Duration>,
        timeout: Timeout,
    ) -> Result<Option<Acquired>> {
        let (client, is_queued) = (self.client.lane(request.name)?, AtomicBool::new(false));
        let terms = Terms { ttl: ttl.or(request.terms.ttl), at_most: None, ..request.terms.clone() };
        let on_progress = |progress: Progress<'_>| {
            if matches!(progress, Progress::Queued) {
                is_queued.store(true, Relaxed);
                self.is_waiting.store(true, Relaxed);
            }
        };
        let started =
            client.acquire(Request { terms: &terms, ..*request }, timeout, Some(&on_progress)).await?;
        let has_waited = is_queued.load(Relaxed);
        self.found_taken.fetch_or(has_waited || started.is_none(), Relaxed);
        started.iter().for_each(|started| started.hold.state().is_provisional = ttl.is_some());
        let held = started.map(|started| Held::new(Lease::new(client, started, terms.fenced)));
        Ok(held.is_some().then_some(Acquired { held, has_waited }))
    }

    fn may_retry(&self, error: &Error) -> bool {
        let left = remaining(self.timeout, self.client.clock().now().since(self.began));
        error.is_transient() && !matches!(left, Timeout::Zero)
    }

    /// The call's error when a request that began at `asked` has failed, after `acquired` locks were acquired. `None` if the
    /// call should report the locks as busy instead.
    fn failure(&self, error: Error, acquired: usize, asked: Moment) -> Option<Error> {
        let Timeout::After(span) = self.timeout else { return Some(error) };
        // Whether the earlier locks used up the timeout, so that too little time was left for a reply about this one.
        let was_short = self.client.clock().now().since(asked) < SHORT_TIMEOUT.min(asked.since(self.began));
        if !(was_short && error.is_transient() && acquired > 0) {
            return Some(error);
        }
        let message = format!(
            "the timeout of {} ended after {acquired} of {} locks, and none was found busy; use a longer timeout, or fewer locks",
            format_duration(span),
            self.requests.len()
        );
        let timed_out = Error::new(error.kind(), "lock", message).with_outcome(error.outcome());
        (!self.found_taken.load(Relaxed)).then(|| timed_out.with_source(error))
    }
}

async fn until_lost(lease: Lease) -> Lease {
    lease.lost().await;
    lease
}

/// Resolves with the first lease that ends. Never resolves if there are no guards.
pub(super) async fn any_lost<G: Deref<Target = Lease>>(guards: &[G]) -> &Lease {
    let mut losses = FuturesUnordered::new();
    for guard in guards {
        let lease: &Lease = guard;
        losses.push(async move {
            lease.lost().await;
            lease
        });
    }
    match losses.next().await {
        Some(lease) => lease,
        None => pending().await,
    }
}
