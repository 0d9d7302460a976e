//! How holds end: by a manual unlock, a drop, a shutdown or a loss. Also covers the blocking API.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold::{ClaimRef, Client, ErrorKind, Guard, IfFree, Manner, Query, blocking};
use tokio::sync::oneshot;

use crate::setup::Setup;
use crate::test::{CALM, ONE_QUEUE, Test, URL, test};
use crate::verdict::{Failure, Verdict, ensure};
use crate::wait::{briefly, patiently};

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("ending", a_dropped_guard_lets_go),
        test!("ending", who_drops_a_guard_is_not_in_its_own_way).needs(&[CALM]),
        test!("ending", a_dropped_client_lets_go),
        test!("ending", shutdown_leaves_nothing),
        test!("ending", a_revoked_holder_is_past_its_deadline_before_the_next_one_holds).needs(&[ONE_QUEUE]),
        test!("ending", a_revoked_waiter_is_past_its_deadline_before_the_next_one_holds).needs(&[ONE_QUEUE]),
        test!("ending", an_evicted_holder_is_followed_at_once).needs(&[ONE_QUEUE]),
        test!("ending", run_releases_when_the_work_is_done),
        test!("ending", run_cancels_the_work_when_the_lock_is_lost),
        test!("ending", the_blocking_api_does_the_same).needs(&[URL]),
    ]
}

async fn a_dropped_guard_lets_go(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let name = setup.name("m");
    for _ in 0..10 {
        drop(one.mutex(&name)?.lock().await?);
        let next = setup.within("the next one gets it", two.mutex(&name)?.lock()).await??;
        drop(next);
    }
    setup.emptied(&two).await
}

/// Many tasks run at once, because engines send requests differently under high contention.
async fn who_drops_a_guard_is_not_in_its_own_way(setup: Setup) -> Verdict {
    let client = setup.client().await?;
    let one = async |nth: usize| -> Verdict {
        let mutex = client.mutex(&setup.name(&format!("m{nth}")))?;
        mutex.lock().await?.release().await?;
        for turn in 0..4 {
            ensure!(
                mutex.try_lock().await.if_free()?.is_some(),
                "task {nth} is told in turn {turn} that its lock is busy"
            );
        }
        Ok(())
    };
    futures_util::future::try_join_all((0..12).map(one)).await?;
    setup.emptied(&client).await
}

/// A guard keeps its client's driver alive. Once both the guard and the client are dropped, the claim is released.
async fn a_dropped_client_lets_go(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let name = setup.name("m");
    let guard = one.mutex(&name)?.ttl(setup.ttl().min(Duration::from_secs(15))).lock().await?;
    drop(one);
    let last = guard.deadline();
    setup.within("the hold is renewed without its client", guard.renewed(last)).await?;
    ensure!(guard.is_valid(), "the hold was lost with its client");
    drop(guard);
    drop(setup.within("the next one gets it", two.mutex(&name)?.lock()).await??);
    setup.emptied(&two).await
}

async fn shutdown_leaves_nothing(setup: Setup) -> Verdict {
    let ((one, seen), two) = (setup.watched().await?, setup.client().await?);
    let mut guards = Vec::new();
    for at in 0..20 {
        guards.push(one.mutex(&setup.name(&format!("held {at}")))?.lock().await?);
    }
    let waiting = tokio::spawn({
        let lock = one.mutex(&setup.name("held 0"))?;
        async move { lock.lock().await.map(drop) }
    });
    setup.within("one waits", seen.queued(1)).await?;
    one.shutdown(Duration::from_secs(20)).await?;
    for guard in &guards {
        setup.within("the guards are lost", guard.lost()).await?;
        ensure!(!guard.is_valid(), "a guard is valid after its client was shut down");
    }
    let refused = setup.within("the waiter is told", waiting).await??;
    ensure!(
        refused.as_ref().is_err_and(|e| e.kind() == ErrorKind::Closed),
        "who waited at a shutdown is told {refused:?}"
    );
    let refused = one.mutex(&setup.name("new"))?.lock().await.map(drop);
    ensure!(
        refused.as_ref().is_err_and(|e| e.kind() == ErrorKind::Closed),
        "a new lock after a shutdown gives {refused:?}"
    );
    setup.emptied(&two).await
}

