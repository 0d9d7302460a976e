//! Rules 4 and 6 of the engine contract, and the deadline of rule 5: which requests set a claim's deadline, and from when
//! its TTL counts.

use std::sync::Arc;
use std::time::Duration;

use leasehold::Env;
use leasehold_core::Claim;
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::Standing;
use leasehold_testkit::time::SkewedClock;

use crate::broken::{time, with};
use crate::probe::{LONG, NEXT_IS_HELD};
use crate::setup::Setup;
use crate::test::{DEATHS_END, ONE_QUEUE, OWN_CLOCK, PROCESSES, Test, test};
use crate::verdict::{Failure, Verdict, ensure};
use crate::wait::patiently;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("line4", others_do_not_prolong_a_hold).misses(
            NEXT_IS_HELD,
            "renews whoever it knows",
            with::<time::AnyoneRenewsAll>,
        ),
        test!("line4", others_do_not_shorten_a_hold)
            .catches("cuts the holder for a newcomer", with::<time::NewcomerCutsHolder>),
        test!("line4", a_later_request_does_not_shorten_a_hold),
        test!("line4", a_standings_ttl_counts_from_the_request)
            .catches("boasts of its ttl", with::<time::BoastsOfTtl>),
        test!("line4", look_again_is_when_the_one_ahead_can_die)
            .needs(&[OWN_CLOCK])
            .catches("sends waiters to look too late", with::<time::LooksTooLate>),
        test!("line5", a_hand_over_is_under_the_deadline_of_the_last_refresh).needs(&[OWN_CLOCK]).misses(
            NEXT_IS_HELD,
            "renews at the hand-over",
            with::<time::HandOverRenews>,
        ),
        test!("line6", a_holder_is_not_forgotten_early)
            .needs(&[DEATHS_END])
            .catches("forgets holders", with::<time::ForgetsHolders>),
        test!("line6", a_waiter_is_not_forgotten_early)
            .needs(&[ONE_QUEUE])
            .catches("forgets waiters", with::<time::ForgetsWaiters>),
        test!("line6", no_two_wall_clocks_are_compared)
            .needs(&[PROCESSES])
            .catches("compares wall clocks", time::ComparesWallClocks::around),
    ]
}

/// The waiter refreshes constantly, and other claims join, inspect and leave. The holder must still expire.
async fn others_do_not_prolong_a_hold(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    patiently(setup.short(), async |ttl| {
        let name = format!("m {ttl:?}");
        let [next, passer_by] = [0; 2].map(|_| probe.claim(&name, LONG));
        let joined = probe.join_short(&mut probe.claim(&name, ttl)).await?;
        joined.held()?;
        let told = probe.join(&next).await?;
        if told.answered >= joined.sent + ttl {
            return Ok(None);
        }
        told.ahead()?;
        let asking = async {
            loop {
                probe.join(&passer_by).await?;
                probe.queues().await?;
                probe.leave(&passer_by).await?;
                probe.pause().await;
            }
        };
        tokio::select! {
            held = probe.until_held(&next) => held.map(|_| Some(())),
            failed = asking => failed,
        }
    })
    .await
}

async fn others_do_not_shorten_a_hold(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    let (mut holder, next) = (probe.claim("m", setup.short()), probe.claim("m", LONG));
    let joined = probe.join_short(&mut holder).await?;
    joined.held()?;
    probe.join(&next).await?;
    let held = probe.until_held(&next).await?;
    ensure!(
        held.answered >= joined.sent + holder.ttl,
        "a hold of {:?} ended after {:?} at the most",
        holder.ttl,
        held.answered.since(joined.sent)
    );
    Ok(())
}

/// Through the lock service, a late request with a shorter TTL can follow the one whose answer the holder counts on.
async fn a_later_request_does_not_shorten_a_hold(setup: Setup) -> Verdict {
    let (probe, other) = (setup.probe().await?, setup.probe().await?);
    let holder = probe.claim("m", LONG);
    let short = Claim { ttl: setup.short(), ..holder.clone() };
    probe.join(&holder).await?.held()?;
    probe.join(&short).await?.held()?;
    probe.refresh(&short).await?.held()?;
    let next = other.claim("m", LONG);
    other.join(&next).await?.ahead()?;
    other.keep(&next, other.env.now() + short.ttl * 3 / 2).await?;
    other.refresh(&next).await?.ahead().map(drop)
}

/// The engine honours the TTL in its reply: it grants the lock to no other claim until that TTL has passed since the request
/// was sent.
async fn a_standings_ttl_counts_from_the_request(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    let other = setup.probe().await?;
    let (mut holder, next) = (probe.claim("m", setup.short()), other.claim("m", LONG));
    let joined = probe.join_short(&mut holder).await?;
    let Standing::Held { ttl, .. } = joined.standing else {
        return joined.held().map(drop);
    };
    let told = other.join(&next).await?;
    if let Standing::Queued { ttl, .. } = told.standing {
        ensure!(ttl <= WAITING_TTL_MAX, "a waiter lives {WAITING_TTL_MAX:?} at the most, not {ttl:?}");
    }
    let held = other.until_held(&next).await?;
    ensure!(
        held.answered >= joined.sent + ttl,
        "a standing promised {ttl:?}, but the next one held after {:?}",
        held.answered.since(joined.sent)
    );
    Ok(())
}

