//! Tells a slow or failed listing from an engine that is down, by reading one lock beside it.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select, try_join_all};

use crate::clock::Clock;
use crate::engine::{Engine, Query};
use crate::error::{Error, ErrorKind, Result};
use crate::mark::Mark;

/// How long one page may take on an engine that answers other reads.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the engine has to answer a read after a listing has failed.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The lock that is read to find out whether an engine answers. Nothing takes it.
const PROBE_NAME: &str = "leasehold/ping";

/// Awaits a page of a listing of `engine`. Returns `None` if the engine answers nothing for `timeout`.
///
/// A scan of a large server can take much longer than any other request. So whenever half of `timeout` has passed, this reads one
/// lock, and an answer restarts the timeout.
pub async fn await_listing<T>(
    engine: &dyn Engine,
    clock: &dyn Clock,
    timeout: Duration,
    page: impl Future<Output = Result<T>>,
) -> Option<Result<T>> {
    let (began, mut page) = (clock.now(), pin!(page));
    while clock.now().since(began) < PAGE_TIMEOUT {
        let now = clock.now();
        let answer = pin!(async {
            clock.sleep_until(now + timeout / 2).await;
            if probe(engine).await.is_err_and(|error| error.is_transient()) {
                pending::<()>().await;
            }
        });
        let Either::Left((page, _)) = clock.in_time(now + timeout, select(page.as_mut(), answer)).await?
        else {
            continue;
        };
        return Some(match page {
            Ok(page) => Ok(page),
            Err(error) => Err(explain_listing(engine, clock, error).await),
        });
    }
    let message = format!(
        "the listing has not finished within {} s, although the engine answers other reads; ask for a lock by its name, or keep the locks in \
         a database that has fewer other keys",
        PAGE_TIMEOUT.as_secs()
    );
    Some(Err(Error::new(ErrorKind::Unavailable, "inspect", message).with_mark(Mark::OnlyListingFailed)))
}

/// Adds a note and [`Mark::OnlyListingFailed`] to the error of a listing, if the engine answers other reads.
pub async fn explain_listing(engine: &dyn Engine, clock: &dyn Clock, error: Error) -> Error {
    let is_explained = error.has_mark(Mark::OnlyListingFailed);
    if !is_explained && let Some(Ok(())) = clock.in_time(clock.now() + PROBE_TIMEOUT, probe(engine)).await {
        return error
            .with("note", "only the listing has failed, and the engine answers other reads")
            .with_mark(Mark::OnlyListingFailed);
    }
    error
}

/// Reads one lock from every server behind `engine`.
async fn probe(engine: &dyn Engine) -> Result<()> {
    let read = |engine: &dyn Engine| {
        engine.inspect(Query { prefix: PROBE_NAME.into(), after: None, limit: 1 }, None)
    };
    let reads = match engine.router() {
        Some(router) => router.tiers().iter().map(|tier| read(&*tier.engine)).collect(),
        None => vec![read(engine)],
    };
    try_join_all(reads).await.map(drop)
}
