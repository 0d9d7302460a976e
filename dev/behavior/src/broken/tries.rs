//! Faults of `try_claim`.

use std::sync::atomic::{AtomicUsize, Ordering};

use leasehold::{Query, Result};
use leasehold_core::claim::{Claim, ClaimRef, Leave, Manner};
use leasehold_core::engine::Standing;

use super::{BUSY, Fault, Inner, Memo};

/// A try joins the queue, as the trait's default does.
#[derive(Debug, Default)]
pub(crate) struct Queues;

impl Fault for Queues {
    async fn try_claim(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        to.join(claim).await
    }
}

/// A try is answered `Busy`, and stays in the queue.
#[derive(Debug, Default)]
pub(crate) struct KeepsRefused;

impl Fault for KeepsRefused {
    async fn try_claim(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        let standing = to.join(claim).await?;
        Ok(if matches!(standing, Standing::Queued { .. }) { BUSY } else { standing })
    }
}

/// A try of a known claim is refused, even if the claim is held.
#[derive(Debug, Default)]
pub(crate) struct RefusesRepeats(Memo<()>);

impl Fault for RefusesRepeats {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        self.0.put(claim.id, ());
        to.join(claim).await
    }

    async fn try_claim(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        let is_known = self.0.put(claim.id, ()).is_some();
        let standing = to.try_claim(claim).await?;
        Ok(if is_known { BUSY } else { standing })
    }
}

/// A try removes the waiters that are in its way.
#[derive(Debug, Default)]
pub(crate) struct PassesWaiters;

impl Fault for PassesWaiters {
    async fn try_claim(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        let queue = to.inspect(Query::exactly(&claim.name)).await?.queue(&claim.name);
        for waiter in queue.iter().flat_map(|queue| &queue.claims).filter(|other| other.token.is_none()) {
            let claim = ClaimRef { name: claim.name.clone(), id: waiter.id };
            to.leave(Leave { claim, manner: Manner::Evict }).await?;
        }
        to.try_claim(claim).await
    }
}

/// A try backs off if another one, of any client, is in progress.
#[derive(Debug, Default)]
pub(crate) struct RefuseEachOther;

impl Fault for RefuseEachOther {
    async fn try_claim(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        static IN_PROGRESS: AtomicUsize = AtomicUsize::new(0);
        IN_PROGRESS.fetch_add(1, Ordering::SeqCst);
        tokio::task::yield_now().await;
        let is_alone = IN_PROGRESS.load(Ordering::SeqCst) == 1;
        tokio::task::yield_now().await;
        IN_PROGRESS.fetch_sub(1, Ordering::SeqCst);
        if is_alone { to.try_claim(claim).await } else { Ok(BUSY) }
    }
}

/// Every try is refused, as if dead claims stayed for ever.
#[derive(Debug, Default)]
pub(crate) struct KeepsTheDead;

impl Fault for KeepsTheDead {
    async fn try_claim(&self, _: &Inner, _: Claim) -> Result<Standing> {
        Ok(BUSY)
    }
}
