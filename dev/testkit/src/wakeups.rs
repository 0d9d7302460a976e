//! Who is woken at a store of sessions and lines: not too many, and not too few. Whoever wakes looks at its line.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use leasehold_core::clock::Env;
use leasehold_core::kit::Work;
use leasehold_core::kit::ordered::store::{Session, SessionId};
use leasehold_core::kit::ordered::{Key, Ordered, Owned, Queue, Store};
use leasehold_core::observe::{Event, Observer, What};
use leasehold_core::{Claim, ClaimRef, Client, Engine, EngineInfo, Hint, Name, Result, Standing};
use tokio::sync::watch;

use crate::events::{BOUND, until, within};
use crate::proxy::Proxy;
use crate::requests::{One, ahead, claim, share};
use crate::time::{ManualClock, Timers};

const WAITERS: usize = 200;
const RELEASES: usize = 12;

/// Has 200 claims of these engines wait for a mutex, and 200 for a semaphore of eight, and releases one holder after the other.
/// Sessions must last for `ttl` without a heartbeat of ours, and that must be longer than this takes.
///
/// # Panics
/// Unless a release of the mutex wakes one waiter, that of a permit three, and the next in line holds then. A permit wakes one if
/// the store admits waiters itself.
pub async fn no_herd<S: Store>(engines: &[Ordered<S>], ttl: Duration) {
    let looks = watch::Sender::new(0);
    let engines = by_hints_alone(engines, &looks);
    for (name, capacity) in [("mutex", 1), ("permits", 8)] {
        looks.send_replace(0);
        // Two in a row, so that some wait behind their own client and some behind another.
        let engine = |nth: usize| &engines[nth / 2 % engines.len()];
        let id = |nth: usize| u128::from(capacity) * 1000 + nth as u128;
        let claim = |nth| Claim { ttl, ..share(name, id(nth), (1, capacity)) };
        let holders = capacity as usize;
        let mut waiters = Vec::new();
        for nth in 0..holders + WAITERS {
            engine(nth).join_one(claim(nth)).await;
            if nth >= holders {
                let mut hints = engine(nth).watch(&claim(nth).key());
                waiters.push(tokio::spawn(async move { hints.next().await }));
            }
        }
        let queue = engine(holders).store().line(&claim(holders).name).await.unwrap();
        let store_admits = queue.contenders[holders].token.is_none();
        let woken = if capacity == 1 || store_admits { 1 } else { 3 };
        for (done, next) in (1..=RELEASES).zip(&mut waiters) {
            // The last who came, for that is in the way of most.
            let last = holders + done - 2;
            engine(last).release(&claim(last)).await;
            let hint = within("the next one is told", next).await.unwrap();
            assert!(matches!(hint, Some(Hint::Held(_))), "{name}: the next one was told {hint:?}");
            within("they have looked", looks.subscribe().wait_for(|looks| *looks >= done * woken))
                .await
                .unwrap();
        }
        assert_eq!(*looks.borrow(), RELEASES * woken, "{name}: looks for {RELEASES} releases");
        assert!(
            !waiters[RELEASES..].iter().any(|waiter| waiter.is_finished()),
            "{name}: somebody else was told"
        );
        waiters.iter().for_each(tokio::task::JoinHandle::abort);
    }
}

/// Has a dozen tasks take different numbers of a semaphore's permits, again and again; some give up as soon as they are in line.
/// Sessions must last as for [`no_herd`].
///
/// # Panics
/// If one is not told that it holds, or too many permits are out.
pub async fn nobody_oversleeps<S: Store>(engines: &[Ordered<S>], ttl: Duration) {
    const PERMITS: u32 = 4;
    let (engines, out) = (by_hints_alone(engines, &watch::Sender::new(0)), AtomicU32::new(0));
    // In rounds: in an endless crowd the next release would make up for a hint that is missing.
    for round in 0..20 {
        let turn = async |task: u32| {
            let (engine, weight) =
                (&engines[task as usize % engines.len()], 1 + (task * task + round) % 7 / 2);
            let claim = Claim { ttl, ..share("shared", u128::from(round * 100 + task), (weight, PERMITS)) };
            let waits = matches!(engine.join_one(&claim).await, Standing::Queued { .. });
            if !(task + round).is_multiple_of(5) {
                if waits {
                    assert!(matches!(engine.watch(&claim.key()).next().await, Some(Hint::Held(_))));
                }
                assert!(out.fetch_add(weight, Ordering::Relaxed) + weight <= PERMITS);
                tokio::task::yield_now().await;
                out.fetch_sub(weight, Ordering::Relaxed);
            }
            engine.release(&claim).await;
        };
        within("all have had their turn", join_all((0..12).map(turn))).await;
    }
}