/// The name and id by which another client unlocks a hold. If the service binds claims to a replica, only that replica knows the
/// guard's id, so the client takes the public id from its listing.
async fn claim_of(setup: &Setup, guard: &Guard, other: &Client) -> Verdict<ClaimRef> {
    let name = guard.name().clone();
    if !setup.stack.is_service() || setup.info.portable_claims {
        return Ok(ClaimRef { name, id: guard.id() });
    }
    let page = setup.ask(async || other.inspect(Query::exactly(&name)).await).await?;
    match page.queues.iter().flat_map(|queue| &queue.claims).find(|claim| claim.token == Some(guard.token()))
    {
        Some(claim) => Ok(ClaimRef { name, id: claim.id }),
        None => Err(Failure::Violation(format!("{guard:?} is missing from {page:?}"))),
    }
}

/// Revoking is safe: by the time the successor holds the lock, the old holder no longer considers its lease valid.
async fn a_revoked_holder_is_past_its_deadline_before_the_next_one_holds(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let name = setup.name("m");
    let guard = one.mutex(&name)?.ttl(setup.offered(Duration::from_secs(5))).lock().await?;
    let key = claim_of(&setup, &guard, &two).await?;
    setup.ask(async || two.unlock(key.clone(), Manner::Revoke).await).await?;
    let next = setup.within("the next one gets it", two.mutex(&name)?.lock()).await??;
    ensure!(!guard.is_valid(), "the next one holds while the revoked one believes that it does");
    ensure!(next.token() > guard.token(), "the next hold's token is not above");
    let late = guard.release().await;
    ensure!(late.as_ref().is_err_and(|e| e.kind() == ErrorKind::Lost), "a revoked guard's release: {late:?}");
    drop(next);
    setup.emptied(&two).await
}

/// The same is true for a revoked waiter that is granted the lock at that moment: its engine may hand it the lock locally
/// before the server knows of the handoff.
async fn a_revoked_waiter_is_past_its_deadline_before_the_next_one_holds(setup: Setup) -> Verdict {
    patiently(setup.offered(Duration::from_secs(1)), async |ttl| {
        let ((one, seen), two) = (setup.watched().await?, setup.client().await?);
        let name = setup.name(&format!("m {ttl:?}"));
        let guard = one.mutex(&name)?.ttl(ttl).lock().await?;
        let waiting = tokio::spawn({
            let lock = one.mutex(&name)?.ttl(ttl);
            async move { lock.lock().await }
        });
        tokio::select! {
            waits = setup.within("one waits", seen.queued(1)) => waits?,
            () = guard.lost() => return Ok(None),
        }
        let page = setup.ask(async || two.inspect(Query::exactly(guard.name())).await).await?;
        // The service shows a claim to other clients under another id.
        let own = setup.ask(async || one.inspect(Query::exactly(guard.name())).await).await?;
        if !guard.is_valid() {
            return Ok(None);
        }
        let [Some([_, waiter]), Some([_, own])] = [&page, &own].map(|p| p.queues.first().map(|q| &*q.claims))
        else {
            return Err(Failure::Violation(format!(
                "one holds and one waits, and shown is {page:?}, {own:?}"
            )));
        };
        let waiter = ClaimRef { name: guard.name().clone(), id: waiter.id };
        setup.ask(async || two.unlock(waiter.clone(), Manner::Revoke).await).await?;
        drop(guard.release().await);
        // The waiter may have joined again meanwhile, with a new claim that was not revoked.
        let revoked = setup.within("the waiter gets it", waiting).await??;
        let revoked = revoked.ok().filter(|guard| guard.id() == own.id);
        let next = setup.within("the next one gets it", two.mutex(&name)?.lock()).await??;
        ensure!(
            revoked.is_none_or(|guard| !guard.is_valid()),
            "the next one holds while the revoked one believes that it does"
        );
        drop(next);
        setup.emptied(&two).await.map(Some)
    })
    .await
}

