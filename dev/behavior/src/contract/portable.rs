//! Portable claims: the requests for one claim come through two engines, `a` and `b`, as they do through two replicas of the service.
//!
//! An engine with local handoff remembers which of its claims is next. These tests make that memory stale.

use std::time::Duration;

use leasehold_core::Claim;

use crate::broken::{broken, queue, tokens, with};
use crate::probe::{LONG, Probe};
use crate::setup::Setup;
use crate::test::{ANYONE, CALM, PROCESSES, REJOINS, SHARED, Test, test};
use crate::verdict::{Verdict, ensure};
use crate::wait::patiently;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("portable", a_hold_is_renewed_and_released_elsewhere)
            .needs(&[PROCESSES, ANYONE])
            .catches("ignores a holder's leave", |e, _| broken(queue::LeaveUnheard { while_held: true }, e)),
        test!("portable", a_waiter_is_refreshed_and_withdrawn_elsewhere)
            .needs(&[PROCESSES, ANYONE])
            .catches("ignores a waiter's leave", |e, _| broken(queue::LeaveUnheard { while_held: false }, e)),
        test!("portable", a_handoff_is_continued_elsewhere)
            .needs(&[PROCESSES, ANYONE])
            .catches("mints anew for every answer", with::<tokens::TokenAnew>),
        test!("portable", a_former_holder_that_joins_again_elsewhere_hands_nothing_on)
            .needs(&[REJOINS, ANYONE, CALM]),
        test!("portable", a_former_holder_that_joins_again_waits_for_readers).needs(&[REJOINS, SHARED, CALM]),
    ]
}

async fn two(setup: &Setup) -> Verdict<(Probe, Probe)> {
    Ok((setup.probe().await?, setup.probe().await?))
}

async fn a_hold_is_renewed_and_released_elsewhere(setup: Setup) -> Verdict {
    let (a, b) = two(&setup).await?;
    patiently(setup.short(), async |ttl| {
        let name = format!("m {ttl:?}");
        let (mut holder, next) = (a.claim(&name, ttl), a.claim(&name, LONG));
        let joined = a.join_short(&mut holder).await?;
        let renewed = b.refresh(&Claim { ttl: LONG, ..holder.clone() }).await?;
        if renewed.answered >= joined.sent + ttl {
            return Ok(None);
        }
        ensure!(renewed.held()? == joined.held()?, "a renewal through another engine changed the token");
        a.until(joined.answered + ttl * 2).await;
        a.join(&next).await?.ahead()?;
        b.leave(&holder).await?;
        ensure!(a.refresh(&next).await?.held()? > joined.held()?, "the next token is not higher");
        a.refresh(&holder).await?.gone().map(Some)
    })
    .await
}

async fn a_waiter_is_refreshed_and_withdrawn_elsewhere(setup: Setup) -> Verdict {
    let (a, b) = two(&setup).await?;
    let [holder, waiter, last] = queue_of(&a).await?;
    ensure!(b.refresh(&waiter).await?.ahead()? == 1, "a refresh through another engine moved the waiter");
    ensure!(b.join(&waiter).await?.ahead()? == 1, "a join through another engine moved the waiter");
    b.leave(&waiter).await?;
    // Act like a client that has not received the first reply.
    a.leave(&waiter).await?;
    ensure!(a.refresh(&last).await?.ahead()? == 1, "the withdrawn waiter is still counted");

    // `a` still has `last` as the holder's successor.
    b.leave(&last).await?;
    let newcomer = b.claim("m", LONG);
    b.join(&newcomer).await?.ahead()?;
    a.leave(&holder).await?;
    b.refresh(&newcomer).await?.held()?;
    a.refresh(&last).await?.gone()
}

async fn a_handoff_is_continued_elsewhere(setup: Setup) -> Verdict {
    let (a, b) = two(&setup).await?;
    let [first, second, third, fourth] = queue_of(&a).await?;
    a.leave(&first).await?;
    let token = b.refresh(&second).await?.held()?;
    ensure!(a.refresh(&second).await?.held()? == token, "the engines disagree on the successor's token");
    a.refresh(&third).await?.ahead()?;
    a.refresh(&fourth).await?.ahead()?;

    // Both engines receive this release, and it must pass the lock on only once.
    b.leave(&second).await?;
    a.leave(&second).await?;
    let next = a.refresh(&third).await?.held()?;
    ensure!(next > token, "{next:?} follows {token:?}");
    ensure!(b.refresh(&third).await?.held()? == next, "the engines disagree on the third token");
    a.refresh(&fourth).await?.ahead()?;
    b.refresh(&fourth).await?.ahead()?;
    Ok(())
}

/// A holder and its waiters.
async fn queue_of<const N: usize>(probe: &Probe) -> Verdict<[Claim; N]> {
    let claims = [(); N].map(|()| probe.claim("m", LONG));
    for claim in &claims {
        probe.join(claim).await?;
    }
    Ok(claims)
}

/// A request that a paused replica has kept back arrives after the release, and so does a copy of the release.
async fn a_former_holder_that_joins_again_elsewhere_hands_nothing_on(setup: Setup) -> Verdict {
    let (a, b) = two(&setup).await?;
    let [former, holder] = queue_of(&a).await?;
    b.leave(&former).await?;
    b.refresh(&holder).await?.held()?;
    b.join(&former).await?.ahead()?;
    let waiter = a.claim("m", LONG);
    a.join(&waiter).await?.ahead()?;
    a.leave(&former).await?;
    a.refresh(&waiter).await?.ahead()?;
    b.refresh(&holder).await?.held().map(drop)
}

/// A writer is granted the lock between two of its requests, and repeats its request only after that hold has expired.
async fn a_former_holder_that_joins_again_waits_for_readers(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    patiently(setup.offered(Duration::from_secs(1)), async |ttl| {
        let name = format!("rw {ttl:?}");
        let (first, mut writer, reader) =
            (probe.writer(&name), Claim { ttl, ..probe.writer(&name) }, probe.reader(&name));
        probe.join(&first).await?.held()?;
        let joined = probe.join_short(&mut writer).await?;
        probe.leave(&first).await?;
        if probe.env.now() >= joined.sent + writer.waiting_ttl() {
            return Ok(None);
        }
        probe.join(&reader).await?;
        probe.until_held(&reader).await?;
        let again = probe.join(&writer).await?;
        ensure!(again.token().is_none(), "a writer is {:?} beside a reader", again.standing);
        Ok(Some(()))
    })
    .await
}
