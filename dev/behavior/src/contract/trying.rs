//! Rule 10 of the engine contract: after a try, the claim is held or does not exist.

use futures_util::future::try_join_all;
use leasehold_core::claim::Claim;
use leasehold_core::engine::Standing;

use crate::broken::{tries, with};
use crate::probe::{LONG, Probe};
use crate::setup::Setup;
use crate::test::{DEATHS_END, ONE_QUEUE, PERMITS, SHARED, Test, test};
use crate::verdict::{Verdict, ensure};

const TRY_TAKES_OVER: &str = "a try gets the lock of a dead holder";
/// How many clients try at once, and how often.
const RIVALS: usize = 5;
const ROUNDS: usize = 12;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("line10", a_repeated_try_gets_the_same_hold)
            .catches("refuses a repeated try", with::<tries::RefusesRepeats>),
        test!("line10", a_refused_try_does_not_block_the_next)
            .catches("queues tries", with::<tries::Queues>)
            .catches("keeps refused tries", with::<tries::KeepsRefused>),
        test!("line10", a_try_does_not_pass_a_waiter)
            .needs(&[SHARED, ONE_QUEUE])
            .catches("lets tries pass waiters", with::<tries::PassesWaiters>),
        test!("line10", tries_take_exactly_the_free_permits)
            .needs(&[PERMITS])
            .catches("keeps refused tries", with::<tries::KeepsRefused>),
        test!("line10", a_try_removes_its_waiting_claim_and_keeps_its_granted_one)
            .catches("keeps refused tries", with::<tries::KeepsRefused>)
            .catches("refuses a repeated try", with::<tries::RefusesRepeats>),
        test!("line10", one_of_overlapping_tries_of_a_free_lock_wins)
            .catches("lets tries refuse each other", with::<tries::RefuseEachOther>),
        test!("line10", tries_alone_take_over_from_a_dead_holder).needs(&[DEATHS_END]).misses(
            TRY_TAKES_OVER,
            "never lets a try remove a dead claim",
            with::<tries::KeepsTheDead>,
        ),
    ]
}

async fn a_repeated_try_gets_the_same_hold(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    let (first, next) = (probe.claim("m", LONG), probe.claim("m", LONG));
    let token = probe.try_claim(&first).await?.held()?;
    ensure!(probe.try_claim(&first).await?.held()? == token, "a repeated try got another token");
    ensure!(probe.refresh(&first).await?.held()? == token, "a renewal got another token");
    probe.leave(&first).await?;
    ensure!(probe.try_claim(&next).await?.held()? > token, "the next try's token did not rise");
    Ok(())
}

async fn a_refused_try_does_not_block_the_next(setup: Setup) -> Verdict {
    let (probe, other) = (setup.probe().await?, setup.probe().await?);
    let holder = probe.claim("m", LONG);
    probe.join(&holder).await?.held()?;
    for by in [&probe, &other] {
        let refused = by.claim("m", LONG);
        by.try_claim(&refused).await?.busy()?;
        by.refresh(&refused).await?.gone()?;
    }
    probe.leave(&holder).await?;
    other.try_claim(&other.claim("m", LONG)).await?.held()?;
    Ok(())
}

async fn a_try_does_not_pass_a_waiter(setup: Setup) -> Verdict {
    let (probe, other) = (setup.probe().await?, setup.probe().await?);
    let writer = probe.writer("rw");
    probe.try_claim(&probe.reader("rw")).await?.held()?;
    other.try_claim(&other.reader("rw")).await?.held()?;
    other.try_claim(&other.writer("rw")).await?.busy()?;
    probe.join(&writer).await?.ahead()?;
    other.try_claim(&other.reader("rw")).await?.busy()?;
    probe.leave(&writer).await?;
    other.try_claim(&other.reader("rw")).await?.held()?;
    Ok(())
}

async fn tries_take_exactly_the_free_permits(setup: Setup) -> Verdict {
    let (probe, other) = (setup.probe().await?, setup.probe().await?);
    let first = probe.part("s", 3, 5);
    probe.try_claim(&first).await?.held()?;
    other.try_claim(&other.part("s", 3, 5)).await?.busy()?;
    other.try_claim(&other.part("s", 2, 5)).await?.held()?;
    probe.try_claim(&probe.part("s", 1, 5)).await?.busy()?;
    probe.leave(&first).await?;
    other.try_claim(&other.part("s", 3, 5)).await?.held()?;
    Ok(())
}

async fn a_try_removes_its_waiting_claim_and_keeps_its_granted_one(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    let [holder, early, granted] = [0; 3].map(|_| probe.claim("m", LONG));
    let token = probe.join(&holder).await?.held()?;
    probe.join(&early).await?.ahead()?;
    probe.join(&granted).await?.ahead()?;
    probe.try_claim(&early).await?.busy()?;
    probe.refresh(&early).await?.gone()?;
    probe.leave(&holder).await?;
    ensure!(probe.try_claim(&granted).await?.held()? > token, "the waiter's token did not rise");
    probe.try_claim(&probe.claim("m", LONG)).await?.busy()
}

async fn one_of_overlapping_tries_of_a_free_lock_wins(setup: Setup) -> Verdict {
    let mut probes = Vec::new();
    for _ in 0..RIVALS {
        probes.push(setup.probe().await?);
    }
    for round in 0..ROUNDS {
        // Both new locks, and locks that have been used.
        let name = format!("m{}", round / 3);
        let tries: Vec<(&Probe, Claim)> = probes.iter().map(|by| (by, by.claim(&name, LONG))).collect();
        let answers = try_join_all(tries.iter().map(|(by, claim)| by.try_claim(claim))).await?;
        let standings: Vec<&Standing> = answers.iter().map(|told| &told.standing).collect();
        let winners = answers.iter().filter(|told| told.token().is_some()).count();
        ensure!(winners == 1, "{winners} of the tries won in round {round}: {standings:?}");
        for ((by, claim), told) in tries.iter().zip(&answers) {
            if told.token().is_some() { by.leave(claim).await? } else { told.busy()? }
        }
    }
    Ok(())
}

async fn tries_alone_take_over_from_a_dead_holder(setup: Setup) -> Verdict {
    let (probe, other) = (setup.probe().await?, setup.probe().await?);
    let token = probe.join_short(&mut probe.claim("m", setup.short())).await?.held()?;
    let trying = async {
        loop {
            let told = other.try_claim(&other.claim("m", LONG)).await?;
            if let Some(next) = told.token() {
                ensure!(next > token, "the token did not rise");
                return Ok(());
            }
            told.busy()?;
            other.until(other.env.now() + setup.short() / 8).await;
        }
    };
    setup.within(TRY_TAKES_OVER, trying).await?
}