/// Has the claims of these engines behind `proxy` queue in turn for a mutex, in a short and in a long queue. Their clocks must be at a
/// [`frozen_clock`], and sessions must last as for [`no_herd`].
///
/// # Panics
/// If the server sends much more for a handoff or a refresh in the long queue, or if the waiters are not served in order.
pub async fn cost_does_not_grow<E: Engine>(engines: &[E], proxy: &Proxy, ttl: Duration) {
    const HANDOFFS: usize = 24;
    let costs = async |name: &str, length: usize| {
        let claim = |nth: usize| Claim { ttl, ..claim(name, (length * 1000 + nth) as u128) };
        let engine = |nth: usize| &engines[nth % engines.len()];
        for nth in 0..length {
            engine(nth).join_one(claim(nth)).await;
        }
        let before = proxy.bytes_answered();
        assert_eq!(ahead(&engine(length - 1).look(&claim(length - 1)).await) as usize, length - 1);
        let refresh = proxy.bytes_answered() - before;
        let pass = async |from: usize, to: usize| {
            let mut hints = engine(to).watch(&claim(to).key());
            engine(from).release(&claim(from)).await;
            assert!(matches!(within("the next waiter holds", hints.next()).await, Some(Hint::Held(_))));
        };
        // The first holder may read the queue.
        pass(0, 1).await;
        let before = proxy.bytes_answered();
        for nth in 1..=HANDOFFS {
            pass(nth, nth + 1).await;
        }
        let handoffs = proxy.bytes_answered() - before;
        // The next waiter gives up, and its client joins again at the end.
        let (holder, next) = (HANDOFFS + 1, HANDOFFS + 2);
        engine(next).release(&claim(next)).await;
        engine(next).join_one(claim(length)).await;
        pass(holder, next + 1).await;
        [refresh, handoffs]
    };
    let (short, long) = (costs("short", 30).await, costs("long", 130).await);
    assert!(
        long[0] < 2 * short[0] && long[1] < 2 * short[1],
        "bytes of a refresh and of handoffs: {short:?}, {long:?}"
    );
}

/// Holds up to 10,000 locks with this `ttl`. `beats` returns how many heartbeats the server has received, and `released` runs after
/// each client has shut down.
///
/// # Panics
/// If more locks take more heartbeats.
pub async fn heartbeats_do_not_grow<E: Engine>(
    open: impl AsyncFn() -> E,
    ttl: Duration,
    beats: impl Fn() -> usize,
    released: impl AsyncFn(),
) {
    for held in [10, 1_000, 10_000] {
        let renewals = Arc::new(Renewals::default());
        let observer: Arc<dyn Observer> = renewals.clone();
        let client = Client::builder(open().await).ttl(ttl).observer(observer).spawn().unwrap();
        let locks = (0..held).map(|nth| client.mutex(&format!("r{nth}")).unwrap());
        let locks = stream::iter(locks).map(|mutex| async move { mutex.lock().await.unwrap() });
        let guards: Vec<_> = within("all are held", locks.buffer_unordered(250).collect()).await;
        let (before, renewed) = (beats(), renewals.0.load(Ordering::Relaxed));
        until("each has been renewed twice", async || {
            renewals.0.load(Ordering::Relaxed) - renewed >= 2 * held
        })
        .await;
        let sent = beats() - before;
        assert!(guards.iter().all(|guard| guard.is_valid()));
        // One heartbeat serves all renewals for a sixteenth of the TTL, and one that is overdue is sent twice.
        assert!(sent <= 32, "{sent} heartbeats for two renewals of {held}");
        drop(guards);
        client.shutdown(BOUND).await.unwrap();
        released().await;
    }
}

#[derive(Debug, Default)]
struct Renewals(AtomicU32);

impl Observer for Renewals {
    fn observe(&self, event: &Event<'_>) {
        if matches!(event.what, What::Renewed { .. }) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Other engines on the same stores, whose waiters are let in by nothing but what they watch.
fn by_hints_alone<S: Store>(
    engines: &[Ordered<S>],
    looks: &watch::Sender<usize>,
) -> Vec<Ordered<Counted<S>>> {
    let env = frozen_clock();
    let counted = |engine: &Ordered<S>| Counted { engine: engine.clone(), looks: looks.clone() };
    engines.iter().map(|engine| Ordered::new(counted(engine), env.clone())).collect()
}

/// An environment whose clock never advances, so that no claim expires and no timer fires.
pub fn frozen_clock() -> Env {
    Timers::Never.on(ManualClock::default())
}

/// The store of an engine, and how many waiters have looked at their line.
#[derive(Debug)]
struct Counted<S: Store> {
    engine: Ordered<S>,
    looks: watch::Sender<usize>,
}

impl<S: Store> Store for Counted<S> {
    fn line_up_to(&self, session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        let (line, looks) = (self.engine.store().line_up_to(session, claim), self.looks.clone());
        Box::pin(line.inspect(move |_| looks.send_modify(|looks| *looks += 1)))
    }

    fn info(&self) -> &EngineInfo {
        self.engine.info()
    }

    fn open(&self, ttl: Duration) -> Work<Result<Session>> {
        self.engine.store().open(ttl)
    }

    fn beat(&self, session: &SessionId) -> Work<Result<Session>> {
        self.engine.store().beat(session)
    }

    fn close(&self, session: &SessionId) -> Work<Result<()>> {
        self.engine.store().close(session)
    }

    fn enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        self.engine.store().enter(session, claim)
    }

    fn line(&self, name: &Name) -> Work<Result<Queue>> {
        self.engine.store().line(name)
    }

    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        self.engine.store().exit(name, key)
    }

    fn revoke(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        self.engine.store().revoke(name, key)
    }

    fn gone(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()> {
        self.engine.store().gone(name, key, own, stamp)
    }

    fn any_gone(&self, name: &Name, keys: &[Key], own: &Key, stamp: u64) -> Work<()> {
        self.engine.store().any_gone(name, keys, own, stamp)
    }

    fn moved(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()> {
        self.engine.store().moved(name, key, own, stamp)
    }

    fn announce(&self, session: &SessionId, claim: &Claim, key: &Key) -> Work<()> {
        self.engine.store().announce(session, claim, key)
    }

    fn owned(&self, session: &SessionId) -> Work<Result<Vec<Owned>>> {
        self.engine.store().owned(session)
    }

    fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Work<Result<Vec<Name>>> {
        self.engine.store().names(prefix, after, limit)
    }

    fn upset(&self, session: &SessionId) -> Work<()> {
        self.engine.store().upset(session)
    }
}
