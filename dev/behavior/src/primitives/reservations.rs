//! Reservations, which one client takes and another ends.

use std::time::Duration;

use leasehold::{
    ClaimRef, ClaimView, Client, ErrorKind, IfFree, Manner, Mutex, Query, Reservation, ReservationState,
};

use crate::setup::Setup;
use crate::test::{AT_LEAST, CALM, Test, test};
use crate::verdict::{Verdict, ensure};

const LONG: Duration = Duration::from_secs(600);

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("reservations", another_client_ends_only_that_reservation).needs(&[AT_LEAST, CALM]),
        test!("reservations", the_token_of_a_guard_ends_nothing).needs(&[AT_LEAST, CALM]),
        test!("reservations", waiters_keep_their_places_and_tokens).needs(&[AT_LEAST, CALM]),
        test!("reservations", another_client_extends_but_never_shortens_or_revives).needs(&[AT_LEAST, CALM]),
        test!("reservations", permits_and_members_are_reserved).needs(&[AT_LEAST, CALM]),
        test!("reservations", work_keeps_the_lock_until_it_has_stopped).needs(&[AT_LEAST, CALM]),
        test!("reservations", owner_ids_share_one_reservation).needs(&[AT_LEAST, CALM]),
        test!("reservations", unfinished_ends_are_finished_by_a_waiter).needs(&[AT_LEAST, CALM]),
        test!("reservations", bad_reservations_are_refused),
    ]
}

async fn another_client_ends_only_that_reservation(setup: Setup) -> Verdict {
    let (one, (two, seen), name) = (setup.client().await?, setup.watched().await?, setup.name("m"));
    let first = one.mutex(&name)?.payload("task 7").reserve(LONG).await?.expect("a new name is free");
    ensure!(one.mutex(&name)?.reserve(LONG).await?.is_none(), "one client has reserved it twice");
    one.shutdown(LONG).await?;

    let mutex = two.mutex(&name)?;
    let end = async {
        seen.queued(1).await;
        mutex.end_reservation(first).await
    };
    let (guard, ended) =
        setup.within("the waiter gets it", async { tokio::join!(mutex.lock(), end) }).await?;
    let guard = guard?;
    ensure!(ended? && guard.token() > first, "the reservation was not found, or its token is too high");
    ensure!(!mutex.end_reservation(first).await?, "a repeated call has found something");
    guard.release().await?;

    ensure!(mutex.reserve(LONG).await? > Some(first), "the next reservation has no higher token");
    ensure!(!mutex.end_reservation(first).await?, "a late call has found something");
    ensure!(mutex.try_lock().await.if_free()?.is_none(), "a late call has ended the next reservation");
    Ok(())
}

/// The lock's reservations.
async fn listed(client: &Client, mutex: &Mutex) -> Verdict<Vec<ClaimView>> {
    let queue = client.inspect(Query::exactly(mutex.name())).await?.queue(mutex.name());
    Ok(queue.into_iter().flat_map(|queue| queue.claims).filter(|claim| claim.meta.is_reservation()).collect())
}

fn is_lost<T>(result: leasehold::Result<T>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::Lost)
}

async fn waiters_keep_their_places_and_tokens(setup: Setup) -> Verdict {
    let ((one, seen), two, name) = (setup.watched().await?, setup.client().await?, setup.name("m"));
    // The holder belongs to the waiter's client, so that the grant is a local handoff where the engine has that.
    let (mutex, other) = (one.mutex(&name)?.payload("why"), two.mutex(&name)?);
    let guard = mutex.lock().await?;
    let first = guard.token();
    let behind = async {
        seen.queued(1).await;
        let waiting = listed(&two, &other).await?;
        ensure!(matches!(&waiting[..], [claim] if claim.ttl_left < LONG / 2), "the waiter is {waiting:?}");
        let release = async {
            seen.queued(2).await;
            guard.release().await
        };
        let (last, released) = tokio::join!(mutex.lock(), release);
        released?;
        Verdict::Ok(last?.token())
    };
    let reserve = async {
        let token = mutex.reserve_within(LONG, Duration::MAX).await?;
        let held = listed(&two, &other).await?;
        let is_confirmed = |claim: &ClaimView| {
            claim.token == Some(token)
                && claim.ttl_left > LONG / 2
                && !claim.revoked
                && claim.meta.text() == Some("why")
        };
        ensure!(matches!(&held[..], [claim] if is_confirmed(claim)), "the reservation is {held:?}");
        ensure!(other.end_reservation(token).await?, "the reservation was not found");
        Verdict::Ok(token)
    };
    let (token, last) =
        setup.within("both are served", async { tokio::try_join!(reserve, behind) }).await??;
    ensure!(first < token && token < last, "the tokens are {first}, {token} and {last}");
    Ok(())
}

