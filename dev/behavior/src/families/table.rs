//! Queues in SQL tables: polling, retries, batches and many waiters.

use futures_util::future::try_join_all;
use leasehold::{Guard, Manner, Mutex, Wakeups};
use leasehold_core::engine::Refusal;
use leasehold_core::{Leave, Standing};

use super::{TABLES, TTL, join_once};
use crate::probe::LONG;
use crate::servers::database::{Database, Own};
use crate::setup::Setup;
use crate::stack::with_option;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};

pub(super) fn tests() -> Vec<Test> {
    vec![
        test!("table", waiters_poll_without_a_listener).on(TABLES),
        test!("table", retries_of_a_deadlock_end_at_the_timeout).on(TABLES),
        test!("table", a_batch_is_answered_item_by_item).on(TABLES),
        test!("table", a_thousand_holders_and_waiters_share_two_connections).on(TABLES),
    ]
}

async fn waiters_poll_without_a_listener(setup: Setup) -> Verdict {
    let url = with_option(&setup.url, "listen=off");
    let (one, two) = (setup.client_at(&url, TTL).await?, setup.client_at(&url, TTL).await?);
    ensure!(two.info().wakeups == Wakeups::Poll, "the wake-ups are {:?}", two.info().wakeups);
    let guard = one.mutex(&setup.name("m"))?.lock().await?;
    let mutex = two.mutex(&setup.name("m"))?;
    let waiter = tokio::spawn(async move { mutex.lock().await });
    leasehold_testkit::waiters::until_queue_has(&**one.engine(), guard.name(), 2).await;
    guard.release().await?;
    Ok(setup.within("the waiter polls", waiter).await???.release().await?)
}

async fn retries_of_a_deadlock_end_at_the_timeout(setup: Setup) -> Verdict {
    let db = Database::create(&setup)?;
    // This creates the tables.
    setup.probe_at(&db.url).await?;
    setup.expect_faults();
    let probe = setup.probe_at(&with_option(&db.url, "timeout=300ms")).await?;
    let claim = probe.claim("m", TTL);
    db.fail_each("INSERT", "40001", 1213)?;
    let reply = setup.within("the engine gives up", join_once(&probe, &claim)).await?;
    ensure!(reply.as_ref().is_err_and(|error| error.is_transient()), "the reply is {reply:?}");
    db.query(db.dialect("DROP TRIGGER fail_INSERT ON distributed_locks", "DROP TRIGGER fail_INSERT"))?;
    probe.join(&claim).await?.held().map(drop)
}

async fn a_batch_is_answered_item_by_item(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    let holder = probe.claim("m", TTL);
    let batch = [holder.clone(), probe.claim("n", TTL), probe.claim("m", TTL), probe.part("m", 1, 2), holder];
    let told = probe.join_all(&batch).await?;
    let is_expected = matches!(told[..], [
        Standing::Held { token, .. },
        Standing::Held { .. },
        Standing::Queued { ahead: 1, .. },
        Standing::Refused(Refusal::Capacity { current: 1 }),
        Standing::Held { token: repeated, .. },
    ] if repeated == token);
    ensure!(is_expected, "the answers are {told:?}");

    // A leave does not overtake the join of its claim.
    let claim = probe.claim("o", TTL);
    let leave = [Leave { claim: claim.key(), manner: Manner::Release }];
    let (joined, mut left) = tokio::join!(probe.engine.join(&[claim]), probe.engine.leave(&leave));
    ensure!(matches!(joined[0], Ok(Standing::Held { .. })), "the join returns {joined:?}");
    left.remove(0)?;
    probe.join(&probe.claim("o", TTL)).await?.held().map(drop)
}

/// It has its own server, because its load would time out the requests of other tests.
async fn a_thousand_holders_and_waiters_share_two_connections(setup: Setup) -> Verdict {
    let db = Database::start(&setup, Own::Usual)?;
    // After a timeout the engine reconnects, while MariaDB still lists the old connection.
    let client =
        setup.client_at(&db.dialect(db.url.clone(), with_option(&db.url, "timeout=10m")), LONG).await?;
    let mutexes = (0..1000).map(|nth| client.mutex(&nth.to_string())).collect::<Result<Vec<Mutex>, _>>()?;
    let holders = mutexes.iter().cloned().map(|mutex| tokio::spawn(async move { mutex.lock().await }));
    let guards = setup.within("all are held", try_join_all(holders)).await??;
    let guards = guards.into_iter().collect::<Result<Vec<Guard>, _>>()?;
    // Each waiter releases at once: until its first renewal, which queues behind all releases, it has only a waiter's short lease.
    let pass = |mutex: Mutex| tokio::spawn(async move { mutex.lock().await?.release().await });
    let waiters: Vec<_> = mutexes.into_iter().map(pass).collect();
    let waiting = db.dialect("leasehold_claim WHERE token IS NULL", "leasehold_claim WHERE NOT held");
    setup.until("all wait", async || Ok(db.count(waiting)? >= 1000)).await?;
    // PostgreSQL's engine replaces a connection whose renewal is overdue, and for a while has both.
    if db.dialect(true, false) {
        setup.until("two connections are left", async || Ok(db.connections()? <= 2)).await?;
    } else {
        let connections = db.connections()?;
        ensure!((1..=2).contains(&connections), "the engine has {connections} connections");
    }
    drop(guards);
    for waiter in waiters {
        setup.within("each waiter gets its lock", waiter).await???;
    }
    client.shutdown(LONG).await?;
    for table in ["leasehold_claim", "distributed_locks"] {
        ensure!(db.count(table)? == 0, "rows are left in {table}");
    }
    Ok(())
}
