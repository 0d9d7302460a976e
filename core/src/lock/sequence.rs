//! Acquires several locks one after another, under one timeout.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::select_all;

use super::guard::Held;
use super::{Lease, acquire, remaining};
use crate::client::{Client, Request, Terms, Timeout};
use crate::error::Result;
use crate::testing::Target;

/// An engine that takes longer than this to reply counts as unavailable.
const ANSWER: Duration = Duration::from_secs(1);

/// Acquires all of these locks in the given order, or none. If one is lost while another is awaited, starts again. A maximum
/// hold begins when all are held.
pub(super) async fn acquire_in_order(
    client: &Client,
    requests: &[Request<'_>],
    timeout: Timeout,
) -> Result<Option<Vec<Held>>> {
    // Names may have different routes. Refuse a bad one before waiting for any other.
    requests.iter().try_for_each(|request| client.terms(*request).map(drop))?;
    let test = client.faults().map(|faults| faults.target(requests.iter().map(|request| request.name), None));
    if let Some(test) = &test
        && !test.admit(timeout.is_bounded()).await?
    {
        return Ok(None);
    }
    let env = &client.shared().env;
    let began = env.now();
    'restart: loop {
        let mut held = Partial(Vec::with_capacity(requests.len()));
        for request in requests {
            let asked = env.now();
            let terms = Terms { at_most: None, is_part: true, ..request.terms.clone() };
            let left = remaining(timeout, asked.since(began));
            let next = pin!(acquire(client, Request { terms: &terms, ..*request }, left, Held::new));
            let next = tokio::select! {
                biased;
                _ = any_lost(&held.0) => continue 'restart,
                next = next => next,
            };
            match next {
                Ok(Some(next)) => held.0.push(next),
                Ok(None) => return Ok(None),
                // The time was spent in the queues of earlier locks, and too little was left for a reply about this one.
                Err(error)
                    if error.is_transient()
                        && matches!(timeout, Timeout::After(_))
                        && !held.0.is_empty()
                        && env.now().since(asked) < ANSWER.min(asked.since(began)) =>
                {
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
        }
        if held.0.iter().all(|held| held.is_valid()) {
            for (held, request) in held.0.iter().zip(requests) {
                if let Some(span) = request.terms.at_most {
                    held.limit(span);
                }
            }
            test.inspect(Target::apply_losses);
            return Ok(Some(std::mem::take(&mut held.0)));
        }
    }
}

/// The locks acquired so far. If they are dropped here, no work was done under them.
struct Partial(Vec<Held>);

impl Drop for Partial {
    fn drop(&mut self) {
        self.0.iter().for_each(|held| held.disown());
    }
}

/// Resolves with the first lease that ends. Never resolves if there are no guards.
pub(super) async fn any_lost<G: std::ops::Deref<Target = Lease>>(guards: &[G]) -> &Lease {
    if guards.is_empty() {
        return std::future::pending().await;
    }
    let ends: Vec<_> = guards.iter().map(|guard| Box::pin(guard.lost())).collect();
    let (_, first, _) = select_all(ends).await;
    &guards[first]
}
