//! Reservations, on a manual clock.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::claim::RESERVATION_MARK;
use leasehold_core::engine::Left;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{
    Claim, ClaimId, ClaimRef, Client, Engine, Env, Error, ErrorKind, IfFree, Leave, Manner, Memory, Meta,
    Mode, Name, Outcome, Query, Refresh, Reply, ReservationState, Standing,
};
use tokio::sync::Semaphore;

use super::limits::pass;
use super::support::{TTL, World};
use crate::common::Told;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(100);
const HOUR: Duration = Duration::from_secs(3600);
const NO_WAIT: Duration = Duration::ZERO;

/// What a test sees of a [`Link`], and changes.
#[derive(Debug, Default)]
struct Wire {
    /// While this is set, no `refresh` or `leave` reaches the engine.
    is_cut: AtomicBool,
    requests: AtomicUsize,
    last_try: Mutex<Vec<Claim>>,
    /// Makes the next `refresh` find its claim ended, and then queued again by a late copy of the last try.
    rejoins: AtomicBool,
    /// Revokes the reservation just before the next `refresh` or `leave`, as a caller does that then sees the worker and goes away.
    revokes: AtomicBool,
}

#[derive(Debug)]
struct Link(Memory, Arc<Wire>);

impl Link {
    fn send<T>(&self, count: usize, request: impl FnOnce() -> Reply<T>) -> Reply<T> {
        self.1.requests.fetch_add(1, Relaxed);
        if self.1.revokes.swap(false, Relaxed) {
            let page = self.0.inspect(Query::exactly(&Name::new("m").unwrap()), None).now_or_never().unwrap();
            let queue = page.unwrap().queues.remove(0);
            let claim = ClaimRef { name: queue.name, id: queue.claims[0].id };
            drop(self.0.leave(&[Leave { claim, manner: Manner::Revoke }]));
        }
        if !self.1.is_cut.load(Relaxed) {
            return request();
        }
        Reply::ready((0..count).map(|_| Err(Error::new(ErrorKind::Unavailable, "send", "refused"))).collect())
    }
}

impl Wrapper for Link {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.1.requests.fetch_add(1, Relaxed);
        *self.1.last_try.lock().unwrap() = claims.to_vec();
        self.0.try_claim(claims)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        if self.1.rejoins.swap(false, Relaxed) {
            drop(self.0.leave(&[Leave { claim: claims[0].claim.clone(), manner: Manner::Evict }]));
            drop(self.0.try_claim(&self.1.last_try.lock().unwrap()));
        }
        self.send(claims.len(), || self.0.refresh(claims))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.send(claims.len(), || self.0.leave(claims))
    }
}

fn linked(is_cut: bool) -> (World, Arc<Wire>) {
    let wire = Arc::new(Wire { is_cut: is_cut.into(), ..Wire::default() });
    (World::on(|memory| Link(memory, wire.clone())), wire)
}

/// A second client of the same engine, and its mutex `m`.
fn other(world: &World) -> (Client, leasehold_core::Mutex) {
    let env = Env { clock: world.client.clock().clone(), ..Env::system() };
    let client = Client::builder_dyn(world.client.engine().clone()).env(env).spawn().unwrap();
    let mutex = client.mutex("m").unwrap();
    (client, mutex)
}

async fn is_taken(world: &World) -> bool {
    let name = "m".parse().unwrap();
    world.client.inspect(Query::exactly(&name)).await.unwrap().queue(&name).is_some()
}

#[tokio::test]
async fn a_reservation_lasts_for_its_duration_whatever_the_ttl() {
    for span in [SECOND, TTL * 2, HOUR * 24 * 31] {
        let world = World::new();
        let mutex = world.client.mutex("m").unwrap();
        let token = mutex.reserve(span).await.unwrap().unwrap();
        world.advance(span - SECOND);
        pass(&world, SECOND - STEP).await;
        assert!(mutex.try_lock().await.if_free().unwrap().is_none());
        world.advance(STEP);
        assert_eq!(mutex.extend_reservation(token, HOUR).await.unwrap_err().kind(), ErrorKind::Lost);
        assert!(!mutex.end_reservation(token).await.unwrap());
        assert!(mutex.try_lock().await.if_free().unwrap().is_some());
    }
}