async fn another_client_extends_but_never_shortens_or_revives(setup: Setup) -> Verdict {
    let (one, two, name) = (setup.client().await?, setup.client().await?, setup.name("m"));
    let (mutex, longest) = (two.mutex(&name)?, two.info().reservation_max);
    let token = one.mutex(&name)?.reserve(LONG).await?.expect("a new name is free");
    one.shutdown(LONG).await?;
    for span in [longest, setup.short()] {
        mutex.extend_reservation(token, span).await?;
        ensure!(
            mutex.try_lock().await.if_free()?.is_none(),
            "the lock is free after an extension by {span:?}"
        );
        let held = listed(&two, &mutex).await?;
        let is_kept = |claim: &ClaimView| claim.token == Some(token) && claim.ttl_left > longest - LONG;
        ensure!(
            matches!(&held[..], [claim] if is_kept(claim)),
            "after {span:?}, the reservation is {held:?}"
        );
    }
    ensure!(mutex.end_reservation(token).await?, "the reservation was not found");
    ensure!(is_lost(mutex.extend_reservation(token, LONG).await), "an ended reservation was extended");

    let next = mutex.reserve(longest).await?.expect("the reservation has ended");
    ensure!(is_lost(mutex.extend_reservation(token, LONG).await), "an old token has extended its successor");
    ensure!(mutex.end_reservation(next).await?, "the longest reservation was not found");

    let token =
        mutex.reserve(setup.offered(Duration::from_secs(3))).await?.expect("the reservation has ended");
    setup.within("the reservation expires", mutex.lock()).await??.release().await?;
    ensure!(is_lost(mutex.extend_reservation(token, LONG).await), "an expired reservation was extended");
    Ok(())
}

async fn permits_and_members_are_reserved(setup: Setup) -> Verdict {
    let (one, two, name) = (setup.client().await?, setup.client().await?, setup.name("s"));
    let (semaphore, other) = (one.semaphore(&name, 3)?, two.semaphore(&name, 3)?);
    let tokens =
        [semaphore.reserve_many_within(2, LONG, LONG).await?, semaphore.reserve_within(LONG, LONG).await?];
    ensure!(other.reserve(LONG).await?.is_none(), "a fourth permit was reserved");
    let guards = [other.work_under(tokens[0], LONG).await?, other.work_under(tokens[1], LONG).await?];
    for guard in guards {
        guard.release().await?;
    }
    other.extend_reservation(tokens[0], LONG * 2).await?;
    ensure!(other.end_reservation(tokens[1]).await?, "the permit was not found");
    ensure!(other.try_acquire_many(2).await.if_free()?.is_none(), "both reservations have ended");
    other.try_acquire().await?.release().await?;

    let name = setup.name("p");
    let pool = one.pool(&name, ["a", "b"])?;
    let (first, (member, token)) =
        (pool.reserve_within(LONG, LONG).await?, pool.reserve_within(LONG, LONG).await?);
    ensure!(first.0 != member && pool.reserve(LONG).await?.is_none(), "a member was reserved twice");
    let mutex = two.mutex(&format!("{name}/{member}"))?;
    let both = async { tokio::try_join!(pool.reserve_within(LONG, LONG), mutex.end_reservation(token)) };
    let ((next, _), ended) = setup.within("the waiter gets the member", both).await??;
    ensure!(ended && next == member, "the waiter has {next}, and not {member}");
    Ok(())
}

async fn work_keeps_the_lock_until_it_has_stopped(setup: Setup) -> Verdict {
    let (one, two, name) = (setup.client().await?, setup.client().await?, setup.name("m"));
    let (mutex, worker) = (one.mutex(&name)?, two.mutex(&name)?);
    let token = mutex.reserve(LONG).await?.expect("a new name is free");
    let guard = worker.work_under(token, Duration::ZERO).await?;
    ensure!(guard.token() == token, "the work has the token {}", guard.token());
    ensure!(mutex.work_under(token, Duration::ZERO).await.if_free()?.is_none(), "two workers run at once");
    guard.release().await?;

    let guard = worker.work_under(token, Duration::ZERO).await?;
    let work = async {
        let is_revoked = async || Ok(listed(&two, &worker).await?.iter().any(|claim| claim.revoked));
        setup.until("the reservation is revoked", is_revoked).await?;
        ensure!(is_lost(worker.extend_reservation(token, LONG).await), "a revoked reservation was extended");
        ensure!(worker.try_lock().await.if_free()?.is_none(), "the lock is free under the work");
        // This is `Lost` if a renewal has come first.
        drop(guard.release().await);
        Verdict::Ok(())
    };
    let both = async { tokio::join!(mutex.end_reservation(token), work) };
    let (ended, worked) = setup.within("the work stops", both).await?;
    worked?;
    ensure!(ended? && listed(&two, &mutex).await?.is_empty(), "the reservation has stayed");

    let minute = Duration::from_secs(60);
    let token = mutex.reserve(minute * 2).await?.expect("the lock is free");
    worker.work_under(token, LONG).await?.release().await?;
    let has_margin = listed(&two, &mutex).await?[0].ttl_left > minute * 3;
    ensure!(has_margin == two.info().keeps_dead_claims, "the margin for the server's clock: {has_margin}");
    Ok(())
}

