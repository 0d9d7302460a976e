//! The options of a lock: TTL, minimum and maximum hold, payload and timeout.

use std::time::Duration;

use leasehold::{ErrorKind, IfFree, Mode, Query};

use crate::broken::{time, with};
use crate::setup::Setup;
use crate::test::{AT_LEAST, ONE_QUEUE, PERMITS, SHARED, Test, test};
use crate::verdict::{Verdict, ensure};
use crate::wait::{briefly, patiently};

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("terms", a_hold_outlives_its_ttl_by_renewal)
            .catches("does not renew", with::<time::RefreshDoesNotRenew>),
        test!("terms", at_least_survives_a_release).needs(&[AT_LEAST]),
        test!("terms", at_most_ends_a_hold),
        test!("terms", an_extended_hold_is_renewed_past_its_first_limit),
        test!("terms", busy_is_none_and_leaves_nothing),
        test!("terms", a_payload_is_seen_by_others).needs(&[ONE_QUEUE]),
        test!("terms", another_capacity_is_refused).needs(&[PERMITS]),
        test!("terms", a_mutex_and_a_writer_wait_for_each_other).needs(&[SHARED]),
        test!("terms", bad_terms_are_refused),
    ]
}

/// While a hold is being renewed, a waiter does not get the lock until the release.
async fn a_hold_outlives_its_ttl_by_renewal(setup: Setup) -> Verdict {
    patiently(setup.offered(Duration::from_secs(1)), async |ttl| {
        let (client, seen) = setup.watched().await?;
        let lock = client.mutex(&setup.name(&format!("m {ttl:?}")))?.ttl(ttl);
        let guard = lock.lock().await?;
        let mut waiter = tokio::spawn({
            let lock = lock.clone();
            async move { lock.lock().await }
        });
        tokio::select! {
            waits = setup.within("the other waits", seen.queued(1)) => waits?,
            () = guard.lost() => return Ok(None),
        }
        let enough = guard.deadline() + ttl * 2;
        while guard.deadline() < enough {
            let last = guard.deadline();
            tokio::select! {
                renewed = setup.within("the hold is renewed", guard.renewed(last)) => renewed?,
                early = &mut waiter => {
                    let early = early??;
                    ensure!(!guard.is_valid(), "{early:?} was had while {guard:?} is held");
                }
            }
            if !guard.is_valid() {
                return Ok(None);
            }
        }
        let token = guard.token();
        drop(guard);
        let next = setup.within("the other gets it", waiter).await???;
        ensure!(next.token() > token, "the next hold's token is not above");
        drop(next);
        setup.emptied(&client).await?;
        Ok(Some(()))
    })
    .await
}

async fn at_least_survives_a_release(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let kept = Duration::from_millis(700);
    let name = setup.name("m");
    let asked = setup.env.now();
    let guard = one.mutex(&name)?.at_least(kept).lock().await?;
    drop(guard.release().await);
    let next = setup.within("the next one gets it", two.mutex(&name)?.lock()).await??;
    let after = setup.env.now().since(asked);
    ensure!(after >= kept, "kept for at least {kept:?}, it was had again after {after:?}");
    drop(next);
    setup.emptied(&two).await
}

async fn at_most_ends_a_hold(setup: Setup) -> Verdict {
    let client = setup.client().await?;
    let lock = client.mutex(&setup.name("m"))?;
    let guard = lock.clone().at_most(setup.short()).lock().await?;
    setup.within("the hold ends", guard.lost()).await?;
    ensure!(!guard.is_valid() && guard.remaining().is_zero(), "a hold that is over says that it is valid");
    let next = setup.within("the next one gets it", lock.lock()).await??;
    let late = guard.release().await;
    ensure!(
        late.as_ref().is_err_and(|e| e.kind() == ErrorKind::Lost),
        "to release what is lost says {late:?}"
    );
    ensure!(next.is_valid(), "a late release ended the next one's hold");
    drop(next);
    setup.emptied(&client).await
}

async fn an_extended_hold_is_renewed_past_its_first_limit(setup: Setup) -> Verdict {
    patiently(setup.offered(Duration::from_secs(1)), async |most| {
        let client = setup.client().await?;
        let guard = client.mutex(&setup.name(&format!("m {most:?}")))?.at_most(most).lock().await?;
        let limit = client.clock().now() + most;
        drop(guard.extend(most * 2));
        setup.within("the hold is renewed", guard.renewed(limit)).await?;
        Ok(guard.is_valid().then_some(()))
    })
    .await
}

async fn busy_is_none_and_leaves_nothing(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let name = setup.name("m");
    let guard = one.mutex(&name)?.lock().await?;
    let lock = two.mutex(&name)?;
    for _ in 0..5 {
        let tried = lock.try_lock().await.if_free()?;
        ensure!(
            tried.is_none(),
            "a held lock was had by trying; checking its first holder gives {:?}",
            guard.check()
        );
        let waited = briefly(async |timeout| lock.lock_within(timeout).await.if_free()).await?;
        ensure!(
            waited.is_none(),
            "a held lock was had by waiting a little; checking its first holder gives {:?}",
            guard.check()
        );
    }
    setup.thinned(&two, 1).await?;
    ensure!(guard.is_valid(), "the holder was disturbed");
    drop(guard.release().await);
    let got = setup.within("patience is rewarded", lock.lock_within(Duration::from_secs(20))).await??;
    drop(got);
    setup.emptied(&two).await
}

