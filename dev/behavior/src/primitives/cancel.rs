//! Cancellation: futures are dropped at every await point, and must leave no claim behind.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use leasehold::{Client, Env, IfFree, Mutex, Result};
use leasehold_core::claim::{Claim, Leave, Refresh};
use leasehold_core::engine::Standing;

use crate::broken::{Fault, Inner, broken, queue};
use crate::setup::Setup;
use crate::test::{CALM, ONE_QUEUE, SHARED, Test, test};
use crate::verdict::{Failure, Verdict, ensure};
use crate::wait::patiently;

/// No acquisition takes more polls than this.
const POLLS_MAX: u32 = 60;

/// How long a client may take to release everything.
const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(20);

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("cancel", lock_dropped_at_every_await_point_leaks_nothing)
            .catches("does not hear holders leave", |e, _| {
                broken(queue::LeaveUnheard { while_held: true }, e)
            }),
        test!("cancel", lock_dropped_while_it_waits_leaks_nothing)
            .needs(&[ONE_QUEUE])
            .catches("does not hear waiters leave", |e, _| {
                broken(queue::LeaveUnheard { while_held: false }, e)
            }),
        test!("cancel", a_free_lock_dropped_at_every_await_point_leaks_nothing)
            .catches("does not hear holders leave", |e, _| {
                broken(queue::LeaveUnheard { while_held: true }, e)
            }),
        test!("cancel", release_dropped_at_every_await_point_releases),
        test!("cancel", try_lock_dropped_at_every_await_point_leaks_nothing),
        test!("cancel", a_dropped_future_does_not_fail_the_next_try).needs(&[CALM]),
        test!("cancel", a_failed_try_does_not_fail_the_next_try).needs(&[CALM, SHARED]),
    ]
}

/// Not a real fault: every request takes a few extra polls before and after its effect, so that there are await points even
/// on engines that answer at once.
#[derive(Debug)]
struct Stutters;

async fn stutter() {
    for _ in 0..2 {
        tokio::task::yield_now().await;
    }
}

impl Fault for Stutters {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        stutter().await;
        let standing = to.join(claim).await;
        stutter().await;
        standing
    }

    async fn refresh(&self, to: &Inner, ask: Refresh) -> Result<Standing> {
        stutter().await;
        let standing = to.refresh(ask).await;
        stutter().await;
        standing
    }

    async fn leave(&self, to: &Inner, ask: Leave) -> Result<()> {
        stutter().await;
        let left = to.leave(ask).await;
        stutter().await;
        left
    }
}

/// Drops the inner future after `left` polls. The output is `None` if the inner future had not completed by then.
struct Polls<F> {
    inner: Pin<Box<F>>,
    left: u32,
}

impl<F: Future> Future for Polls<F> {
    type Output = Option<F::Output>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.left -= 1;
        match self.inner.as_mut().poll(cx) {
            Poll::Ready(out) => Poll::Ready(Some(out)),
            // Dropped without waiting to be woken, as a `select!` would drop it.
            Poll::Pending if self.left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }
}

fn polled<F: Future>(polls: u32, inner: F) -> Polls<F> {
    Polls { inner: Box::pin(inner), left: polls }
}

/// Drops the future of `attempt` after one poll, then after two, and so on until it completes. After each round, shuts the
/// client down and checks that no claim is left.
async fn at_every_point(
    setup: &Setup,
    attempt: impl AsyncFn(&Mutex, &Mutex, u32) -> Verdict<bool>,
) -> Verdict {
    let other = setup.client().await?;
    let name = setup.name("m");
    let theirs = other.mutex(&name)?;
    for polls in 1..POLLS_MAX {
        let engine = broken(Stutters, setup.engine().await?);
        let client = Client::builder_dyn(engine).ttl(setup.ttl()).spawn()?;
        let ended = attempt(&client.mutex(&name)?, &theirs, polls).await?;
        client.shutdown(SHUTDOWN_PATIENCE).await?;
        let probe = setup.probe_of(other.engine().clone(), setup.env.clone());
        // Under chaos, a duplicate `join` may arrive after the `leave`. That claim stays until its TTL ends.
        let left = if setup.stack.has_faults() { Vec::new() } else { probe.queues().await? };
        ensure!(left.is_empty(), "dropped at poll {polls}, it left {left:?}");
        let next = setup.within("the lock can be had", theirs.lock()).await??;
        drop(next.release().await);
        setup.emptied(&other).await?;
        if ended {
            ensure!(polls > 2, "there were no await points to drop it at");
            return Ok(());
        }
    }
    Err(Failure::Violation(format!("it did not come to its end within {POLLS_MAX} polls")))
}

async fn lock_dropped_at_every_await_point_leaks_nothing(setup: Setup) -> Verdict {
    at_every_point(&setup, async |lock, theirs, polls| {
        let holder = theirs.lock().await?;
        let waiting = tokio::spawn({
            let lock = lock.clone();
            async move { polled(polls, lock.lock()).await.transpose() }
        });
        // Vary the delay, so that the holder releases before, while or after the other client joins the queue.
        for _ in 0..polls % 7 {
            tokio::task::yield_now().await;
        }
        drop(holder.release().await);
        Ok(setup.within("it ends or is dropped", waiting).await???.is_some())
    })
    .await
}