async fn owner_ids_share_one_reservation(setup: Setup) -> Verdict {
    let clients = [setup.client().await?, setup.client().await?, setup.client().await?];
    for kind in ["mutex", "permits", "pool"] {
        let name = setup.name(kind);
        let of = |nth: usize, id: &str| -> leasehold::Result<Reservation> {
            match kind {
                "mutex" => clients[nth].mutex(&name)?.reservation(id),
                "permits" => clients[nth].semaphore(&name, 3)?.reservation(id),
                _ => clients[nth].pool(&name, ["a", "b", "c"])?.reservation(id),
            }
        };
        let [one, two, three] = [of(0, "job 7")?, of(1, "job 7")?, of(2, "job 7")?];
        let race = async {
            tokio::try_join!(
                one.reserve_within(LONG, LONG),
                two.reserve_within(LONG, LONG),
                three.reserve_within(LONG, LONG)
            )
        };
        let (first, second, third) = setup.within("the calls agree", race).await??;
        let is_same = |other: &leasehold::Reserved| (&other.name, other.token) == (&first.name, first.token);
        ensure!(is_same(&second) && is_same(&third), "{kind}: {first:?}, {second:?} and {third:?}");
        let repeated = two.reserve(LONG * 3).await?;
        ensure!(repeated.as_ref().is_some_and(is_same), "{kind}: the repeat has {repeated:?}");
        let held = listed(&clients[0], &clients[0].mutex(first.name.as_str())?).await?;
        let held: Vec<_> = held.iter().filter(|claim| claim.is_held()).collect();
        ensure!(matches!(held[..], [claim] if claim.ttl_left > LONG * 2), "{kind}: the holders are {held:?}");

        let differing = match kind {
            "permits" => Some(one.clone().permits(2)),
            "pool" => Some(clients[0].pool(&name, ["x"])?.reservation("job 7")?),
            _ => None,
        };
        if let Some(differing) = differing {
            let refused = differing.reserve(LONG).await;
            ensure!(
                refused.as_ref().is_err_and(|error| error.kind() == ErrorKind::Refused),
                "{kind}: {refused:?}"
            );
        }
        let stranger = of(0, "job 8")?;
        ensure!(
            is_lost(stranger.extend(LONG).await) && !stranger.end().await?,
            "{kind}: another id has matched"
        );

        let state = async || Verdict::Ok(one.read().await?.map(|view| view.state));
        let guard = three.work_under(LONG).await?;
        ensure!(guard.token() == first.token, "{kind}: the work has the token {}", guard.token());
        ensure!(state().await? == Some(ReservationState::InUse), "{kind}: the work is not shown");
        guard.release().await?;
        ensure!(state().await? == Some(ReservationState::Idle), "{kind}: the work is still shown");
        ensure!(two.end().await? && state().await?.is_none(), "{kind}: the reservation has stayed");
    }
    Ok(())
}

async fn unfinished_ends_are_finished_by_a_waiter(setup: Setup) -> Verdict {
    let (one, two, name) = (setup.client().await?, setup.client().await?, setup.name("m"));
    let mutex = one.mutex(&name)?;
    let token = mutex.reserve(LONG).await?.expect("a new name is free");
    let id = listed(&one, &mutex).await?[0].id;
    one.unlock(ClaimRef { name: mutex.name().clone(), id }, Manner::Revoke).await?;
    let guard = setup.within("the waiter gets the lock", two.mutex(&name)?.lock()).await??;
    ensure!(guard.token() > token, "the waiter has the token {}", guard.token());
    Ok(guard.release().await?)
}

async fn the_token_of_a_guard_ends_nothing(setup: Setup) -> Verdict {
    let (one, two) = (setup.client().await?, setup.client().await?);
    for state in ["live", "revoked", "released"] {
        let name = setup.name(state);
        let guard = one.mutex(&name)?.at_least(LONG).payload("reservation").lock().await?;
        let (token, mutex) = (guard.token(), two.mutex(&name)?);
        match state {
            "revoked" => {
                one.unlock(ClaimRef { name: guard.name().clone(), id: guard.id() }, Manner::Revoke).await?
            }
            "released" => guard.release().await?,
            _ => {}
        }
        ensure!(is_lost(mutex.extend_reservation(token, LONG).await), "a {state} hold was extended");
        ensure!(!mutex.end_reservation(token).await?, "a {state} hold counts as a reservation");
        ensure!(mutex.reserve(LONG).await?.is_none(), "a {state} hold has ended");
    }
    Ok(())
}

async fn bad_reservations_are_refused(setup: Setup) -> Verdict {
    let client = setup.client().await?;
    let mutex = client.mutex(&setup.name("m"))?;
    let kind = if client.info().at_least { ErrorKind::InvalidInput } else { ErrorKind::Unsupported };
    for span in [Duration::ZERO, Duration::MAX] {
        let refused = mutex.reserve(span).await;
        ensure!(refused.as_ref().is_err_and(|error| error.kind() == kind), "{span:?} gives {refused:?}");
    }
    let forged = mutex.payload("#leasehold-reservation 7").try_lock().await.if_free();
    ensure!(
        forged.as_ref().is_err_and(|error| error.kind() == ErrorKind::InvalidInput),
        "the mark gives {forged:?}"
    );
    Ok(())
}
