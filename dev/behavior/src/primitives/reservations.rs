//! Reservations, which one client takes and another ends.

use std::time::Duration;

use leasehold::{ClaimRef, ErrorKind, IfFree, Manner};

use crate::setup::Setup;
use crate::test::{AT_LEAST, CALM, Test, test};
use crate::verdict::{Verdict, ensure};

const LONG: Duration = Duration::from_secs(600);

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("reservations", another_client_ends_only_that_reservation).needs(&[AT_LEAST, CALM]),
        test!("reservations", the_token_of_a_guard_ends_nothing).needs(&[AT_LEAST, CALM]),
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
