//! Locks that belong to a SQL session: PostgreSQL's advisory locks and MySQL's `GET_LOCK`.

use futures_util::future::try_join_all;
use leasehold::{IfFree, Manner};
use leasehold_core::{Leave, Standing};
use tokio::task::JoinSet;

use super::{SECOND, SESSION_LOCKS, TTL, join_once, timed_out};
use crate::servers::database::{Database, Own};
use crate::setup::Setup;
use crate::stack::with_option;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};

pub(super) fn tests() -> Vec<Test> {
    vec![
        test!("sessions", a_late_grant_is_released).on(SESSION_LOCKS),
        test!("sessions", an_unrenewed_claim_expires_although_its_session_lives).on(SESSION_LOCKS),
        test!("sessions", a_cancelled_wait_ends_in_the_server).on(SESSION_LOCKS),
        test!("sessions", waiters_share_connections).on(SESSION_LOCKS),
        test!("sessions", the_longest_claim_sets_the_session_timeout).on(SESSION_LOCKS),
        test!("sessions", local_handoff_does_not_starve_other_clients).on(SESSION_LOCKS),
    ]
}

/// A join times out on a paused server. When the server resumes and grants it, the engine releases that lock and keeps its others.
async fn a_late_grant_is_released(setup: Setup) -> Verdict {
    let db = Database::start(&setup, Own::Usual)?;
    let other = setup.probe_at(&db.url).await?;
    setup.expect_faults();
    let probe = setup.probe_at(&with_option(&db.url, "timeout=300ms")).await?;
    let (kept, late) = (probe.claim("kept", TTL), probe.claim("late", TTL));
    probe.join(&kept).await?.held()?;
    db.pause()?;
    timed_out(&join_once(&probe, &late).await)?;
    let left = probe.engine.leave(&[Leave { claim: late.key(), manner: Manner::Release }]).await;
    // Only `GET_LOCK` may need the server for this.
    ensure!(left[0].is_ok() || db.dialect(false, true), "the leave returns {left:?}");
    db.resume()?;
    setup
        .until("the late lock is free", async || {
            let claim = other.claim("late", TTL);
            let is_free = other.join(&claim).await?.token().is_some();
            other.leave(&claim).await.map(|()| is_free)
        })
        .await?;
    other.join(&other.claim("kept", TTL)).await?.ahead()?;
    probe.refresh(&kept).await?.held().map(drop)
}

async fn an_unrenewed_claim_expires_although_its_session_lives(setup: Setup) -> Verdict {
    let (one, two) = (setup.probe().await?, setup.probe().await?);
    let (holder, waiter) = (one.claim("m", SECOND * 3 / 2), two.claim("m", TTL));
    let joined = one.join(&holder).await?;
    joined.held()?;
    let queued = two.join(&waiter).await?;
    ensure!(
        queued.ahead().is_ok() || queued.answered >= joined.sent + holder.ttl,
        "the waiter is {:?}",
        queued.standing
    );
    two.until_held(&waiter).await?;
    one.refresh(&holder).await?.gone()
}

async fn a_cancelled_wait_ends_in_the_server(setup: Setup) -> Verdict {
    let db = Database::create(&setup)?;
    let waiting = db.dialect(
        "pg_locks JOIN pg_stat_activity USING (pid) WHERE datname = current_database() AND locktype = 'advisory' AND NOT granted",
        "information_schema.processlist WHERE db = DATABASE() AND state = 'User lock'",
    );
    let (one, two, name) =
        (setup.client_at(&db.url, TTL).await?, setup.client_at(&db.url, TTL).await?, setup.name("m"));
    let guard = one.mutex(&name)?.lock().await?;
    let mutex = two.mutex(&name)?;
    let waiter = tokio::spawn(async move { mutex.lock().await.map(drop) });
    setup.until("a session waits", async || Ok(db.count(waiting)? == 1)).await?;
    waiter.abort();
    setup.until("no session waits", async || Ok(db.count(waiting)? == 0)).await?;
    guard.release().await?;
    // `try_lock` could fail here, because the client may still be cancelling the first wait.
    drop(setup.within("the lock is free", two.mutex(&name)?.lock()).await??);
    Ok(())
}

/// Six waiters share two connections, and each gets its lock.
async fn waiters_share_connections(setup: Setup) -> Verdict {
    let db = Database::create(&setup)?;
    let one = setup.client_at(&db.url, TTL).await?;
    let two = setup.client_at(&with_option(&db.url, "waiters=2"), TTL).await?;
    let (mut guards, mut waiters) = (Vec::new(), Vec::new());
    for nth in 0..6 {
        guards.push(one.mutex(&setup.name(&nth.to_string()))?.lock().await?);
    }
    for guard in &guards {
        let mutex = two.mutex(guard.name().as_str())?;
        waiters.push(tokio::spawn(async move { mutex.lock().await }));
    }
    for guard in guards {
        guard.release().await?;
    }
    let guards = setup.within("each waiter gets its lock", try_join_all(waiters)).await??;
    if db.dialect(true, false) {
        let connections = db.connections()?;
        ensure!(connections <= 4 + 2, "the clients have {connections} connections");
    }
    for guard in guards {
        ensure!(guard?.is_valid(), "a waiter has lost its lock");
    }
    Ok(())
}

/// The server keeps an idle session for as long as its longest claim needs, even if a shorter claim joins later.
async fn the_longest_claim_sets_the_session_timeout(setup: Setup) -> Verdict {
    let (probe, passing) = (setup.probe().await?, setup.probe().await?);
    let told = probe.join_all(&[probe.claim("long", 60 * SECOND), probe.claim("short", 2 * SECOND)]).await?;
    ensure!(told.iter().all(|standing| matches!(standing, Standing::Held { .. })), "free locks are {told:?}");
    // No claim is renewed. Waiting for this one to expire gives the server time to end idle sessions.
    passing.join(&passing.claim("passes", 6 * SECOND)).await?.held()?;
    let other = setup.client().await?;
    drop(setup.within("the 6 s claim expires", other.mutex(&setup.name("passes"))?.lock()).await??);
    ensure!(
        other.mutex(&setup.name("long"))?.try_lock().await.if_free()?.is_none(),
        "two clients hold the lock"
    );
    Ok(())
}

async fn local_handoff_does_not_starve_other_clients(setup: Setup) -> Verdict {
    let (one, two, name) = (setup.client().await?, setup.client().await?, setup.name("m"));
    let mut tasks: JoinSet<Verdict> = JoinSet::new();
    for _ in 0..4 {
        let mutex = one.mutex(&name)?;
        tasks.spawn(async move {
            loop {
                mutex.lock().await?.release().await?;
            }
        });
    }
    for _ in 0..20 {
        setup.within("the other client gets the lock", two.mutex(&name)?.lock()).await??.release().await?;
    }
    tasks.try_join_next().unwrap_or(Ok(Ok(())))?
}
