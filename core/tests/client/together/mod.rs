//! Several mutexes at once, hierarchy, cached reads and election, over the memory engine.

mod cached;
mod hierarchy;
mod limits;
// The testkit has such a clock too, but its dependencies would delay the tests of this crate.
#[path = "../../../src/clock/manual.rs"]
mod manual;
mod reservations;
mod support;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::common::{Told, queue_lengths};
use futures_util::FutureExt;
use leasehold_core::clock::{Clock, Moment, Sleep};
use leasehold_core::{ClaimRef, Client, Env, ErrorKind, Guards, IfFree, Manner, Memory, Query, Result};
pub(crate) use manual::ManualClock;
use tokio::sync::Semaphore;

const LONG: Duration = Duration::from_secs(3600);

fn client() -> Client {
    Client::new(Memory::new(Env::system())).unwrap()
}

async fn nobody_is_left(client: &Client) {
    let page = client.inspect(Query { limit: 100, ..Query::default() }).await.unwrap();
    assert!(page.queues.is_empty(), "{page:?}");
}

/// With each in its own order every second of these would wait for who waits for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_wants_the_same_in_another_order_does_not_wait_for_ever() {
    let client = client();
    let inside = Arc::new([const { AtomicU32::new(0) }; 3]);
    let tasks: Vec<_> = (0..30)
        .map(|task: usize| {
            let (client, inside) = (client.clone(), Arc::clone(&inside));
            tokio::spawn(async move {
                let (one, other) = (task % 3, (task + 1) % 3);
                let both = client.all([one, other].map(|at| at.to_string())).unwrap();
                for _ in 0..20 {
                    let guards = both.lock().await.unwrap();
                    assert_eq!(
                        guards.iter().map(|g| g.name().to_string()).collect::<String>(),
                        format!("{one}{other}")
                    );
                    for at in [one, other] {
                        assert_eq!(inside[at].fetch_add(1, Ordering::SeqCst), 0);
                    }
                    tokio::task::yield_now().await;
                    for at in [one, other] {
                        inside[at].fetch_sub(1, Ordering::SeqCst);
                    }
                    guards.release().await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    nobody_is_left(&client).await;
}

#[tokio::test]
async fn all_or_none_are_held() {
    let client = client();
    let all = client.all(["a", "b", "c"]).unwrap();
    let theirs = client.mutex("b").unwrap().lock().await.unwrap();
    assert!(all.try_lock().await.if_free().unwrap().is_none());
    assert!(all.lock_within(Duration::from_millis(20)).await.if_free().unwrap().is_none());
    let mut given_up = Box::pin(all.lock());
    assert!(given_up.as_mut().now_or_never().is_none());
    drop(given_up);
    // `a` was held on the way, and is free again.
    drop(client.mutex("a").unwrap().try_lock().await.expect("nobody has it"));
    theirs.release().await.unwrap();
    let guards = all.try_lock().await.expect("nobody has any of them");
    assert!(guards.is_valid() && !guards.remaining().is_zero());
    drop(guards);
    for name in ["a", "b", "c"] {
        client.mutex(name).unwrap().lock().await.unwrap().release().await.unwrap();
    }
    nobody_is_left(&client).await;
}

#[tokio::test]
async fn what_is_lost_while_another_is_waited_for_is_locked_again() {
    let client = client();
    let theirs = client.mutex("b").unwrap().lock().await.unwrap();
    let all = client.all(["a", "b"]).unwrap().ttl(Duration::from_millis(300));
    let mut ours = Box::pin(all.lock());
    assert!(ours.as_mut().now_or_never().is_none());
    let queue = async || {
        let page = client.inspect(Query { prefix: "a".into(), limit: 1, ..Query::default() }).await.unwrap();
        page.queues.into_iter().next().expect("somebody has it")
    };
    let before = queue().await;
    let claim = ClaimRef { name: before.name, id: before.claims[0].id };
    client.unlock(claim, Manner::Evict).await.unwrap();
    let between = client.mutex("a").unwrap().lock().await.unwrap();
    let token = between.token();
    let others = async {
        // Once it has heard of that, it queues for `a` again.
        while queue().await.claims.len() < 2 {
            tokio::task::yield_now().await;
        }
        between.release().await.unwrap();
        theirs.release().await.unwrap();
    };
    let (guards, ()) = tokio::join!(ours, others);
    assert!(guards.unwrap()[0].token() > token);
}

#[tokio::test]
async fn who_did_not_get_all_has_no_at_least_hold() {
    let client = client();
    let (one, all) = (client.mutex("a").unwrap(), client.all(["a", "b"]).unwrap().at_least(LONG));
    let theirs = client.mutex("b").unwrap().lock().await.unwrap();
    assert!(all.try_lock().await.if_free().unwrap().is_none());
    let free = one.try_lock().await.expect("nothing was done under it");
    free.release().await.unwrap();
    theirs.release().await.unwrap();
    all.lock().await.unwrap().release().await.unwrap();
    assert!(one.try_lock().await.if_free().unwrap().is_none());
}

#[tokio::test]
async fn when_one_is_lost_all_work_under_them_ends() {
    let client = client();
    let all = client.all(["b", "a"]).unwrap().ttl(Duration::from_millis(300));
    let mut work = pin!(all.run(async |leases| {
        assert_eq!(leases.iter().map(|lease| lease.name().as_str()).collect::<Vec<_>>(), ["b", "a"]);
        let claim = ClaimRef { name: leases[0].name().clone(), id: leases[0].id() };
        client.unlock(claim, Manner::Evict).await.unwrap();
        client.mutex("b").unwrap().lock().await.unwrap().release().await.unwrap();
        std::future::pending::<()>().await;
    }));
    let clock = client.clock();
    let error = tokio::select! {
        done = &mut work => done.unwrap_err(),
        () = clock.sleep_until(clock.now() + Duration::from_secs(60)) => panic!("the work goes on"),
    };
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(error.to_string().contains("lock: b"), "{error}");
    assert_eq!(all.run(async |_| 7).await.unwrap(), 7);
}

#[tokio::test]
async fn none_and_one_named_twice_are_refused() {
    let client = client();
    let refused = |names: &[&str]| {
        let error = client.all(names).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        error.to_string()
    };
    assert!(refused(&[]).contains("name at least one"));
    assert!(refused(&["a", "b", "a"]).contains("`a` is named twice"));
    refused(&["a", ""]);
}

#[tokio::test]
async fn followers_know_who_leads() {
    let engine = Memory::new(Env::system());
    let (one, two) = (Client::new(engine.clone()).unwrap(), Client::new(engine).unwrap());
    let (election, seen) = (one.election("e").unwrap(), two.election("e").unwrap());
    assert_eq!(seen.leader().await.unwrap(), None);
    let leads = election.candidate("10.0.0.7:80").lock().await.unwrap();
    let first = seen.next_leader(None).await.unwrap();
    assert_eq!((&*first.address, first.token), ("10.0.0.7:80", leads.token()));
    let follower = tokio::spawn(async move { seen.next_leader(Some(first.token)).await.unwrap() });
    leads.release().await.unwrap();
    let next = one.election("e").unwrap().candidate("10.0.0.8:80").lock().await.unwrap();
    let second = follower.await.unwrap();
    assert_eq!((&*second.address, second.token), ("10.0.0.8:80", next.token()));
    // Whoever locks it without an address leads all the same.
    next.release().await.unwrap();
    let _plain = one.mutex("e").unwrap().lock().await.unwrap();
    assert_eq!(&*election.leader().await.unwrap().expect("somebody holds it").address, "");
}

/// What is said by an engine that answers for the first lock after `before`, and not for the second in what is left of the time.
async fn silent_for(before: Duration, left: Duration) -> Result<Option<Guards>> {
    let clock = Arc::new(ManualClock::default());
    let env = Env { clock: clock.clone(), ..Env::system() };
    // For who has `a`, for who waits for it, and for its release.
    let answers = Some(Arc::new(Semaphore::new(3)));
    let told = Told { memory: Memory::new(env.clone()), answers, ..Told::default() };
    let client = Client::builder(told).env(env).spawn().unwrap();
    let theirs = client.mutex("a").unwrap().lock().await.unwrap();
    let all = client.all(["a", "b"]).unwrap();
    let mut ours = pin!(all.lock_within(before + left));
    let mut until = async |lengths: &[usize]| {
        while queue_lengths(client.engine().as_ref()).await != lengths {
            assert!(ours.as_mut().now_or_never().is_none());
            tokio::task::yield_now().await;
        }
    };
    until(&[2]).await;
    clock.advance(before);
    theirs.release().await.unwrap();
    until(&[1, 1]).await;
    clock.advance(left);
    ours.await.if_free()
}

#[tokio::test]
async fn an_engine_that_falls_silent_on_the_way_has_not_said_that_they_are_busy() {
    let ms = Duration::from_millis;
    for (before, left) in [(ms(2000), ms(1500)), (ms(1), ms(500))] {
        let error = silent_for(before, left).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }
    assert!(silent_for(ms(2000), ms(20)).await.unwrap().is_none(), "there was no time to answer");
}

/// Each check of a lease reads the clock, and each poll of a request polls its timer. Their number stands for CPU time.
#[tokio::test]
async fn the_work_for_a_set_grows_linearly_with_its_size() {
    #[derive(Debug, Default)]
    struct Counting(ManualClock, Arc<AtomicU32>);

    impl Clock for Counting {
        fn now(&self) -> Moment {
            self.1.fetch_add(1, Ordering::Relaxed);
            self.0.now()
        }

        fn wall_micros(&self) -> u64 {
            self.0.wall_micros()
        }

        fn sleep_until(&self, at: Moment) -> Sleep {
            let (mut sleep, count) = (self.0.sleep_until(at), Arc::clone(&self.1));
            Box::pin(std::future::poll_fn(move |cx| {
                count.fetch_add(1, Ordering::Relaxed);
                sleep.poll_unpin(cx)
            }))
        }
    }

    let reads = async |count: u32| {
        let clock = Arc::new(Counting::default());
        let env = Env { clock: clock.clone(), ..Env::system() };
        let answers = Some(Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)));
        let told = Told { memory: Memory::new(env.clone()), answers, ..Told::default() };
        let client = Client::builder(told).env(env).spawn().unwrap();
        client.all((0..count).map(|nth| nth.to_string())).unwrap().run(async |_| ()).await.unwrap();
        clock.1.load(Ordering::Relaxed)
    };
    let (small, large) = (reads(1000).await, reads(10_000).await);
    assert!(large <= 15 * small, "{small} reads for 1,000 locks, and {large} for 10,000");
}
