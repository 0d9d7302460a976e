//! Progress: as long as some caller wants a lock, the lock is granted, however other callers give up.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use leasehold::{Client, IfFree, Mutex};

use crate::broken::{queue, tries, with};
use crate::setup::Setup;
use crate::test::{CALM, ONE_QUEUE, Test, test};
use crate::verdict::{Failure, Verdict, ensure};

const CLIENTS: usize = 4;
/// How many tasks of each client call at once.
const TASKS: usize = 3;
const ROUNDS: usize = 8;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("progress", a_released_lock_goes_to_the_next_try_while_others_keep_trying)
            .needs(&[CALM])
            .catches("keeps refused tries", with::<tries::KeepsRefused>),
        test!("progress", callers_that_have_timed_out_leave_the_lock_to_one_that_stays)
            .needs(&[CALM, ONE_QUEUE])
            .catches("does not hear waiters leave", |e, _| {
                crate::broken::broken(queue::LeaveUnheard { while_held: false }, e)
            }),
    ]
}

async fn mutexes(setup: &Setup) -> Verdict<(Vec<Client>, Vec<Mutex>)> {
    let (mut clients, mut mutexes) = (Vec::new(), Vec::new());
    for _ in 0..CLIENTS {
        let client = setup.client().await?;
        mutexes.extend(vec![client.mutex(&setup.name("m"))?; TASKS]);
        clients.push(client);
    }
    Ok((clients, mutexes))
}

/// Every task tries until one has won. A try that began after the release can be refused only because another one has won.
async fn a_released_lock_goes_to_the_next_try_while_others_keep_trying(setup: Setup) -> Verdict {
    let (_clients, mutexes) = mutexes(&setup).await?;
    let mut guard = mutexes[0].lock().await?;
    for round in 0..ROUNDS {
        let is_released = Cell::new(false);
        let keep_trying = async |mutex: &Mutex| loop {
            let is_last = is_released.get();
            match mutex.try_lock().await.if_free()? {
                None if !is_last => tokio::task::yield_now().await,
                won => return Ok::<_, Failure>(won),
            }
        };
        let release = async {
            ensure!(mutexes[1].try_lock().await.if_free()?.is_none(), "a try got a held lock");
            guard.release().await?;
            is_released.set(true);
            Ok(())
        };
        let all = try_join(try_join_all(mutexes.iter().map(keep_trying)), release);
        let mut won: Vec<_> = setup.within("the tries end", all).await??.0.into_iter().flatten().collect();
        ensure!(won.len() == 1, "{} tries got the released lock in round {round}", won.len());
        guard = won.remove(0);
    }
    Ok(guard.release().await?)
}

/// The first callers to time out have few claims ahead, and withdraw. The later ones see high contention, and end with a
/// try.
async fn callers_that_have_timed_out_leave_the_lock_to_one_that_stays(setup: Setup) -> Verdict {
    let (clients, mutexes) = mutexes(&setup).await?;
    let (staying, seen) = setup.watched().await?;
    let holder = mutexes[0].lock().await?;
    let give_up = async |mutex: &Mutex| {
        // A slow machine may need longer than the timeout for a join, which is an error.
        let won = mutex.lock_within(Duration::from_millis(300)).await.if_free().ok().flatten();
        ensure!(won.is_none(), "a caller got a held lock");
        Ok(())
    };
    try_join_all(mutexes.iter().map(give_up)).await?;
    let mutex = staying.mutex(&setup.name("m"))?;
    let release = async {
        seen.queued(1).await;
        // A client's try waits for its withdrawals.
        for mutex in &mutexes {
            ensure!(mutex.try_lock().await.if_free()?.is_none(), "a try got a held lock");
        }
        let probe = setup.probe_of(clients[0].engine().clone(), setup.env.clone());
        let left = probe.standing_in(&probe.claim("m", setup.ttl())).await?;
        ensure!(left <= 2, "{left} claims are in the queue, which has one holder and one waiter");
        Ok(holder.release().await?)
    };
    let both = try_join(async { Ok(mutex.lock().await?) }, release);
    Ok(setup.within("the caller that stays gets the lock", both).await??.0.release().await?)
}
