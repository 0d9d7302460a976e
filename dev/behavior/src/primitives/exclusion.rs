//! Mutual exclusion between tasks and between processes, checked through the data that the lock protects.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::engine::Wakeups;
use leasehold_testkit::Worker;
use tokio::sync::Barrier;

use super::counter;
use crate::broken::{broken, queue, with};
use crate::setup::Setup;
use crate::stack::Stack;
use crate::test::{PROCESSES, Test, test};
use crate::verdict::{Failure, Verdict, ensure, note};

const WORKERS: u64 = 8;
const INCREMENTS: u64 = 200;
/// Replaces [`INCREMENTS`] on stacks with fast handoffs.
const INCREMENTS_VARIABLE: &str = "LEASEHOLD_INCREMENTS";
/// Without a lock, a process could finish a few increments before the next one has started.
const UNLOCKED_INCREMENTS: u64 = 2000;
/// Without a lock some increment is lost in the first round or two.
const ROUNDS_MAX: u32 = 20;
/// How many rounds with a lock may start where injected faults can expire a hold.
const ROUNDS_WITH_FAULTS: u32 = 3;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("exclusion", eight_tasks_lose_no_increment)
            .catches("is re-entrant for its session", with::<queue::ReentrantForSession>),
        test!("exclusion", eight_tasks_without_a_lock_lose_increments).control(),
        test!("exclusion", eight_processes_lose_no_increment).needs(&[PROCESSES]),
        test!("exclusion", eight_processes_without_a_lock_lose_increments).needs(&[PROCESSES]).control(),
        test!("exclusion", a_hundred_waiters_all_get_it).misses(
            "a hundred waiters all get it",
            "does not hear holders leave",
            |e, _| broken(queue::LeaveUnheard { while_held: true }, e),
        ),
        test!("exclusion", without_hints_everybody_gets_it_too),
    ]
}

/// The number of increments under a lock. It cannot be raised under chaos, through the service, or where each handoff waits for a
/// poll, because an increment takes many times as long there.
fn increments(setup: &Setup) -> Verdict<u64> {
    let quick = !setup.stack.has_faults() && !setup.stack.is_service() && setup.info.wakeups == Wakeups::Push;
    let Some(asked) = std::env::var(INCREMENTS_VARIABLE).ok().filter(|_| quick) else {
        return Ok(INCREMENTS);
    };
    let total = asked.parse().ok().filter(|total: &u64| *total > 0 && total.is_multiple_of(WORKERS));
    total.ok_or_else(|| {
        Failure::Trouble(format!(
            "{INCREMENTS_VARIABLE} must be a positive multiple of {WORKERS}, not `{asked}`"
        ))
    })
}

/// Runs a round of increments and checks that none is lost. A round returns `false` if a hold expired while it was in use, which
/// may rightly lose one. Without injected faults that is a failure; with them it is reported, and the round is repeated.
async fn lose_none(
    stack: &Stack,
    file: &Path,
    total: u64,
    mut round: impl AsyncFnMut() -> Verdict<bool>,
) -> Verdict {
    for nth in 1..=ROUNDS_WITH_FAULTS {
        counter::create(file)?;
        if round().await? {
            let (count, _) = counter::read(file)?;
            ensure!(count == total, "of {total} increments {count} are left");
            return Ok(());
        }
        ensure!(stack.has_faults(), "a hold expired during one increment, although no fault was injected");
        note(&format!("note: {stack}: a hold expired in round {nth} of at most {ROUNDS_WITH_FAULTS}"));
    }
    Err(Failure::Violation(format!("a hold expired in each of {ROUNDS_WITH_FAULTS} rounds")))
}

async fn eight_tasks_lose_no_increment(setup: Setup) -> Verdict {
    let (file, client, total) = (setup.file("counter")?, setup.client().await?, increments(&setup)?);
    let (lock, in_chaos) = (client.mutex(&setup.name("counter"))?, setup.stack.has_faults());
    lose_none(&setup.stack, &file, total, async || {
        let tasks = (0..WORKERS).map(|_| {
            let (file, lock) = (file.clone(), lock.clone());
            tokio::spawn(async move {
                for _ in 0..total / WORKERS {
                    if !counter::increment_locked(&file, &lock, in_chaos).await? {
                        return Ok(false);
                    }
                }
                Ok(true)
            })
        });
        counter::counts(try_join_all(tasks).await?)
    })
    .await?;
    setup.emptied(&client).await
}

async fn eight_tasks_without_a_lock_lose_increments(setup: Setup) -> Verdict {
    let file = setup.file("counter")?;
    for _ in 0..ROUNDS_MAX {
        counter::create(&file)?;
        let start = Arc::new(Barrier::new(WORKERS as usize));
        let tasks = (0..WORKERS).map(|_| {
            let (file, start) = (file.clone(), Arc::clone(&start));
            tokio::spawn(async move {
                start.wait().await;
                for _ in 0..UNLOCKED_INCREMENTS / WORKERS {
                    counter::increment_unlocked(&file).await?;
                }
                Ok::<_, Failure>(())
            })
        });
        for task in try_join_all(tasks).await? {
            task?;
        }
        if lost_some(&file, UNLOCKED_INCREMENTS) {
            return Ok(());
        }
    }
    Err(Failure::Violation("unlocked increments are not lost: the exclusion tests prove nothing".into()))
}