/// A waiter that polls only at the `look_again` times still gets the lock.
async fn look_again_is_when_the_one_ahead_can_die(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    patiently(setup.short(), async |ttl| {
        let name = format!("m {ttl:?}");
        let (mut holder, next) = (probe.claim(&name, ttl), probe.claim(&name, LONG));
        probe.join_short(&mut holder).await?.held()?;
        let mut told = probe.join(&next).await?;
        for _ in 0..5 {
            let Standing::Queued { ttl: own, look_again, .. } = told.standing else { break };
            ensure!(look_again < own, "told to look in {look_again:?}, when the one ahead lives {ttl:?}");
            let look_at = told.answered + look_again;
            probe.until(look_at).await;
            if probe.env.now() > told.sent + own {
                return Ok(None);
            }
            told = probe.refresh(&next).await?;
        }
        told.held()?;
        Ok(Some(()))
    })
    .await
}

/// A waiter sends its last refresh, is handed the lock, and sends nothing more. It must expire by the short TTL that it
/// requested as a waiter, although its TTL as a holder would be long.
async fn a_hand_over_is_under_the_deadline_of_the_last_refresh(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    let [holder, silent, last] = [0; 3].map(|_| probe.claim("m", LONG));
    probe.join(&holder).await?.held()?;
    let asked = probe.join(&silent).await?;
    asked.ahead()?;
    probe.join(&last).await?;
    probe.leave(&holder).await?;
    let held = probe.until_held(&last).await?;
    ensure!(held.answered >= asked.sent + WAITING_TTL_MAX, "who was handed the lock lost it early");
    probe.refresh(&silent).await?.gone()
}

async fn a_holder_is_not_forgotten_early(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    let other = setup.probe().await?;
    let (mut holder, next) = (probe.claim("m", setup.short()), other.claim("m", LONG));
    let mut last = probe.join_short(&mut holder).await?;
    other.join(&next).await?;
    // The holder renews a few times, and then stops.
    for _ in 0..3 {
        other.keep(&next, last.sent + holder.ttl / 3).await?;
        let told = probe.refresh(&holder).await?;
        if told.standing == Standing::Gone {
            ensure!(
                told.answered >= last.sent + holder.ttl,
                "gone {:?} after a request for {:?}",
                told.answered.since(last.sent),
                holder.ttl
            );
            return Ok(());
        }
        last = told;
    }
    let held = other.until_held(&next).await?;
    ensure!(
        held.answered >= last.sent + holder.ttl,
        "the next one held {:?} after a request for {:?}",
        held.answered.since(last.sent),
        holder.ttl
    );
    Ok(())
}

async fn a_waiter_is_not_forgotten_early(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    let other = setup.probe().await?;
    let (holder, last) = (other.claim("m", LONG), other.claim("m", LONG));
    let mut waiter = probe.claim("m", setup.short());
    other.join(&holder).await?.held()?;
    let asked = probe.join_short(&mut waiter).await?;
    asked.ahead()?;
    other.join(&last).await?;
    let one_ahead = |s: &Standing| matches!(s, Standing::Queued { ahead: 1, .. });
    let passed = other.refresh_until(&last, "a silent waiter is passed over", one_ahead).await?;
    ensure!(
        passed.answered >= asked.sent + waiter.waiting_ttl(),
        "passed over {:?} after a request for {:?}",
        passed.answered.since(asked.sent),
        waiter.waiting_ttl()
    );
    probe.refresh(&waiter).await?.gone()
}

async fn no_two_wall_clocks_are_compared(setup: Setup) -> Verdict {
    const HOUR: i64 = 3600;
    let wrong = |by| Env { clock: Arc::new(SkewedClock::with_wall_offset(by)), ..setup.env.clone() };
    let behind = setup.probe_on(&wrong(-HOUR)).await?;
    let ahead = setup.probe_on(&wrong(HOUR)).await?;
    // Whichever of the two clients holds the lock, the other gets it neither too early nor an hour late.
    for (holds, waits, name) in [(&behind, &ahead, "m1"), (&ahead, &behind, "m2")] {
        let (mut holder, next) = (holds.claim(name, setup.short()), waits.claim(name, LONG));
        let joined = holds.join_short(&mut holder).await?;
        joined.held()?;
        waits.join(&next).await?;
        let held = waits.until_held(&next).await?;
        let kept: Duration = held.answered.since(joined.sent);
        if kept < holder.ttl {
            return Err(Failure::Violation(format!("a hold of {:?} ended after {kept:?}", holder.ttl)));
        }
    }
    Ok(())
}
