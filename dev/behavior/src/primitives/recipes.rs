//! Hierarchical locks and cached reads.

use std::time::Duration;

use crate::setup::Setup;
use crate::test::{SHARED, Test, test};
use crate::verdict::{Failure, Verdict, ensure};
use leasehold_core::IfFree;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("recipes", a_node_excludes_its_branch_and_not_its_siblings).needs(&[SHARED]),
        test!("recipes", a_parent_and_a_child_are_ordered_by_the_parents_tokens).needs(&[SHARED]),
        test!("recipes", cached_readers_share_a_claim_until_their_own_writer_comes).needs(&[SHARED]),
        test!("recipes", cached_readers_do_not_starve_a_writer).needs(&[SHARED]),
    ]
}

async fn a_node_excludes_its_branch_and_not_its_siblings(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let (ours, theirs) = (one.hierarchy(&setup.name("w"))?, two.hierarchy(&setup.name("w"))?);
    let eu = ours.node(&setup.name("w/eu"))?.lock().await?;
    let us = theirs.node(&setup.name("w/us"))?;
    drop(setup.within("a sibling is acquired", us.lock()).await??.release().await);
    for name in ["w/eu/berlin", "w/eu", "w"] {
        let guard = theirs.node(&setup.name(name))?.try_lock().await.if_free()?;
        ensure!(guard.is_none(), "`{name}` was acquired while `w/eu` is held");
    }
    drop(eu);
    setup.emptied(&one).await
}

/// A fence relies on this order.
async fn a_parent_and_a_child_are_ordered_by_the_parents_tokens(setup: Setup) -> Verdict {
    let (one, (two, seen)) = (setup.client().await?, setup.watched().await?);
    let child = one.hierarchy(&setup.name("w"))?.node(&setup.name("w/eu"))?;
    let parent = two.hierarchy(&setup.name("w"))?.node(&setup.name("w"))?;
    let first = child.lock().await?;
    let before = first.ancestors()[0].token();
    let parent = tokio::spawn(async move { parent.run(async |lease| lease.token()).await });
    setup.within("the parent waits", seen.queued(1)).await?;
    drop(first);
    let between = setup.within("the parent is acquired", parent).await???;
    let after = child.run(async |lease| lease.ancestors()[0].token()).await?;
    ensure!(before < between && between < after, "the root's tokens were {before}, {between}, {after}");
    setup.emptied(&one).await
}

async fn cached_readers_share_a_claim_until_their_own_writer_comes(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let lock = one.rwlock(&setup.name("rw"))?.cached(Duration::MAX);
    let first = lock.read().await?;
    let (claim, second) = (first.clone(), lock.read().await?);
    // Under faults a claim may be at risk, and is then replaced.
    ensure!(second.id() == claim.id() || setup.stack.has_faults(), "two cached reads took two claims");
    drop((first, second));
    let theirs = two.rwlock(&setup.name("rw"))?.try_write().await.if_free()?;
    ensure!(theirs.is_none(), "a writer was acquired beside a cached claim");
    let writer = setup.within("the cache's own writer is acquired", lock.write()).await??;
    ensure!(!claim.is_valid() && writer.token() > claim.token(), "{writer:?} did not follow {claim:?}");
    drop(writer);
    setup.emptied(&one).await
}

/// Reads overlap without a gap until the writer has held the lock. The last claim is then idle, and is released too.
async fn cached_readers_do_not_starve_a_writer(setup: Setup) -> Verdict {
    const BOUND: Duration = Duration::from_millis(100);
    let (one, two) = (setup.client().await?, setup.client().await?);
    let lock = one.rwlock(&setup.name("rw"))?.cached(BOUND);
    let writer = two.rwlock(&setup.name("rw"))?;
    let mut reader = lock.read().await?;
    let readers = async {
        loop {
            one.clock().sleep_until(one.clock().now() + BOUND / 10).await;
            let Some(next) = setup.ask(async || lock.try_read().await.if_free()).await? else { break };
            reader = next;
        }
        drop(reader);
        Ok::<_, Failure>(())
    };
    let both = async { tokio::join!(readers, writer.write()) };
    let (readers, writer) = setup.within("the writer is acquired", both).await?;
    readers?;
    let token = writer?.token();
    ensure!(lock.read().await?.token() > token, "a read after the writer got an earlier claim");
    setup.emptied(&one).await
}
