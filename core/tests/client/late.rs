//! What failed calls leave: a withdrawal, and a `join` or try that reaches the engine after the client has given it up.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::engine::Answers;
use leasehold_core::engine::Left;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{
    Claim, ClaimRef, Client, Clock, Engine, Env, Error, ErrorKind, IfFree, Leave, Manner, Memory, Moment,
    Outcome, Reply, Standing,
};

use crate::common::queue_lengths;
use crate::together::ManualClock;

const HOUR: Duration = Duration::from_secs(3600);
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default)]
enum Fault {
    #[default]
    None,
    /// The next join fails with this outcome.
    Fails(Outcome),
    /// Every join fails.
    Outage,
    /// The next join is never answered.
    Hangs,
    /// The engine sends the next join twice, and one copy is answered.
    Resends,
}

#[derive(Debug, Default)]
struct Wire {
    fault: Fault,
    held_back: Vec<Claim>,

    leaves: Vec<Manner>,
    fails_leaves: bool,
    /// How long the engine needs for each leave. It serves them one after another, and is busy until `busy_until`.
    leave_time: Duration,
    busy_until: Moment,
    /// How far ahead `busy_until` has been at most.
    backlog_max: Duration,
}

/// A memory engine behind a link that holds joins back.
#[derive(Clone, Debug)]
struct Link {
    memory: Memory,
    clock: Arc<ManualClock>,
    wire: Arc<Mutex<Wire>>,
}

impl Link {
    fn connect(fault: Fault) -> (Self, Client) {
        let clock = Arc::new(ManualClock::default());
        let env = Env { clock: clock.clone(), ..Env::system() };
        let wire = Arc::new(Mutex::new(Wire { fault, ..Wire::default() }));
        let link = Self { memory: Memory::new(env.clone()), clock, wire };
        (link.clone(), Client::builder(link).env(env).spawn().unwrap())
    }

    fn send(&self, claims: &[Claim], request: impl FnOnce() -> Reply<Standing>) -> Reply<Standing> {
        let mut wire = self.wire.lock().unwrap();
        let fault = wire.fault;
        if !matches!(fault, Fault::Outage) {
            wire.fault = Fault::None;
        }
        if !matches!(fault, Fault::None | Fault::Fails(Outcome::NotApplied)) {
            wire.held_back.extend_from_slice(claims);
        }
        let outcome = match fault {
            Fault::Fails(outcome) => outcome,
            Fault::Outage => Outcome::Unknown,
            Fault::Hangs => return Reply::later(std::future::pending()),
            Fault::Resends => {
                let reply = request();
                return Reply::new(async { Answers { results: reply.await, resent: true } });
            }
            Fault::None => return request(),
        };
        let error = Error::new(ErrorKind::Unavailable, "lock", "the link is down").with_outcome(outcome);
        Reply::ready(claims.iter().map(|_| Err(error.clone())).collect())
    }

