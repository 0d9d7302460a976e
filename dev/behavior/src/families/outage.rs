//! A SQL server restarts, stalls or loses its tables, or its clock steps.

use leasehold_core::{Refresh, Standing};

use super::{SECOND, TABLES, TTL, timed_out};
use crate::servers::database::{Database, Own};
use crate::setup::Setup;
use crate::stack::with_option;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};

const HOUR: f64 = 3600.0;

pub(super) fn tests() -> Vec<Test> {
    vec![
        test!("outage", a_holder_and_a_waiter_survive_a_restart).on(TABLES),
        test!("outage", a_pause_times_out_and_keeps_the_hold).on(TABLES),
        test!("outage", tokens_rise_after_the_tables_are_dropped).on(TABLES),
        test!("outage", a_backward_clock_step_keeps_holds_and_token_order).on(TABLES),
        test!("outage", a_forward_clock_step_ends_holds_early).on(TABLES),
    ]
}

async fn a_holder_and_a_waiter_survive_a_restart(setup: Setup) -> Verdict {
    let db = Database::start(&setup, Own::Usual)?;
    let client = setup.client_at(&db.url, TTL).await?;
    let mutex = client.mutex("m")?;
    let guard = mutex.lock().await?;
    let waiter = tokio::spawn(async move { mutex.lock().await });
    db.restart()?;
    ensure!(guard.is_valid(), "the restart has ended the hold");
    // The release may report a lost connection. The client retries it in the background.
    drop(setup.within("the database is back", guard.release()).await?);
    Ok(setup.within("the waiter gets the lock", waiter).await???.release().await?)
}

async fn a_pause_times_out_and_keeps_the_hold(setup: Setup) -> Verdict {
    let db = Database::start(&setup, Own::Usual)?;
    // This creates the tables.
    setup.probe_at(&db.url).await?;
    setup.expect_faults();
    let probe = setup.probe_at(&with_option(&db.url, "timeout=300ms")).await?;
    let claim = probe.claim("m", TTL);
    let token = probe.join(&claim).await?.held()?;
    db.pause()?;
    timed_out(&probe.engine.refresh(&[Refresh { claim: claim.key(), ttl: TTL, raise: None }]).await[0])?;
    db.resume()?;
    ensure!(probe.refresh(&claim).await?.held()? == token, "the pause has changed the token");
    Ok(())
}

async fn tokens_rise_after_the_tables_are_dropped(setup: Setup) -> Verdict {
    let db = Database::create(&setup)?;
    let token = async || {
        let probe = setup.probe_at(&db.url).await?;
        probe.join(&probe.claim("m", TTL)).await?.held()
    };
    let before = token().await?;
    let recreate = format!("DROP DATABASE {0}; CREATE DATABASE {0}", db.name);
    db.query(db.dialect("DROP SCHEMA public CASCADE; CREATE SCHEMA public", &recreate))?;
    let after = token().await?;
    ensure!(after > before, "{after} follows {before}");
    Ok(())
}

async fn a_backward_clock_step_keeps_holds_and_token_order(setup: Setup) -> Verdict {
    let db = Database::start(&setup, Own::FakeClock)?;
    let probe = setup.probe_at(&db.url).await?;
    let [holder, waiter, next] = [(); 3].map(|()| probe.claim("m", TTL));
    let first = probe.join(&holder).await?.held()?;
    db.shift_clock(-HOUR)?;
    probe.join(&waiter).await?.ahead()?;
    ensure!(probe.refresh(&holder).await?.held()? == first, "the step has changed the token");
    // A holder that dies now expires after its TTL, not after an hour.
    let standing = probe.refresh(&waiter).await?.standing;
    ensure!(
        matches!(standing, Standing::Queued { look_again, .. } if look_again <= TTL),
        "the waiter is {standing:?}"
    );
    db.shift_clock(-HOUR + (TTL + SECOND).as_secs_f64())?;
    let mut last = probe.join(&next).await?.held()?;
    ensure!(last > first, "{last} follows {first}");
    // A new engine finds a clock that is behind the last token. The crash must not reset the tokens to that clock.
    db.kill()?;
    db.restart()?;
    let probe = setup.probe_at(&db.url).await?;
    for _ in 0..4 {
        let claim = probe.claim("n", TTL);
        let token = probe.join(&claim).await?.held()?;
        ensure!(token > last, "after a crash, {token} follows {last}");
        last = token;
        probe.leave(&claim).await?;
    }
    Ok(())
}

async fn a_forward_clock_step_ends_holds_early(setup: Setup) -> Verdict {
    let db = Database::start(&setup, Own::FakeClock)?;
    let probe = setup.probe_at(&db.url).await?;
    let holder = probe.claim("m", TTL);
    let first = probe.join(&holder).await?.held()?;
    db.shift_clock(HOUR)?;
    // The first holder still considers its lease valid, so only a fence can tell the two apart.
    let second = probe.join(&probe.claim("m", TTL)).await?.held()?;
    ensure!(second > first, "{second} follows {first}");
    probe.refresh(&holder).await?.gone()
}
