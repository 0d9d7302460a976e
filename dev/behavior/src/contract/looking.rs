//! `inspect`: what it lists, one page at a time.

use leasehold::{ListingHandle, Name, Query};

use crate::broken::{queue, with};
use crate::probe::LONG;
use crate::setup::Setup;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};

/// Sorted by their bytes, which differs from any alphabetical order.
const NAMES: &[&str] =
    &["page/", "page/ ", "page/10", "page/9", "page/B", "page/_", "page/a", "page/ä", "page/🔒"];

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("inspect", pages_follow_the_order_of_names)
            .catches("shows the first page for ever", with::<queue::FirstPageForEver>)
            .catches("shows what was not asked for", with::<queue::PrefixUnheard>),
        test!("inspect", interleaved_listings_contain_every_lock_that_stays)
            .catches("shows the first page for ever", with::<queue::FirstPageForEver>),
        test!("inspect", the_queue_is_shown_in_its_order)
            .catches("moves who refreshes to the end", with::<queue::RefreshLosesPlace>),
    ]
}

async fn pages_follow_the_order_of_names(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    for name in NAMES.iter().rev().chain(&["pagf", "pag", "other"]) {
        probe.join(&probe.claim(name, LONG)).await?.held()?;
    }
    let expected: Vec<String> = NAMES.iter().map(|name| setup.name(name)).collect();
    for limit in [1, 2, 100] {
        let mut shown = Vec::new();
        let mut after = None;
        for _ in 0..=NAMES.len() {
            let query = Query { prefix: setup.name("page/"), after, limit };
            let page = setup.ask(async || probe.engine.inspect(query.clone(), None).await).await?;
            ensure!(page.queues.len() <= limit, "a page of {limit} has {} queues", page.queues.len());
            shown.extend(page.queues.iter().map(|q| q.name.to_string()));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        ensure!(shown == expected, "in pages of {limit} it shows {shown:?}");
    }
    Ok(())
}

/// A new listing starts before each page of the earlier ones, and each follows a new lock. A scan that one listing has kept would
/// lack that lock. Meanwhile, other locks end.
async fn interleaved_listings_contain_every_lock_that_stays(setup: Setup) -> Verdict {
    struct Listing {
        handle: ListingHandle,
        query: Option<Query>,
        expected: Vec<Name>,
        shown: Vec<Name>,
    }
    let probe = setup.probe().await?;
    let passing = ["page/1", "page/A", "page/z"].map(|name| probe.claim(name, LONG));
    let staying: Vec<_> = NAMES.iter().map(|name| probe.claim(name, LONG)).collect();
    let (early, late) = staying.split_at(NAMES.len() - passing.len());
    for claim in early.iter().chain(&passing) {
        probe.join(claim).await?.held()?;
    }
    let mut listings: Vec<Listing> = Vec::new();
    for round in 0..NAMES.len() {
        if let Some((new, ended)) = late.get(round).zip(passing.get(round)) {
            probe.join(new).await?.held()?;
            probe.leave(ended).await?;
            listings.push(Listing {
                handle: ListingHandle::new(),
                query: Some(Query { prefix: setup.name("page/"), after: None, limit: 2 }),
                expected: staying[..=early.len() + round].iter().map(|claim| claim.name.clone()).collect(),
                shown: Vec::new(),
            });
        }
        for listing in &mut listings {
            let Some(query) = listing.query.take() else { continue };
            let page =
                setup.ask(async || probe.engine.inspect(query.clone(), Some(&listing.handle)).await).await?;
            ensure!(page.queues.len() <= query.limit, "a page of 2 has {} queues", page.queues.len());
            listing.shown.extend(page.queues.into_iter().map(|queue| queue.name));
            listing.query = page.next.map(|next| Query { after: Some(next), ..query });
        }
    }
    for Listing { query, expected, shown, .. } in listings {
        ensure!(query.is_none() && shown.is_sorted_by(|a, b| a < b), "the pages show {shown:?}");
        ensure!(expected.iter().all(|name| shown.contains(name)), "{shown:?} lacks one of {expected:?}");
    }
    Ok(())
}

async fn the_queue_is_shown_in_its_order(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    let claims: Vec<_> = (0..5).map(|_| probe.claim("m", LONG)).collect();
    for claim in &claims {
        probe.join(claim).await?;
    }
    probe.refresh(&claims[1]).await?.ahead()?;
    let queues = probe.queues().await?;
    let shown: Vec<_> = queues.iter().flat_map(|q| &q.claims).map(|c| c.id).collect();
    let expected: Vec<_> = claims.iter().map(|c| c.id).collect();
    ensure!(shown == expected, "it shows {shown:?} instead of {expected:?}");
    let tokens = queues.iter().flat_map(|q| &q.claims).filter(|c| c.token.is_some()).count();
    ensure!(tokens == 1, "{tokens} of five claims to a mutex are shown with a token");
    for pair in queues.iter().flat_map(|q| q.claims.windows(2)) {
        ensure!(pair[0].age >= pair[1].age, "who came later is shown as older: {pair:?}");
    }
    Ok(())
}