#[tokio::test]
async fn an_uncontended_reservation_takes_two_requests_and_outlasts_its_client() {
    let (world, wire) = linked(false);
    let (client, mutex) = other(&world);
    mutex.reserve(HOUR).await.unwrap().unwrap();
    client.shutdown(SECOND).await.unwrap();
    pass(&world, TTL * 2).await;
    assert!(is_taken(&world).await);
    assert_eq!(wire.requests.load(Relaxed), 2);
}

#[tokio::test]
async fn the_time_of_a_waiter_starts_at_its_grant() {
    let world = World::new();
    let mutex = world.client.mutex("m").unwrap();
    let guard = mutex.lock().await.unwrap();
    let holder = async {
        pass(&world, TTL).await;
        guard.release().await.unwrap();
    };
    tokio::join!(mutex.reserve_within(2 * SECOND, Duration::MAX), holder).0.unwrap();
    pass(&world, 2 * SECOND - STEP).await;
    assert!(is_taken(&world).await);
    world.advance(STEP);
    assert!(!is_taken(&world).await);
}

#[tokio::test]
async fn a_waiter_that_never_confirms_its_grant_leaves_no_reservation() {
    let world = World::new();
    let mutex = world.client.mutex("m").unwrap();
    let guard = mutex.lock().await.unwrap();
    let mut waiter = Box::pin(mutex.reserve_within(HOUR, HOUR));
    assert!(futures_util::poll!(&mut waiter).is_pending());
    world.expect_queues(&[2]).await;
    guard.release().await.unwrap();
    pass(&world, TTL * 2).await;
    assert!(!is_taken(&world).await);
}

#[tokio::test]
async fn an_extension_counts_from_now_and_never_shortens() {
    let world = World::new();
    let (mutex, (_, other)) = (world.client.mutex("m").unwrap(), other(&world));
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    assert_eq!(other.extend_reservation(token, SECOND).await.unwrap(), HOUR);
    world.advance(HOUR - STEP);
    assert_eq!(other.extend_reservation(token, HOUR).await.unwrap(), HOUR);
    world.advance(HOUR - STEP);
    assert!(is_taken(&world).await);
    world.advance(STEP);
    assert!(!is_taken(&world).await);
    let error = other.extend_reservation(token, HOUR * 24 * 31 + SECOND).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains("at most 744h"), "{error}");
}

#[tokio::test]
async fn an_extension_does_not_prolong_a_late_copy_of_an_ended_reservation() {
    let (world, wire) = linked(false);
    let mutex = world.client.mutex("m").unwrap();
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    wire.rejoins.store(true, Relaxed);
    assert_eq!(mutex.extend_reservation(token, HOUR).await.unwrap_err().kind(), ErrorKind::Lost);
    assert!(!is_taken(&world).await);
}

#[tokio::test]
async fn a_cancelled_reservation_leaves_the_lock_free() {
    let answers = Arc::new(Semaphore::new(0));
    let world = World::on(|memory| Told { memory, answers: Some(answers.clone()), ..Told::default() });
    let mutex = world.client.mutex("m").unwrap();
    tokio::select! {
        reserved = mutex.reserve(TTL) => panic!("{reserved:?}"),
        () = pass(&world, STEP) => {}
    }
    answers.add_permits(9);
    world.expect_queues(&[]).await;
    drop(mutex.reserve_undelivered(HOUR, NO_WAIT).await.unwrap().unwrap());
    world.expect_queues(&[]).await;
}

#[tokio::test]
async fn an_outage_within_the_lease_only_delays_the_token() {
    let (world, wire) = linked(true);
    let mutex = world.client.mutex("m").unwrap();
    let outage = async {
        pass(&world, TTL - 2 * SECOND).await;
        wire.is_cut.store(false, Relaxed);
        pass(&world, SECOND).await;
    };
    let token = tokio::join!(mutex.reserve(HOUR), outage).0.unwrap().unwrap();
    pass(&world, TTL * 2).await;
    assert!(mutex.end_reservation(token).await.unwrap());
    world.expect_queues(&[]).await;
}

