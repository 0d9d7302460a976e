//! Several mutexes at once, and election.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::future::try_join_all;
use leasehold_core::IfFree;

use crate::setup::Setup;
use crate::test::{ONE_QUEUE, Test, test};
use crate::verdict::{Failure, Verdict, ensure};
use crate::wait::briefly;

/// How often each task locks.
const TURNS: usize = 10;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("together", nobody_is_caught_between_two_locks),
        test!("together", all_are_held_or_none),
        test!("together", followers_know_who_leads).needs(&[ONE_QUEUE]),
    ]
}

/// Two clients each want two locks, and list them in opposite orders.
async fn nobody_is_caught_between_two_locks(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let names = [setup.name("a"), setup.name("b")];
    let inside = Arc::new(AtomicU32::new(0));
    let in_chaos = setup.stack.has_faults();
    let tasks = (0..4).map(|who: usize| {
        let client = if who.is_multiple_of(2) { &one } else { &two };
        let listed = [&names[who % 2], &names[(who + 1) % 2]];
        let (both, inside) = (client.all(listed), Arc::clone(&inside));
        tokio::spawn(async move {
            let both = both?;
            for _ in 0..TURNS {
                let guards = loop {
                    match both.lock().await {
                        // TTLs are short under chaos, and a busy machine may not answer within one TTL.
                        Err(error) if in_chaos && error.is_transient() => {}
                        got => break got?,
                    }
                };
                let before = inside.fetch_add(1, Ordering::SeqCst);
                ensure!(before == 0, "{} others have the same two locks", before);
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                drop(guards.release().await);
            }
            Ok::<_, Failure>(())
        })
    });
    for task in setup.within("everybody gets both", try_join_all(tasks)).await?? {
        task?;
    }
    setup.emptied(&one).await
}

async fn all_are_held_or_none(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let names = ["a", "b", "c"].map(|name| setup.name(name));
    let all = one.all(&names)?;
    let theirs = two.mutex(&names[1])?.lock().await?;
    ensure!(all.try_lock().await.if_free()?.is_none(), "one of three is held, and all were had by trying");
    let waited = briefly(async |timeout| all.lock_within(timeout).await.if_free()).await?;
    ensure!(waited.is_none(), "one of three is held, and all were had by waiting a little");
    setup.thinned(&two, 1).await?;
    drop(theirs.release().await);
    let guards = setup.within("all are had", setup.ask(async || all.lock().await)).await??;
    ensure!(guards.is_valid() && guards.len() == 3, "three locks are held as {guards:?}");
    ensure!(
        two.mutex(&names[2])?.try_lock().await.if_free()?.is_none(),
        "one of three that are held was had"
    );
    drop(guards);
    setup.emptied(&two).await
}

async fn followers_know_who_leads(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let name = setup.name("e");
    let (ours, theirs) = (one.election(&name)?, two.election(&name)?);
    let leads = ours.candidate("10.0.0.7:80").lock().await?;
    let follow = async |after| {
        let next = setup.ask(async || theirs.next_leader(after).await);
        setup.within("a follower hears of a leader", next).await?
    };
    let first = follow(None).await?;
    ensure!(
        (&*first.address, first.token) == ("10.0.0.7:80", leads.token()),
        "{leads:?} leads, and others see {first:?}"
    );
    drop(leads.release().await);
    let leads = theirs.candidate("10.0.0.8:80").lock().await?;
    let second = follow(Some(first.token)).await?;
    ensure!(
        (&*second.address, second.token) == ("10.0.0.8:80", leads.token()),
        "{leads:?} leads, and others see {second:?}"
    );
    drop(leads);
    setup.emptied(&two).await
}