fn lost_some(file: &Path, total: u64) -> bool {
    counter::read(file).map_or(true, |(count, _)| count < total)
}

/// Makes eight processes increment the counter. Returns whether the round is valid, which means that no lease expired.
async fn increment_by_processes(setup: &Setup, role: &str, file: &Path, total: u64) -> Verdict<bool> {
    let arguments = [
        "--name".into(),
        setup.name("counter"),
        "--ttl-ms".into(),
        setup.ttl().as_millis().to_string(),
        "--turns".into(),
        (total / WORKERS).to_string(),
        "--file".into(),
        file.display().to_string(),
    ];
    let mut workers =
        (0..WORKERS).map(|_| setup.worker(role, &arguments)).collect::<Verdict<Vec<Worker>>>()?;
    for worker in &mut workers {
        let line = worker.line().await?;
        ensure!(line == "ready", "a worker said `{line}`");
    }
    for worker in &mut workers {
        worker.say("go")?;
    }
    let mut parts = Vec::new();
    for worker in &mut workers {
        parts.push(loop {
            match worker.line().await {
                Ok(line) if line.starts_with("turn ") => {}
                Ok(line) => break Ok(line == "done"),
                Err(ended) => break Err(ended.into()),
            }
        });
    }
    counter::counts(parts)
}

async fn eight_processes_lose_no_increment(setup: Setup) -> Verdict {
    let (file, total) = (setup.file("counter")?, increments(&setup)?);
    lose_none(&setup.stack, &file, total, async || {
        increment_by_processes(&setup, "increment", &file, total).await
    })
    .await?;
    setup.emptied(&setup.client().await?).await
}

async fn eight_processes_without_a_lock_lose_increments(setup: Setup) -> Verdict {
    let file = setup.file("counter")?;
    for _ in 0..ROUNDS_MAX {
        counter::create(&file)?;
        increment_by_processes(&setup, "increment-unlocked", &file, UNLOCKED_INCREMENTS).await?;
        if lost_some(&file, UNLOCKED_INCREMENTS) {
            return Ok(());
        }
    }
    Err(Failure::Violation("unlocked increments are not lost: the exclusion tests prove nothing".into()))
}

async fn a_hundred_waiters_all_get_it(setup: Setup) -> Verdict {
    let (client, seen) = setup.watched().await?;
    let lock = client.mutex(&setup.name("m"))?;
    let first = lock.lock().await?;
    let in_chaos = setup.stack.has_faults();
    let waiters: Vec<_> = (0..100)
        .map(|_| {
            let lock = lock.clone();
            tokio::spawn(async move {
                loop {
                    match lock.lock().await {
                        // TTLs are short under chaos, and a busy machine may not answer within one TTL.
                        Err(error) if in_chaos && error.is_transient() => {}
                        got => return got?.release().await,
                    }
                }
            })
        })
        .collect();
    setup.within("a hundred wait", seen.queued(100)).await?;
    drop(first);
    for got in setup.within("a hundred waiters all get it", try_join_all(waiters)).await?? {
        // Under chaos a release may go unconfirmed, although the lock was held throughout.
        if !in_chaos {
            got?;
        }
    }
    setup.emptied(&client).await
}

/// Losing every hint costs latency, never correctness.
async fn without_hints_everybody_gets_it_too(setup: Setup) -> Verdict {
    let deaf = broken(queue::NoHints, setup.engine().await?);
    let client = leasehold::Client::builder_dyn(deaf).ttl(setup.offered(Duration::from_secs(2))).spawn()?;
    let lock = client.mutex(&setup.name("m"))?;
    let tasks = (0..8).map(|_| {
        let lock = lock.clone();
        tokio::spawn(async move {
            let guard = lock.lock().await?;
            let token = guard.token();
            drop(guard.release().await);
            Ok::<_, leasehold::Error>(token)
        })
    });
    let tokens = setup.within("everybody gets it", try_join_all(tasks)).await??;
    let mut tokens = tokens.into_iter().collect::<Result<Vec<_>, _>>()?;
    tokens.sort_unstable();
    tokens.dedup();
    ensure!(tokens.len() == 8, "eight holds have {} tokens", tokens.len());
    setup.emptied(&client).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How `lose_none` ends if a hold expires in the first `expired` rounds.
    async fn verdict(stack: &str, mut expired: u32) -> Verdict {
        let dir = leasehold_testkit::scratch()?;
        lose_none(&stack.parse().unwrap(), &dir.path().join("counter"), 0, async || {
            let counts = expired == 0;
            expired = expired.saturating_sub(1);
            Ok(counts)
        })
        .await
    }

    #[tokio::test]
    async fn an_expired_hold_is_excused_only_by_injected_faults_and_only_twice() {
        verdict("memory:", 0).await.unwrap();
        assert!(matches!(verdict("memory:", 1).await, Err(Failure::Violation(_))));
        verdict("memory:+chaos=1", 2).await.unwrap();
        assert!(matches!(verdict("memory:+chaos=1", 3).await, Err(Failure::Violation(_))));
    }
}