#[tokio::test]
async fn a_call_that_is_cancelled_during_an_outage_withdraws_its_reservation() {
    let (world, wire) = linked(true);
    let mutex = world.client.mutex("m").unwrap();
    tokio::select! {
        reserved = mutex.reserve(HOUR) => panic!("{reserved:?}"),
        () = pass(&world, 2 * SECOND) => {}
    }
    wire.is_cut.store(false, Relaxed);
    pass(&world, 2 * SECOND).await;
    world.expect_queues(&[]).await;
}

#[tokio::test]
async fn an_outage_that_outlasts_the_lease_yields_no_token() {
    let (world, _) = linked(true);
    let mutex = world.client.mutex("m").unwrap();
    let error = tokio::join!(mutex.reserve(HOUR), pass(&world, TTL + SECOND)).0.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
    assert!(error.to_string().contains("unconfirmed reservation"), "{error}");
    assert!(!is_taken(&world).await);
}

#[tokio::test]
async fn work_keeps_its_reservation_and_excludes_other_work() {
    let world = World::new();
    let (mutex, (_, other)) = (world.client.mutex("m").unwrap(), other(&world));
    let token = mutex.reserve(SECOND).await.unwrap().unwrap();
    let guard = other.work_under(token, NO_WAIT).await.unwrap();
    assert_eq!((guard.token(), guard.name().as_str(), guard.mode()), (token, "m", Mode::Exclusive));
    assert!(guard.ancestors().is_empty());
    pass(&world, TTL * 2).await;
    assert!(guard.is_valid());
    assert_eq!(mutex.work_under(token, NO_WAIT).await.unwrap_err().kind(), ErrorKind::Busy);
    let (next, released) = tokio::join!(mutex.work_under(token, HOUR), guard.release());
    released.unwrap();
    drop(next.unwrap());
    world.expect_queues(&[1]).await;
    pass(&world, TTL).await;
    assert_eq!(mutex.work_under(token, NO_WAIT).await.unwrap_err().kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn no_end_of_the_work_ends_the_reservation() {
    for end in ["shutdown", "outage", "maximum hold"] {
        let (world, wire) = linked(false);
        let (client, mutex) = other(&world);
        let token = mutex.reserve(HOUR).await.unwrap().unwrap();
        let mutex = if end == "maximum hold" { mutex.at_most(SECOND) } else { mutex };
        let guard = mutex.work_under(token, NO_WAIT).await.unwrap();
        wire.is_cut.store(end == "outage", Relaxed);
        if end == "shutdown" {
            client.shutdown(SECOND).await.unwrap();
        }
        pass(&world, TTL).await;
        wire.is_cut.store(false, Relaxed);
        assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Lost, "{end}");
        pass(&world, TTL).await;
        assert!(is_taken(&world).await, "{end}");
    }
}

#[tokio::test]
async fn an_ended_reservation_keeps_the_lock_until_its_work_has_stopped() {
    for is_ender_alive in [true, false] {
        let world = World::new();
        let (mutex, (_, other)) = (world.client.mutex("m").unwrap(), other(&world));
        let token = mutex.reserve(HOUR).await.unwrap().unwrap();
        let guard = other.work_under(token, NO_WAIT).await.unwrap();
        let mut end = Box::pin(mutex.end_reservation(token));
        tokio::select! {
            ended = &mut end => panic!("{ended:?}"),
            () = pass(&world, TTL) => {}
        }
        let error = guard.check().unwrap_err();
        assert!(error.to_string().contains("its reservation was ended"), "{error}");
        assert!(is_taken(&world).await);
        assert_eq!(mutex.extend_reservation(token, HOUR).await.unwrap_err().kind(), ErrorKind::Lost);
        assert_eq!(mutex.work_under(token, NO_WAIT).await.unwrap_err().kind(), ErrorKind::Lost);
        let end = is_ender_alive.then_some(end);
        assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Lost);
        assert!(!is_taken(&world).await);
        if let Some(end) = end {
            assert!(tokio::join!(end, pass(&world, SECOND)).0.unwrap());
        }
    }
}

