//! Pools on a distant engine, in simulated time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use leasehold_core::ListingHandle;
use leasehold_core::clock::Sleep;
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{
    Claim, Client, Engine, EngineInfo, Env, ErrorKind, Guard, IfFree, Memory, Page, Query, Reply, Result,
    Standing,
};

use crate::together::ManualClock;

/// Answers new claims late, and must not be listed.
#[derive(Clone, Debug)]
struct Distant {
    memory: Memory,
    info: EngineInfo,
    env: Env,
    delay: Duration,
    is_down: Arc<AtomicBool>,
    tries: Arc<AtomicUsize>,
}

impl Distant {
    fn new(delay_ms: u64) -> Self {
        let time = Arc::new(ManualClock::default());
        let env = Env { clock: time.clone(), ..Env::system() };
        tokio::spawn(async move {
            loop {
                for _ in 0..20 {
                    tokio::task::yield_now().await;
                }
                time.advance(Duration::from_millis(50));
            }
        });
        let (memory, delay) = (Memory::new(env.clone()), Duration::from_millis(delay_ms));
        Self {
            info: memory.info().clone(),
            memory,
            env,
            delay,
            is_down: Arc::default(),
            tries: Arc::default(),
        }
    }

    fn client(&self) -> Client {
        Client::builder(self.clone()).env(self.env.clone()).spawn().unwrap()
    }

    /// Holds the first members of the pool `p`.
    async fn hold(&self, count: usize) -> Vec<Guard> {
        let (near, mut held) = (Self { delay: Duration::ZERO, ..self.clone() }.client(), Vec::new());
        for member in 0..count {
            held.push(near.mutex(&format!("p/{member}")).unwrap().lock().await.unwrap());
        }
        held
    }

    fn sleep(&self, span: Duration) -> Sleep {
        self.env.clock.sleep_until(self.env.now() + span)
    }

    fn late(&self, reply: Reply<Standing>) -> Reply<Standing> {
        let delay = self.sleep(if self.is_down.load(SeqCst) { Duration::MAX } else { self.delay });
        Reply::later(async move {
            delay.await;
            reply.await
        })
    }
}

impl Wrapper for Distant {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.late(self.memory.join(claims))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.tries.fetch_add(claims.len(), SeqCst);
        self.late(self.memory.try_claim(claims))
    }

    fn inspect(&self, query: Query, _: Option<&ListingHandle>) -> Work<Result<Page>> {
        assert!(query.first().is_some(), "an acquisition has scanned {query:?}");
        self.memory.inspect(query, None)
    }
}

#[tokio::test]
async fn a_timeout_is_busy_whichever_request_it_cuts_off() {
    let engine = Distant::new(400);
    let _held = engine.hold(40).await;
    for members in [2, 16, 40] {
        let pool = engine.client().pool("p", 0..members).unwrap();
        for millis in (100..5000).step_by(300) {
            let result = pool.lock_within(Duration::from_millis(millis)).await.if_free();
            assert!(matches!(result, Ok(None)), "{members} members, {millis} ms: {result:?}");
        }
    }
}

#[tokio::test]
async fn a_timeout_during_an_outage_is_an_error() {
    let engine = Distant::new(100);
    let _held = engine.hold(2).await;
    let pool = engine.client().pool("p", 0..2).unwrap();
    let (result, ()) = tokio::join!(pool.lock_within(Duration::from_secs(3)), async {
        engine.sleep(Duration::from_secs(1)).await;
        engine.is_down.store(true, SeqCst);
    });
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Unavailable);
    let short = pool.lock_within(Duration::from_millis(100)).await.if_free();
    assert_eq!(short.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_last_try_reaches_the_end_of_a_large_pool() {
    let engine = Distant::new(100);
    let _held = engine.hold(1022).await;
    let pool = engine.client().pool("p", 0..1024).unwrap().at_least(Duration::from_secs(3600));
    let _first = pool.lock_within(Duration::from_millis(200)).await.unwrap();
    let _second = pool.try_lock().await.unwrap();
    assert!(pool.try_lock().await.if_free().unwrap().is_none());
}

#[tokio::test]
async fn of_several_members_that_are_tried_together_only_one_is_kept() {
    let engine = Distant::new(100);
    let _held = engine.hold(960).await;
    let pool = engine.client().pool("p", 0..1024).unwrap().at_least(Duration::from_secs(3600));
    for _ in 960..1024 {
        pool.try_lock().await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn a_large_pool_is_filled_without_trying_each_busy_member_again() {
    let (engine, mut held) = (Distant::new(0), Vec::new());
    for _ in 0..100 {
        held.push(engine.client().pool("p", 0..200).unwrap().lock().await.unwrap());
    }
    // The mean is 139. In the order of the list it would be 5,050.
    assert!(engine.tries.load(SeqCst) < 500, "{:?}", engine.tries);
}

#[tokio::test]
async fn a_client_first_tries_the_members_that_it_has_released() {
    let (engine, mut held) = (Distant::new(0), Vec::new());
    let client = engine.client();
    let lock = async || client.pool("p", 0..100).unwrap().lock().await.unwrap();
    for _ in 0..100 {
        held.push(lock().await);
    }
    for guard in held.drain(40..43) {
        guard.release().await.unwrap();
    }
    engine.tries.store(0, SeqCst);
    let _again = [lock().await, lock().await, lock().await];
    assert_eq!(engine.tries.load(SeqCst), 3);
}

#[tokio::test]
async fn a_pool_of_sixteen_hands_out_the_first_free_member() {
    let pool = Distant::new(0).client().pool("p", (0..16).rev()).unwrap();
    let mut held = Vec::new();
    for member in (0..16).rev() {
        held.push(pool.lock().await.unwrap());
        assert_eq!(held.last().unwrap().member(), member.to_string());
    }
    for guard in held {
        guard.release().await.unwrap();
    }
    assert_eq!(pool.try_lock().await.unwrap().member(), "15");
}

#[tokio::test]
async fn a_waiter_gets_a_last_member_that_always_has_other_waiters() {
    for (members, own_queues) in [(18, false), (100, false), (2, true), (9, true)] {
        let mut engine = Distant::new(0);
        engine.info.own_queues = own_queues;
        let _held = engine.hold(members - 1).await;
        let last = engine.client().mutex(&format!("p/{}", members - 1)).unwrap();
        let rival = async || {
            while let Ok(_guard) = last.lock().await {
                engine.sleep(Duration::from_secs(2)).await;
            }
        };
        let waiter = async {
            engine.sleep(Duration::from_secs(1)).await;
            engine
                .client()
                .pool("p", 0..members)
                .unwrap()
                .lock_within(Duration::from_secs(300))
                .await
                .if_free()
        };
        tokio::select! {
            _ = async { tokio::join!(rival(), rival(), rival()) } => panic!("the rivals have failed"),
            held = waiter => assert!(held.unwrap().is_some(), "starved among {members} members"),
        }
    }
}