    async fn pass(&self, span: Duration) {
        for _ in 0..span.as_millis() / 250 {
            self.clock.advance(Duration::from_millis(250));
            for _ in 0..4 {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Lets time pass until a call has ended.
    async fn run<T>(&self, call: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            result = call => result,
            () = self.pass(HOUR) => panic!("the call has not ended"),
        }
    }

    /// Delivers the first join that was held back, which takes the free lock.
    async fn deliver(&self) {
        let claim = self.wire.lock().unwrap().held_back.remove(0);
        let answers = self.memory.join(&[claim]).await;
        assert!(matches!(answers[..], [Ok(Standing::Held { .. })]), "{answers:?}");
    }

    /// Delivers a join a minute late, and requires that its claim is gone before its TTL has ended.
    async fn recovers(&self) {
        self.pass(MINUTE).await;
        self.deliver().await;
        self.pass(Duration::from_secs(20)).await;
        assert!(self.is_free().await);
    }

    /// Makes 480 tries of so many clients fail in an outage, so that each leaves a claim to evict. Returns the clients.
    async fn fail_many(&self, count: usize) -> Vec<Client> {
        let env = Env { clock: self.clock.clone(), ..Env::system() };
        let connect = |_| Client::builder(self.clone()).env(env.clone()).spawn().unwrap();
        let clients: Vec<_> = (0..count).map(connect).collect();
        let mutexes: Vec<_> =
            (0..480).map(|n| clients[n % count].mutex(&format!("m{n}")).unwrap().ttl(HOUR)).collect();
        let tries = futures_util::future::join_all(mutexes.iter().map(|mutex| mutex.try_lock()));
        assert!(self.run(tries).await.into_iter().all(|tried| tried.if_free().is_err()));
        self.pass(Duration::from_secs(1)).await;
        clients
    }

    async fn is_free(&self) -> bool {
        queue_lengths(&self.memory).await.is_empty()
    }

    fn take_leaves(&self) -> Vec<Manner> {
        std::mem::take(&mut self.wire.lock().unwrap().leaves)
    }
}

impl Wrapper for Link {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.send(claims, || self.memory.join(claims))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.send(claims, || self.memory.try_claim(claims))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let (mut wire, now) = (self.wire.lock().unwrap(), self.clock.now());
        wire.leaves.extend(claims.iter().map(|leave| leave.manner));
        if wire.fails_leaves {
            let error = Error::new(ErrorKind::Unavailable, "leave", "the link is down");
            return Reply::ready(claims.iter().map(|_| Err(error.clone())).collect());
        }
        let reply = self.memory.leave(claims);
        if wire.leave_time.is_zero() {
            return reply;
        }
        let done = wire.busy_until.max(now) + wire.leave_time * u32::try_from(claims.len()).unwrap();
        (wire.busy_until, wire.backlog_max) = (done, wire.backlog_max.max(done.since(now)));
        let clock = Arc::clone(&self.clock);
        Reply::later(async move {
            clock.sleep_until(done).await;
            reply.await
        })
    }
}

#[tokio::test]
async fn a_failed_reservation_does_not_take_the_lock_later() {
    let (link, client) = Link::connect(Fault::Outage);
    link.run(client.mutex("m").unwrap().reserve(HOUR)).await.unwrap_err();
    link.recovers().await;
}

#[tokio::test]
async fn an_unanswered_join_does_not_take_the_lock_later() {
    let (link, client) = Link::connect(Fault::Hangs);
    link.run(client.mutex("m").unwrap().lock_within(Duration::from_secs(1))).await.if_free().unwrap_err();
    link.recovers().await;
}

#[tokio::test]
async fn a_released_lock_does_not_come_back() {
    for fault in [Fault::Fails(Outcome::Unknown), Fault::Resends] {
        let (link, client) = Link::connect(fault);
        let guard = link.run(client.mutex("m").unwrap().lock()).await.unwrap();
        link.pass(Duration::from_secs(10)).await;
        assert_eq!(link.take_leaves(), [], "{fault:?}: the guard is still in use");
        guard.release().await.unwrap();
        link.recovers().await;
        assert!(link.take_leaves()[1..].iter().all(|manner| *manner == Manner::Evict));
    }
}

#[tokio::test]
async fn a_refused_try_does_not_take_the_lock_later() {
    let (link, client) = Link::connect(Fault::None);
    let (mutex, holder) = (client.mutex("m").unwrap(), client.mutex("m").unwrap().lock().await.unwrap());
    link.wire.lock().unwrap().fault = Fault::Resends;
    assert!(link.run(mutex.try_lock()).await.if_free().unwrap().is_none());
    holder.release().await.unwrap();
    link.recovers().await;
}

#[tokio::test]
async fn evictions_wait_for_an_unanswered_last_try() {
    let (link, client) = Link::connect(Fault::None);
    // Only a caller behind a long queue makes a last try, shortly before its timeout.
    let permits = client.semaphore("m", 100).unwrap();
    let holders = futures_util::future::try_join_all((0..100).map(|_| permits.acquire())).await.unwrap();
    link.wire.lock().unwrap().fault = Fault::Resends;
    let hang_next_try = async {
        link.pass(Duration::from_millis(250)).await;
        link.wire.lock().unwrap().fault = Fault::Hangs;
    };
    let waiter = permits.acquire_within(Duration::from_millis(751));
    assert!(link.run(async { tokio::join!(waiter, hang_next_try).0 }).await.if_free().unwrap().is_none());
    assert_eq!(link.wire.lock().unwrap().held_back.len(), 2, "the join's copy and the last try");
    link.pass(Duration::from_secs(3)).await;
    assert_eq!(link.take_leaves(), []);
    drop(holders);
    link.recovers().await;
}

#[tokio::test]
async fn a_minimum_hold_is_kept_and_does_not_come_back() {
    let (link, client) = Link::connect(Fault::Fails(Outcome::Unknown));
    drop(link.run(client.mutex("m").unwrap().at_least(MINUTE).lock()).await.unwrap());
    link.pass(MINUTE - Duration::from_secs(1)).await;
    assert_eq!((link.take_leaves(), link.is_free().await), (vec![Manner::Release], false));
    link.pass(Duration::from_secs(10)).await;
    link.deliver().await;
    link.pass(Duration::from_secs(20)).await;
    assert!(link.is_free().await);
}

#[tokio::test]
async fn a_revoked_holder_keeps_its_claim_until_its_deadline() {
    let (link, client) = Link::connect(Fault::Fails(Outcome::Unknown));
    let guard = link.run(client.mutex("m").unwrap().lock()).await.unwrap();
    let claim = ClaimRef { name: guard.name().clone(), id: guard.id() };
    drop(link.memory.leave(&[Leave { claim, manner: Manner::Revoke }]).await);
    link.pass(Duration::from_secs(25)).await;
    assert!(!guard.is_valid() && !link.is_free().await);
    link.recovers().await;
}

#[tokio::test]
async fn a_reservation_is_evicted_only_if_its_caller_has_not_received_it() {
    let (link, client) = Link::connect(Fault::Fails(Outcome::Unknown));
    link.run(client.mutex("m").unwrap().reserve(MINUTE)).await.unwrap().unwrap();
    link.pass(MINUTE * 3).await;
    assert_eq!(link.take_leaves(), []);

    let (link, client) = Link::connect(Fault::Fails(Outcome::Unknown));
    drop(
        link.run(client.mutex("m").unwrap().reserve_undelivered(HOUR, Duration::ZERO))
            .await
            .unwrap()
            .unwrap(),
    );
    link.recovers().await;
}

#[tokio::test]
async fn nothing_is_repeated_if_no_request_can_arrive_late() {
    for fault in [Fault::None, Fault::Fails(Outcome::NotApplied)] {
        let (link, client) = Link::connect(fault);
        link.run(client.mutex("m").unwrap().lock()).await.unwrap().release().await.unwrap();
        link.pass(MINUTE).await;
        assert_eq!(link.take_leaves(), [Manner::Release], "{fault:?}");
    }
}

/// Kubernetes allows 20 requests a second by default, and refuses an acquisition behind a backlog of 1.5 s.
#[tokio::test]
async fn evictions_leave_room_on_a_slow_engine_and_keep_up_on_a_fast_one() {
    // Each case has the number of clients, the milliseconds for a leave, the evictions a second, and the longest backlog.
    for (clients, millis, rates, seconds) in [(1, 50, 1..10, 1), (40, 50, 1..10, 3), (1, 0, 30..65, 0)] {
        let (link, _) = Link::connect(Fault::Outage);
        let _clients = link.fail_many(clients).await;
        link.wire.lock().unwrap().leave_time = Duration::from_millis(millis);
        link.pass(Duration::from_secs(10)).await;
        link.wire.lock().unwrap().backlog_max = Duration::ZERO;
        link.take_leaves();
        link.pass(MINUTE).await;
        let (rate, backlog) = (link.take_leaves().len() / 60, link.wire.lock().unwrap().backlog_max);
        let is_fine = rates.contains(&rate) && backlog <= Duration::from_secs(seconds);
        assert!(is_fine, "{clients} clients, {millis} ms: {rate} a second, and a backlog of {backlog:?}");
    }
}

#[tokio::test]
async fn only_a_claim_that_outlasts_the_longest_pause_is_evicted_for_long() {
    for (seconds, is_evicted) in [(30, false), (31, true)] {
        let (link, client) = Link::connect(Fault::Outage);
        link.run(client.mutex("m").unwrap().ttl(Duration::from_secs(seconds)).try_lock())
            .await
            .if_free()
            .unwrap_err();
        link.pass(MINUTE * 3).await;
        link.take_leaves();
        link.pass(MINUTE).await;
        assert_eq!(link.take_leaves().contains(&Manner::Evict), is_evicted, "a TTL of {seconds} s");
    }
}

#[tokio::test]
async fn the_repetitions_end_with_the_client() {
    let (link, client) = Link::connect(Fault::Outage);
    link.run(client.mutex("m").unwrap().try_lock()).await.if_free().unwrap_err();
    link.pass(Duration::from_secs(5)).await;
    assert!(link.take_leaves().contains(&Manner::Evict));
    // No time passes, so a shutdown that waited for the repetitions would never end.
    client.shutdown(HOUR).await.unwrap();
    link.pass(MINUTE).await;
    assert_eq!(link.take_leaves(), []);

    let (link, client) = Link::connect(Fault::Outage);
    link.run(client.mutex("m").unwrap().try_lock()).await.if_free().unwrap_err();
    drop(client);
    link.pass(Duration::from_secs(5)).await;
    assert_eq!(Arc::strong_count(&link.wire), 1, "the driver has ended");
}

#[tokio::test]
async fn failed_withdrawals_are_paced_in_an_outage_and_catch_up_after_it() {
    let (link, _) = Link::connect(Fault::Outage);
    link.wire.lock().unwrap().fails_leaves = true;
    let _clients = link.fail_many(1).await;
    link.pass(MINUTE * 20).await;
    link.take_leaves();
    link.pass(MINUTE).await;
    assert_eq!(link.take_leaves().len(), 60);
    // The engine has had the joins all along. They are too old for repeated evictions.
    let joins = std::mem::take(&mut link.wire.lock().unwrap().held_back);
    drop(link.memory.join(&joins).await);
    link.wire.lock().unwrap().fails_leaves = false;
    link.pass(Duration::from_secs(3)).await;
    assert!(link.is_free().await);
}

#[tokio::test]
async fn a_shutdown_waits_for_a_failed_withdrawal() {
    let (link, client) = Link::connect(Fault::Outage);
    link.wire.lock().unwrap().fails_leaves = true;
    link.run(client.mutex("m").unwrap().at_least(HOUR).try_lock()).await.if_free().unwrap_err();
    link.deliver().await;
    link.run(client.shutdown(MINUTE)).await.unwrap_err();
    link.wire.lock().unwrap().fails_leaves = false;
    link.run(client.shutdown(MINUTE)).await.unwrap();
    assert!(link.is_free().await);
}

#[tokio::test]
async fn a_release_does_not_wait_behind_failed_withdrawals() {
    let (link, _) = Link::connect(Fault::Outage);
    link.wire.lock().unwrap().fails_leaves = true;
    let client = link.fail_many(1).await.remove(0);
    link.wire.lock().unwrap().fault = Fault::None;
    drop(link.run(client.mutex("held").unwrap().lock()).await.unwrap());
    link.pass(Duration::from_secs(10)).await;
    *link.wire.lock().unwrap() = Wire { leave_time: Duration::from_secs(1), ..Wire::default() };
    link.pass(Duration::from_secs(2)).await;
    assert!(link.is_free().await);
}