#[tokio::test]
async fn the_end_waits_for_a_dead_worker_and_gives_up_on_one_that_does_not_stop() {
    for is_dead in [true, false] {
        let world = World::new();
        let mutex = world.client.mutex("m").unwrap();
        let token = mutex.reserve(HOUR).await.unwrap().unwrap();
        let env = Env { clock: world.client.clock().clone(), ..Env::system() };
        let (client, driver) = Client::builder_dyn(world.client.engine().clone()).env(env).build().unwrap();
        let _guard = client.mutex("m").unwrap().work_under(token, NO_WAIT).await.unwrap();
        let _unpolled = if is_dead { Ok(driver) } else { Err(tokio::spawn(driver.run())) };
        let ended = tokio::join!(mutex.end_reservation(token), pass(&world, TTL * 3)).0;
        assert_eq!(
            ended.map_err(|error| error.kind()),
            if is_dead { Ok(true) } else { Err(ErrorKind::Busy) }
        );
        assert_eq!(is_taken(&world).await, !is_dead);
    }
}

#[tokio::test]
async fn work_can_end_its_own_reservation() {
    let world = World::new();
    let mutex = world.client.mutex("m").unwrap();
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    let guard = mutex.work_under(token, NO_WAIT).await.unwrap();
    assert!(mutex.end_reservation(token).await.unwrap());
    guard.lost().await;
    assert!(is_taken(&world).await);
    drop(guard);
    world.expect_queues(&[]).await;
}

#[tokio::test]
async fn a_guard_that_is_dropped_before_a_shutdown_frees_its_ended_reservation() {
    let world = World::new();
    let (client, mutex) = other(&world);
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    let guard = mutex.work_under(token, NO_WAIT).await.unwrap();
    assert!(mutex.end_reservation(token).await.unwrap());
    guard.lost().await;
    drop(guard);
    client.shutdown(SECOND).await.unwrap();
    assert!(!is_taken(&world).await);
}

#[tokio::test]
async fn a_forced_unlock_is_a_loss_even_if_only_the_release_finds_it() {
    let world = World::new();
    let mutex = world.client.mutex("m").unwrap();
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    let guard = mutex.work_under(token, NO_WAIT).await.unwrap();
    let claim = ClaimRef { name: guard.name().clone(), id: guard.id() };
    world.client.unlock(claim, Manner::Evict).await.unwrap();
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Lost);
    world.expect_queues(&[]).await;
}

#[tokio::test]
async fn work_needs_room_in_the_name() {
    let world = World::new();
    for (length, kind) in [(240, None), (241, Some(ErrorKind::InvalidInput))] {
        let mutex = world.client.mutex(&"m".repeat(length)).unwrap();
        let token = mutex.reserve(HOUR).await.unwrap().unwrap();
        assert_eq!(mutex.work_under(token, NO_WAIT).await.err().map(|error| error.kind()), kind);
        pass(&world, STEP).await;
        assert!(mutex.end_reservation(token).await.unwrap());
    }
}

#[tokio::test]
async fn a_worker_frees_a_reservation_that_is_ended_as_it_starts_or_stops() {
    for is_starting in [true, false] {
        let wire = Arc::new(Wire::default());
        let client = Client::new(Link(Memory::new(Env::system()), wire.clone())).unwrap();
        let mutex = client.mutex("m").unwrap();
        let token = mutex.reserve(HOUR).await.unwrap().unwrap();
        wire.revokes.store(is_starting, Relaxed);
        let work = mutex.work_under(token, NO_WAIT).await;
        if is_starting {
            assert_eq!(work.unwrap_err().kind(), ErrorKind::Lost);
        } else {
            wire.revokes.store(true, Relaxed);
            work.unwrap().release().await.unwrap();
        }
        assert!(mutex.try_lock().await.if_free().unwrap().is_some(), "{is_starting}");
    }
}