async fn an_evicted_holder_is_followed_at_once(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let lock = one.mutex(&setup.name("m"))?.ttl(setup.endless());
    let guard = lock.lock().await?;
    let key = claim_of(&setup, &guard, &two).await?;
    setup.ask(async || two.unlock(key.clone(), Manner::Evict).await).await?;
    // The successor must get the lock long before the TTL ends, because the TTL is longer than any test.
    let next = setup.within("the next one gets it", two.mutex(&setup.name("m"))?.lock()).await??;
    ensure!(next.token() > guard.token(), "only the token tells the two apart, and it is not above");
    drop((guard, next));
    setup.emptied(&two).await
}

async fn run_releases_when_the_work_is_done(setup: Setup) -> Verdict {
    let client = setup.client().await?;
    let lock = client.mutex(&setup.name("m"))?;
    let inner = lock.clone();
    let (valid, busy) = lock
        .run(|lease| async move { (lease.is_valid(), inner.try_lock().await.if_free().map(|g| g.is_none())) })
        .await?;
    ensure!(valid && busy?, "the work was not done under the lock");
    setup.emptied(&client).await
}

/// Sets a flag when it is dropped.
struct Flag(Arc<AtomicBool>);

impl Drop for Flag {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

async fn run_cancels_the_work_when_the_lock_is_lost(setup: Setup) -> Verdict {
    let client = setup.client().await?;
    let lock = client.mutex(&setup.name("m"))?.ttl(setup.short());
    let (started, begun) = oneshot::channel();
    let dropped = Arc::new(AtomicBool::new(false));
    let flag = Flag(Arc::clone(&dropped));
    let running = tokio::spawn(async move {
        lock.run(|lease| async move {
            let _flag = flag;
            drop(started.send(lease));
            std::future::pending::<()>().await;
        })
        .await
    });
    let lease = setup.within("the work starts", begun).await?;
    let lease = lease.map_err(|_| Failure::Trouble("the work did not start".into()))?;
    let key = ClaimRef { name: lease.name().clone(), id: lease.id() };
    setup.ask(async || client.unlock(key.clone(), Manner::Evict).await).await?;
    let ended = setup.within("the work is cancelled", running).await??;
    ensure!(ended.as_ref().is_err_and(|e| e.kind() == ErrorKind::Lost), "cancelled work says {ended:?}");
    ensure!(dropped.load(Ordering::SeqCst), "the work was not dropped");
    ensure!(!lease.is_valid(), "the lost lease is valid");
    setup.emptied(&client).await
}

/// The blocking code runs on its own thread. It opens the engine by its URL, without layers.
async fn the_blocking_api_does_the_same(setup: Setup) -> Verdict {
    let (url, name) = (setup.url.clone(), setup.name("m"));
    let (done, ended) = oneshot::channel();
    std::thread::spawn(move || drop(done.send(blocking_round(&url, &name))));
    let ended = setup.within("blocking code comes to its end", ended).await?;
    ended.map_err(|_| Failure::Violation("blocking code panicked".into()))?
}

fn blocking_round(url: &str, name: &str) -> Verdict {
    let locks = blocking::connect(url)?;
    let lock = locks.mutex(name)?;
    let guard = lock.lock()?;
    ensure!(guard.is_valid(), "what was just locked is not valid");
    ensure!(lock.try_lock().if_free()?.is_none(), "a held lock was had by trying");
    let waited = briefly(async |timeout| lock.lock_within(timeout).if_free())
        .now_or_never()
        .expect("nothing in it awaits")?;
    ensure!(waited.is_none(), "a held lock was had by waiting");
    let (token, waiter) = (guard.token(), lock.clone());
    let waiting = std::thread::spawn(move || waiter.lock().map(|g| g.token()));
    guard.release()?;
    match waiting.join() {
        Ok(next) => ensure!(next? > token, "the next hold's token is not above"),
        Err(_) => ensure!(false, "the waiting thread panicked"),
    }
    let answer = lock.run(|lease| if lease.is_valid() { 42 } else { 0 })?;
    ensure!(answer == 42, "the work was not done under the lock");
    if locks.info().shared {
        let shared = locks.rwlock(&format!("{name} rw"))?;
        let (one, two) = (shared.read()?, shared.read()?);
        ensure!(shared.try_write().if_free()?.is_none(), "a writer came between readers");
        one.release()?;
        two.release()?;
    }
    Ok(locks.shutdown(Duration::from_secs(20))?)
}
