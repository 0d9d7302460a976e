//! High contention on one lock costs the engine no more than a few waiters do. These tests count requests and rows, not
//! time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::try_join_all;
use leasehold::{Client, Name, Result};
use leasehold_core::claim::{Claim, ClaimId, Leave, Refresh};
use leasehold_core::engine::{Query, Standing};
use leasehold_core::sync::Unpoisoned;

use crate::broken::{Fault, Inner, broken};
use crate::seen::Seen;
use crate::setup::Setup;
use crate::test::{CALM, Test, test};
use crate::verdict::{Verdict, ensure};

/// The most waiters that are served: more than any window, except that of the memory engine, which takes a whole queue.
const SERVED: usize = 150;
/// How many wait behind those and then cancel.
const CANCELLED: usize = 850;

pub(crate) fn tests() -> Vec<Test> {
    vec![test!("crowd", the_engine_sees_one_window_of_a_crowd).needs(&[CALM])]
}

/// What the engine was asked, and the longest queue that it reported.
#[derive(Debug, Default)]
struct Counts {
    claims: Mutex<BTreeSet<ClaimId>>,
    /// Joins and leaves. The number of refreshes depends on time.
    requests: AtomicUsize,
    ahead_max: AtomicUsize,
}

impl Counts {
    fn note(&self, id: ClaimId) {
        self.claims.lock().unpoisoned().insert(id);
    }

    fn claims(&self) -> usize {
        self.claims.lock().unpoisoned().len()
    }
}

impl Fault for Arc<Counts> {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        self.note(claim.id);
        self.requests.fetch_add(1, Ordering::Relaxed);
        let standing = to.join(claim).await;
        if let Ok(Standing::Queued { ahead, .. }) = standing {
            self.ahead_max.fetch_max(ahead as usize, Ordering::Relaxed);
        }
        standing
    }

    async fn refresh(&self, to: &Inner, ask: Refresh) -> Result<Standing> {
        self.note(ask.claim.id);
        to.refresh(ask).await
    }

    async fn leave(&self, to: &Inner, ask: Leave) -> Result<()> {
        self.note(ask.claim.id);
        self.requests.fetch_add(1, Ordering::Relaxed);
        to.leave(ask).await
    }
}

async fn the_engine_sees_one_window_of_a_crowd(setup: Setup) -> Verdict {
    let (counts, seen) = (Arc::new(Counts::default()), Arc::new(Seen::default()));
    let engine = broken(Arc::clone(&counts), setup.engine().await?);
    let client = Client::builder_dyn(engine).ttl(setup.ttl()).observer(seen.clone()).spawn()?;
    let window = setup.info.window.min(SERVED + CANCELLED);
    let name = Name::new(&setup.name("m"))?;
    let lock = client.mutex(name.as_str())?;
    let holder = lock.lock().await?;
    let wait = |_| {
        let lock = lock.clone();
        tokio::spawn(async move { lock.lock().await?.release().await })
    };
    // Twice the window is enough to use the backlog, and keeps the test short.
    let staying = SERVED.min(2 * window);
    let served: Vec<_> = (0..staying).map(wait).collect();
    setup.within("the first ones wait", seen.queued(staying)).await?;
    let cancelled: Vec<_> = (0..CANCELLED).map(wait).collect();
    setup.within("the crowd waits", seen.queued(staying + CANCELLED)).await?;

    let page = setup.ask(async || client.inspect(Query::exactly(&name)).await).await?;
    let rows = page.queue(&name).map_or(0, |queue| queue.claims.len());
    ensure!(rows <= 1 + window, "the queue has {rows} claims, and the window is {window}");
    for task in cancelled {
        task.abort();
        ensure!(task.await.is_err(), "a waiter was served beside the holder");
    }
    holder.release().await?;
    for result in setup.within("the others are served", try_join_all(served)).await?? {
        result?;
    }

    // A window of claims may lapse and join again on a machine that stalls, and a window of releases may be in flight.
    let (claims, ahead) = (counts.claims(), counts.ahead_max.load(Ordering::Relaxed));
    ensure!(claims <= 1 + staying + 2 * window, "requests named {claims} claims, to serve {staying}");
    let requests = counts.requests.load(Ordering::Relaxed);
    ensure!(requests <= 4 * claims, "{requests} joins and leaves for {claims} claims");
    ensure!(ahead <= 3 * window, "a claim joined behind {ahead} others, and the window is {window}");
    setup.emptied(&client).await
}