async fn a_payload_is_seen_by_others(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    let lock = one.mutex(&setup.name("m"))?.payload("http://10.0.0.7:80/ \"leader\" Ω");
    let guard = lock.lock().await?;
    let page = setup.ask(async || two.inspect(Query::exactly(guard.name())).await).await?;
    let claim = page.queues.first().and_then(|q| q.claims.first());
    // On the service, a guard's id is its secret key, which other clients must not see.
    let shows_id = !setup.stack.is_service();
    ensure!(
        claim.is_some_and(|c| {
            c.meta.payload.as_deref() == Some("http://10.0.0.7:80/ \"leader\" Ω")
                && (c.id == guard.id()) == shows_id
                && c.token == Some(guard.token())
                && !c.meta.owner.is_empty()
        }),
        "others see {claim:?}"
    );
    drop(guard);
    setup.emptied(&two).await
}

async fn a_mutex_and_a_writer_wait_for_each_other(setup: Setup) -> Verdict {
    for mutex_first in [true, false] {
        let (one, (two, seen)) = (setup.client().await?, setup.watched().await?);
        let name = setup.name(&format!("mutex first {mutex_first}"));
        let (mutex, rwlock) = (two.mutex(&name)?, two.rwlock(&name)?);
        let first =
            if mutex_first { one.mutex(&name)?.lock().await? } else { one.rwlock(&name)?.write().await? };
        let attempt = async || match if mutex_first {
            rwlock.try_write().await.if_free()
        } else {
            mutex.try_lock().await.if_free()
        } {
            Err(error) if error.is_transient() => Err(error),
            answer => Ok(answer),
        };
        let tried = setup.ask(attempt).await?;
        if setup.info.separate_kinds {
            ensure!(
                tried.as_ref().is_err_and(|e| e.kind() == ErrorKind::Refused),
                "the other kind gives {tried:?}"
            );
        } else {
            ensure!(matches!(tried, Ok(None)), "trying the other kind gives {tried:?}");
            // On an engine with `own_queues`, the earlier try was counted as queued too.
            let queued = 1 + usize::from(setup.info.own_queues);
            let waiter =
                tokio::spawn(
                    async move { if mutex_first { rwlock.write().await } else { mutex.lock().await } },
                );
            setup.within("the other kind waits", seen.queued(queued)).await?;
            ensure!(!waiter.is_finished(), "the other kind did not wait");
            let token = first.token();
            drop(first);
            let second = setup.within("the other kind holds", waiter).await???;
            ensure!(second.token() > token, "token {} follows {token}", second.token());
            ensure!(second.mode() == Mode::Exclusive, "the second guard is {:?}", second.mode());
        }
    }
    Ok(())
}

async fn another_capacity_is_refused(setup: Setup) -> Verdict {
    let client = setup.client().await?;
    let name = setup.name("x");
    let permit = client.semaphore(&name, 3)?.acquire().await?;
    for refused in [
        client.mutex(&name)?.lock().await.map(drop),
        client.rwlock(&name)?.read().await.map(drop),
        client.semaphore(&name, 4)?.acquire().await.map(drop),
    ] {
        let kind = refused.as_ref().err().map(leasehold::Error::kind);
        ensure!(kind == Some(ErrorKind::Refused), "another capacity than the queue's gives {refused:?}");
    }
    ensure!(permit.is_valid(), "the holder was disturbed");
    drop(permit);
    setup.emptied(&client).await?;
    // Once its queue is empty, the name can be used for another kind of lock.
    drop(client.mutex(&name)?.lock().await?);
    setup.emptied(&client).await
}

async fn bad_terms_are_refused(setup: Setup) -> Verdict {
    let client = setup.client().await?;
    let lock = client.mutex(&setup.name("m"))?;
    let (least, most) = (client.info().ttl_min, client.info().ttl_max);
    for bad in [
        lock.clone().ttl(Duration::ZERO),
        lock.clone().ttl(least / 2),
        lock.clone().ttl(most + Duration::from_secs(1)),
        lock.clone().at_most(Duration::ZERO),
        lock.clone().payload(&"x".repeat(2000)),
    ] {
        let refused = bad.try_lock().await.if_free();
        let kind = refused.as_ref().err().map(leasehold::Error::kind);
        ensure!(kind == Some(ErrorKind::InvalidInput), "{bad:?} gives {refused:?}");
    }
    if !client.info().at_least {
        let refused = lock.at_least(Duration::from_secs(1)).try_lock().await.if_free();
        let kind = refused.as_ref().err().map(leasehold::Error::kind);
        ensure!(
            kind == Some(ErrorKind::Unsupported),
            "an at-least hold that is not offered gives {refused:?}"
        );
    }
    setup.emptied(&client).await
}