#[tokio::test]
async fn work_frees_its_ended_reservation_although_a_stalled_worker_is_next() {
    let world = World::new();
    let (mutex, (_, other)) = (world.client.mutex("m").unwrap(), other(&world));
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    let guard = mutex.work_under(token, NO_WAIT).await.unwrap();
    let mut stalled = Box::pin(other.work_under(token, HOUR));
    tokio::select! {
        work = &mut stalled => panic!("{work:?}"),
        () = pass(&world, STEP) => {}
    }
    assert!(mutex.end_reservation(token).await.unwrap());
    guard.lost().await;
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Lost);
    assert!(!is_taken(&world).await);
}

/// Reserves `m`, and revokes that, as a caller does that fails before it has freed the lock.
async fn half_ended(world: &World, worker: Option<&leasehold_core::Mutex>) -> Option<leasehold_core::Guard> {
    let mutex = world.client.mutex("m").unwrap();
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    let guard = match worker {
        Some(worker) => Some(worker.work_under(token, NO_WAIT).await.unwrap()),
        None => None,
    };
    let queue = world.client.inspect(Query::exactly(mutex.name())).await.unwrap().queues.remove(0);
    world.client.unlock(ClaimRef { name: queue.name, id: queue.claims[0].id }, Manner::Revoke).await.unwrap();
    guard
}

#[tokio::test]
async fn a_waiter_finishes_an_end_that_was_given_up_and_a_try_does_not() {
    let (world, wire) = linked(false);
    half_ended(&world, None).await;
    let (mutex, before) = (world.client.mutex("m").unwrap(), wire.requests.load(Relaxed));
    assert!(mutex.try_lock().await.if_free().unwrap().is_none());
    assert_eq!(wire.requests.load(Relaxed), before + 1);
    assert!(tokio::join!(mutex.lock_within(5 * SECOND), pass(&world, 6 * SECOND)).0.is_ok());
}

#[tokio::test]
async fn a_waiter_leaves_a_live_reservation_and_one_with_a_worker_alone() {
    for state in ["live", "in use", "made by 0.8"] {
        let world = World::new();
        let (mutex, (_, worker)) = (world.client.mutex("m").unwrap(), other(&world));
        let mut _guard = None;
        match state {
            "live" => drop(mutex.reserve(HOUR).await.unwrap().unwrap()),
            "in use" => _guard = half_ended(&world, Some(&worker)).await,
            _ => {
                let meta = Meta { payload: Some(RESERVATION_MARK.into()), ..Meta::default() };
                let (name, id) = (mutex.name().clone(), ClaimId(1));
                let claim =
                    Claim { name, id, capacity: 1, weight: 1, ttl: TTL, at_least: HOUR, raise: None, meta };
                world.client.engine().try_claim(std::slice::from_ref(&claim)).await;
                world.client.engine().leave(&[claim.into_leave()]).await;
            }
        }
        let waited = tokio::join!(mutex.lock_within(TTL * 2), pass(&world, TTL * 2 + SECOND)).0;
        assert_eq!(waited.unwrap_err().kind(), ErrorKind::Busy, "{state}");
    }
}

#[tokio::test]
async fn an_end_outlasts_a_short_outage() {
    let (world, wire) = linked(false);
    let mutex = world.client.mutex("m").unwrap();
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    wire.is_cut.store(true, Relaxed);
    let outage = async {
        pass(&world, 3 * SECOND).await;
        wire.is_cut.store(false, Relaxed);
        pass(&world, SECOND).await;
    };
    assert!(tokio::join!(mutex.end_reservation(token), outage).0.unwrap());
    assert!(!is_taken(&world).await);
}

#[tokio::test]
async fn a_cancelled_call_with_an_id_leaves_a_grant_to_the_call_that_works_under_it() {
    let world = World::new();
    let (mutex, (_, other)) = (world.client.mutex("m").unwrap(), other(&world));
    let (holder, reservation) = (other.lock().await.unwrap(), mutex.reservation("job").unwrap());
    let mut waiter = Box::pin(reservation.reserve_within(HOUR, HOUR));
    assert!(futures_util::poll!(&mut waiter).is_pending());
    world.expect_queues(&[2]).await;
    holder.release().await.unwrap();
    let work = other.reservation("job").unwrap().work_under(NO_WAIT).await.unwrap();
    drop(waiter);
    pass(&world, TTL * 2).await;
    assert!(work.is_valid() && mutex.try_lock().await.if_free().unwrap().is_none());
}