/// The future is dropped once the engine has queued the claim, and at several polls after that.
async fn lock_dropped_while_it_waits_leaks_nothing(setup: Setup) -> Verdict {
    let other = setup.client().await?;
    patiently(setup.offered(Duration::from_secs(4)), async |ttl| {
        let name = setup.name(&format!("m {ttl:?}"));
        let holder = other.mutex(&name)?.ttl(ttl).lock().await?;
        for more in 0..10 {
            let (client, seen) = setup.watched().await?;
            let lock = client.mutex(&name)?;
            tokio::select! {
                biased;
                got = lock.lock() => {
                    ensure!(!holder.is_valid(), "{got:?} was had while {holder:?} is held");
                    return Ok(None);
                }
                waits = setup.within("it waits", async {
                    seen.queued(1).await;
                    for _ in 0..more {
                        tokio::task::yield_now().await;
                    }
                }) => waits?,
            }
            client.shutdown(SHUTDOWN_PATIENCE).await?;
            let probe = setup.probe_of(other.engine().clone(), setup.env.clone());
            let left = probe.queues().await?.iter().map(|q| q.claims.len()).sum::<usize>();
            ensure!(left == 1 || setup.stack.has_faults(), "beside the holder {} are left", left - 1);
        }
        drop(holder);
        setup.emptied(&other).await?;
        Ok(Some(()))
    })
    .await
}

async fn a_free_lock_dropped_at_every_await_point_leaks_nothing(setup: Setup) -> Verdict {
    at_every_point(&setup, async |lock, _, polls| Ok(polled(polls, lock.lock()).await.transpose()?.is_some()))
        .await
}

async fn release_dropped_at_every_await_point_releases(setup: Setup) -> Verdict {
    at_every_point(&setup, async |lock, _, polls| {
        let guard = lock.lock().await?;
        Ok(polled(polls, guard.release()).await.is_some())
    })
    .await
}

async fn try_lock_dropped_at_every_await_point_leaks_nothing(setup: Setup) -> Verdict {
    at_every_point(&setup, async |lock, theirs, polls| {
        let holder = theirs.lock().await?;
        let tried = polled(polls, lock.try_lock()).await.map(IfFree::if_free).transpose()?;
        ensure!(!matches!(tried, Some(Some(_))), "a held lock was had by trying");
        drop(holder.release().await);
        Ok(tried.is_some())
    })
    .await
}

/// Delays each `leave`, so that later requests overtake it.
#[derive(Debug)]
struct SlowLeaves;

impl Fault for SlowLeaves {
    async fn leave(&self, to: &Inner, ask: Leave) -> Result<()> {
        let clock = Env::system().clock;
        clock.sleep_until(clock.now() + Duration::from_millis(20)).await;
        to.leave(ask).await
    }
}

async fn a_dropped_future_does_not_fail_the_next_try(setup: Setup) -> Verdict {
    let engine = broken(SlowLeaves, broken(Stutters, setup.engine().await?));
    let client = Client::builder_dyn(engine).ttl(setup.ttl()).spawn()?;
    let lock = client.mutex(&setup.name("m"))?;
    for polls in 1..POLLS_MAX {
        let locked = polled(polls, lock.lock()).await.transpose()?;
        let ended = locked.is_some();
        drop(locked);
        let Some(guard) = lock.try_lock().await.if_free()? else {
            return Err(Failure::Violation(format!("a lock that was dropped at poll {polls} is busy")));
        };
        drop(polled(1, guard.release()).await);
        ensure!(lock.try_lock().await.if_free()?.is_some(), "the lock is busy after a dropped release");
        if ended {
            break;
        }
    }
    setup.emptied(&client).await
}

async fn a_failed_try_does_not_fail_the_next_try(setup: Setup) -> Verdict {
    let engine = broken(SlowLeaves, setup.engine().await?);
    let (client, other) = (Client::builder_dyn(engine).ttl(setup.ttl()).spawn()?, setup.client().await?);
    let [root, eu, us, free, busy] = ["w", "w/eu", "w/us", "a", "b"].map(|name| setup.name(name));
    let tree = client.hierarchy(&root)?;
    for holder in [&client, &other] {
        let guard = holder.hierarchy(&root)?.node(&eu)?.lock().await?;
        ensure!(
            tree.node(&root)?.try_lock().await.if_free()?.is_none(),
            "the root is free while a child is held"
        );
        ensure!(
            tree.node(&us)?.try_lock().await.if_free()?.is_some(),
            "a sibling is busy after a failed try"
        );

        // A database cancels a wait for a session lock in the background, after `leave` has returned.
        if !client.info().own_queues {
            let waited = tree.node(&root)?.lock_within(Duration::from_millis(50)).await.if_free();
            ensure!(!matches!(waited, Ok(Some(_))), "the root is free while a child is held");
            ensure!(
                tree.node(&us)?.try_lock().await.if_free()?.is_some(),
                "a sibling is busy after a timeout"
            );
        }

        let mutex = holder.mutex(&busy)?.lock().await?;
        ensure!(client.all([&free, &busy])?.try_lock().await.if_free()?.is_none(), "a held lock is free");
        ensure!(
            client.mutex(&free)?.try_lock().await.if_free()?.is_some(),
            "a lock is busy after a failed `all`"
        );
        mutex.release().await?;
        guard.release().await?;
    }
    setup.emptied(&client).await
}
