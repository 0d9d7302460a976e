//! A claim that has left its queue, and that a late copy of its `join` has queued again.

use leasehold_core::claim::Manner;

use super::TTL;
use crate::setup::Setup;
use crate::test::{Test, test};
use crate::verdict::Verdict;

const WITH_LOCAL_HANDOFF: &[&str] = &["postgres", "redis"];

pub(super) fn tests() -> Vec<Test> {
    vec![
        test!("requeued", releasing_a_requeued_claim_does_not_grant_the_lock).on(WITH_LOCAL_HANDOFF),
        test!("requeued", releasing_an_evicted_holder_does_not_grant_the_lock).on(WITH_LOCAL_HANDOFF),
    ]
}

async fn releasing_a_requeued_claim_does_not_grant_the_lock(setup: Setup) -> Verdict {
    let (ours, other) = (setup.probe().await?, setup.probe().await?);
    let [first, withdrawn, last] = [(); 3].map(|()| ours.claim("m", TTL));
    let rival = other.claim("m", TTL);
    ours.join(&first).await?.held()?;
    ours.join(&withdrawn).await?.ahead()?;
    ours.leave(&withdrawn).await?;
    other.join(&rival).await?.ahead()?;
    // The other engine sends the late copy, because our engine never sees the reply to it.
    other.join(&withdrawn).await?.ahead()?;
    ours.join(&last).await?.ahead()?;
    ours.leave(&first).await?;
    other.until_held(&rival).await?;
    ours.leave(&withdrawn).await?;
    ours.refresh(&last).await?.ahead()?;
    Ok(())
}

async fn releasing_an_evicted_holder_does_not_grant_the_lock(setup: Setup) -> Verdict {
    let (ours, other) = (setup.probe().await?, setup.probe().await?);
    let [first, evicted, last] = [(); 3].map(|()| ours.claim("m", TTL));
    let rival = other.claim("m", TTL);
    ours.join(&first).await?.held()?;
    ours.join(&evicted).await?.ahead()?;
    other.join(&rival).await?.ahead()?;
    ours.leave(&first).await?;
    ours.end(&evicted, Manner::Evict).await?;
    other.join(&evicted).await?.ahead()?;
    ours.join(&last).await?.ahead()?;
    ours.leave(&evicted).await?;
    ours.refresh(&last).await?.ahead()?;
    Ok(())
}