#[tokio::test]
async fn a_call_with_an_id_leaves_the_queue_when_it_is_cancelled_or_times_out() {
    let world = World::new();
    let mutex = world.client.mutex("m").unwrap();
    let (_holder, reservation) = (mutex.lock().await.unwrap(), mutex.reservation("job").unwrap());
    let mut waiter = Box::pin(reservation.reserve_within(HOUR, HOUR));
    assert!(futures_util::poll!(&mut waiter).is_pending());
    world.expect_queues(&[2]).await;
    drop(waiter);
    world.expect_queues(&[1]).await;
    let waited = tokio::join!(reservation.reserve_within(HOUR, SECOND), pass(&world, SECOND + STEP)).0;
    assert_eq!(waited.unwrap_err().kind(), ErrorKind::Busy);
    world.expect_queues(&[1]).await;
}

#[tokio::test]
async fn a_repeat_waits_for_an_ending_reservation_and_gets_a_higher_token() {
    for permits in [1, 3] {
        let world = World::new();
        let (client, _) = other(&world);
        let [one, two] = [&world.client, &client]
            .map(|client| client.semaphore("m", permits).unwrap().reservation("job").unwrap());
        let first = one.reserve(HOUR).await.unwrap().unwrap().token;
        let work = two.work_under(NO_WAIT).await.unwrap();
        assert!(two.end().await.unwrap());
        assert_eq!(one.read().await.unwrap().unwrap().state, ReservationState::Ending);
        assert!(one.reserve(HOUR).await.unwrap().is_none());
        let stop = async {
            pass(&world, SECOND).await;
            drop(work.release().await);
            pass(&world, 2 * SECOND).await;
        };
        assert!(tokio::join!(one.reserve_within(HOUR, HOUR), stop).0.unwrap().token > first);
    }
}

#[tokio::test]
async fn ids_and_payloads_have_limits() {
    let world = World::new();
    let mutex = world.client.mutex("m").unwrap();
    for id in ["", " ", "a\nb", &"x".repeat(201)] {
        assert_eq!(mutex.reservation(id).unwrap_err().kind(), ErrorKind::InvalidInput, "{id:?}");
    }
    let error = mutex.clone().payload(&"x".repeat(1002)).reserve(HOUR).await.unwrap_err();
    assert!(error.to_string().contains("limit of 1001"), "{error}");
    let token = mutex.clone().payload(&"x".repeat(1001)).reserve(HOUR).await.unwrap().unwrap();
    assert!(mutex.end_reservation(token).await.unwrap());
    for id in ["a b:/@%20 é", &"x".repeat(200)] {
        let reservation = mutex.clone().payload("why: so").reservation(id).unwrap();
        reservation.reserve(HOUR).await.unwrap().unwrap();
        let view = mutex.reservations().await.unwrap().remove(0);
        assert_eq!((view.owner_id.as_deref(), view.payload.as_deref()), (Some(id), Some("why: so")));
        assert!(!mutex.reservation("a").unwrap().end().await.unwrap() && reservation.end().await.unwrap());
    }
}

#[tokio::test]
async fn a_call_with_an_id_leaves_the_queue_if_it_is_cancelled_before_the_answer() {
    let answers = Arc::new(Semaphore::new(1));
    let world = World::on(|memory| Told { memory, answers: Some(answers.clone()), ..Told::default() });
    let mutex = world.client.mutex("m").unwrap();
    let (_holder, reservation) = (mutex.lock().await.unwrap(), mutex.reservation("job").unwrap());
    let mut waiter = Box::pin(reservation.reserve_within(HOUR, HOUR));
    tokio::select! {
        reserved = &mut waiter => panic!("{reserved:?}"),
        () = world.expect_queues(&[2]) => {}
    }
    drop(waiter);
    answers.add_permits(9);
    world.expect_queues(&[1]).await;
}
