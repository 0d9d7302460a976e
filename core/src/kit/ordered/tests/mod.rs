//! Tests of the ordered engine against an in-memory store.

mod fake;
mod trying;

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use super::*;
use crate::claim::{CAPACITY_MAX, ClaimId, Manner, Meta};
use crate::client::Client;
use crate::clock::manual::ManualClock;
use crate::engine::{Hint, Refusal};
use crate::error::{ErrorKind, Outcome};
use crate::lock::Guard;
use crate::name::Name;
use fake::Fake;
use futures_util::{FutureExt, StreamExt};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(3600);

fn engine(fake: &Fake) -> Ordered<Fake> {
    Ordered::new(fake.connect(), Env::system())
}

fn claim(name: &str, nth: u128, ttl: Duration) -> Claim {
    Claim {
        name: Name::new(name).unwrap(),
        id: ClaimId(nth),
        capacity: 1,
        weight: 1,
        ttl,
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta::default(),
    }
}

async fn join(engine: &Ordered<Fake>, claim: &Claim) -> Standing {
    engine.join(std::slice::from_ref(claim)).await.pop().unwrap().unwrap()
}

async fn refresh(engine: &Ordered<Fake>, claim: &Claim) -> Standing {
    let ask = Refresh { claim: claim.key(), ttl: claim.ttl, raise: None };
    engine.refresh(&[ask]).await.pop().unwrap().unwrap()
}

async fn end(engine: &Ordered<Fake>, claim: &Claim, manner: Manner) {
    engine.leave(&[Leave { claim: claim.key(), manner }]).await.pop().unwrap().unwrap();
}

fn is_held(standing: &Standing) -> bool {
    matches!(standing, Standing::Held { .. })
}

fn manual_env() -> (Arc<ManualClock>, Env) {
    let clock = Arc::new(ManualClock::default());
    clock.advance(Duration::from_secs(1));
    (Arc::clone(&clock), Env { clock, ..Env::system() })
}

/// Advances the clock by a second, and lets the tasks of a single-threaded runtime do the work that is due.
async fn tick(clock: &ManualClock) {
    clock.advance(Duration::from_secs(1));
    // No task under test needs this many polls.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_and_clients_exclude_each_other() {
    let fake = Fake::new(&Env::system());
    let (inside, last) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU64::new(0)));
    let clients = [(); 3].map(|()| Client::new(engine(&fake)).unwrap());
    let tasks: Vec<_> = (0..30)
        .map(|nth: usize| {
            let (client, inside, last) = (clients[nth % 3].clone(), inside.clone(), last.clone());
            tokio::spawn(async move {
                for _ in 0..10 {
                    let guard = client.mutex("m").unwrap().lock().await.unwrap();
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                    assert!(last.swap(guard.token().get(), Ordering::SeqCst) < guard.token().get());
                    tokio::task::yield_now().await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                    guard.release().await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(fake.contenders(), 0);
    assert_eq!(fake.backend.opens.load(Ordering::Relaxed), 3, "one session a client");
}

#[tokio::test]
async fn a_lost_session_notifies_all_of_its_holders() {
    let fake = Fake::new(&Env::system());
    let client = Client::builder(engine(&fake)).ttl(LONG).spawn().unwrap();
    let mut guards: Vec<Guard> = Vec::new();
    for nth in 0..50 {
        guards.push(client.mutex(&format!("m{nth}")).unwrap().lock().await.unwrap());
    }
    fake.kill_sessions();
    // No renewal is due for twenty minutes, so only the session's alarm can report these losses.
    for guard in &guards {
        guard.lost().await;
        let reason = guard.renewal_error().unwrap().to_string();
        assert!(reason.contains("there is no such session"), "{reason}");
    }
    assert!(client.mutex("m0").unwrap().lock().await.unwrap().is_valid(), "under a new session");
}

#[tokio::test]
async fn no_claim_can_join_a_session_while_it_is_being_retired() {
    let (_clock, env) = manual_env();
    let (engine, claim) = (Ordered::new(Fake::new(&env).connect(), env), claim("m", 1, LONG));
    assert!(is_held(&join(&engine, &claim).await));
    let inner = &engine.handle.inner;
    let session = inner.sessions.all().pop().unwrap();
    assert!(!inner.retire_if_unused(&session) && !session.is_over());

    end(&engine, &claim, Manner::Release).await;
    std::thread::scope(|scope| {
        // Stalls the other thread just after it has ended the session.
        let _pool = inner.sessions.lock();
        let retiring = scope.spawn(|| assert!(inner.retire_if_unused(&session)));
        while !session.is_over() && !retiring.is_finished() {
            std::thread::yield_now();
        }
        assert!(inner.table.try_lock().is_err(), "a join could have entered the table since the check");
    });
}

#[tokio::test]
async fn a_lost_sessions_reason_is_kept_until_the_claim_expires() {
    let (clock, env) = manual_env();
    let fake = Fake::new(&env);
    let engine = Ordered::new(fake.connect(), env);
    let [lost, next] = [("a", 1), ("b", 2)].map(|(name, id)| claim(name, id, Duration::from_secs(8)));
    join(&engine, &lost).await;
    fake.kill_sessions();
    assert!(is_held(&join(&engine, &next).await));
    assert_eq!(refresh(&engine, &lost).await, Standing::Gone);
    assert_eq!(engine.gone_reason(&lost.key()).unwrap().to_string(), "there is no such session");
    assert!(engine.gone_reason(&next.key()).is_none());
    for _ in 0..8 {
        tick(&clock).await;
    }
    assert!(engine.gone_reason(&lost.key()).is_none());
}

#[tokio::test]
async fn a_waiter_in_a_lost_session_is_reported_as_gone() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let [holder, waiter] = [1, 2].map(|nth| claim("m", nth, LONG));
    join(&engine, &holder).await;
    join(&engine, &waiter).await;
    fake.kill_sessions();
    // The session was just confirmed, so the refresh sends no heartbeat.
    assert_eq!(refresh(&engine, &waiter).await, Standing::Gone);
}

#[tokio::test]
async fn claims_of_one_session_expire_independently() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let ttl = Duration::from_millis(300);
    let (dies, lives) = (claim("a", 1, ttl), claim("b", 2, ttl));
    assert!(is_held(&join(&engine, &dies).await) && is_held(&join(&engine, &lives).await));
    while fake.contenders() == 2 {
        assert!(is_held(&refresh(&engine, &lives).await));
        tokio::task::yield_now().await;
    }
    assert_eq!(refresh(&engine, &dies).await, Standing::Gone);
    assert!(is_held(&refresh(&engine, &lives).await));
}

#[tokio::test]
async fn a_sweep_removes_an_orphaned_contender() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let ttl = Duration::from_millis(200);
    let (kept, late) = (claim("m", 1, ttl), claim("late", 2, LONG));
    join(&engine, &kept).await;
    // Simulates a late request that creates a contender for a claim that the client has forgotten.
    fake.enter(&fake.a_session(), &late).await.unwrap();
    while fake.contenders() == 2 {
        refresh(&engine, &kept).await;
        tokio::task::yield_now().await;
    }
    assert!(is_held(&refresh(&engine, &kept).await));
}

#[tokio::test]
async fn a_long_ttl_does_not_delay_the_removal_of_orphans() {
    let (clock, env) = manual_env();
    let fake = Fake::new(&env);
    let engine = Ordered::new(fake.connect(), env);
    let (kept, late) = (claim("m", 1, LONG), claim("late", 2, LONG));
    join(&engine, &kept).await;
    // In the first pass, the session holds another lock. In the second, it holds none.
    for others in [1, 0] {
        if others == 0 {
            end(&engine, &kept, Manner::Release).await;
        }
        fake.enter(&fake.a_session(), &late).await.unwrap();
        for _ in 0..61 {
            tick(&clock).await;
        }
        assert_eq!(fake.contenders(), others);
    }
}

#[tokio::test]
async fn a_slowly_opened_session_is_not_replaced() {
    let (clock, env) = manual_env();
    let fake = Fake::new(&env);
    let engine = Ordered::new(fake.connect(), env);
    let gate = Arc::new(Notify::new());
    *fake.backend.session_gate.lock().unwrap() = Some(Arc::clone(&gate));
    // Half of the session's timeout passes, and the claims have not expired.
    let ttl = Duration::from_secs(8);
    let [one, two] = [claim("a", 1, ttl), claim("b", 2, ttl)].map(|c| tokio::spawn(engine.join(&[c])));
    fake.backend.at_gate.notified().await;
    for _ in 0..4 {
        tick(&clock).await;
    }
    *fake.backend.session_gate.lock().unwrap() = None;
    gate.notify_one();
    for answers in [one.await.unwrap(), two.await.unwrap()] {
        assert!(is_held(answers[0].as_ref().unwrap()));
    }
    assert_eq!(fake.backend.opens.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn joins_to_a_stalled_server_fail_and_leave_no_contender() {
    let (clock, env) = manual_env();
    let ttl = Duration::from_secs(60);
    // The server stalls either on opening the session or, if `is_open`, on a heartbeat.
    for (is_open, leaderless) in [(false, false), (false, true), (true, false), (true, true)] {
        let fake = Fake::new(&env);
        let engine = Ordered::new(fake.connect(), env.clone());
        if is_open {
            join(&engine, &claim("m", 1, ttl)).await;
        }
        let gate = Arc::new(Notify::new());
        *fake.backend.session_gate.lock().unwrap() = Some(Arc::clone(&gate));
        fake.backend.leaderless.store(leaderless, Ordering::Relaxed);
        // A join now needs a heartbeat first.
        for _ in 0..if is_open { 30 } else { 0 } {
            tick(&clock).await;
        }
        let joins = [2, 3, 4].map(|nth| tokio::spawn(engine.join(&[claim("m", nth, ttl)])));
        fake.backend.at_gate.notified().await;
        for _ in 0..6 {
            tick(&clock).await;
        }
        *fake.backend.session_gate.lock().unwrap() = None;
        gate.notify_one();
        for joining in joins {
            let error = joining.await.unwrap().pop().unwrap().unwrap_err();
            assert_eq!(
                (error.outcome(), error.to_string() == "no leader"),
                (Outcome::NotApplied, leaderless)
            );
        }
        assert_eq!(fake.backend.enters.load(Ordering::Relaxed), usize::from(is_open));
    }
}

#[tokio::test]
async fn a_release_during_the_join_removes_the_contender() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let gate = Arc::new(Notify::new());
    *fake.backend.gate.lock().unwrap() = Some(Arc::clone(&gate));
    let claim = claim("m", 1, LONG);
    let joining = tokio::spawn(engine.join(std::slice::from_ref(&claim)));
    fake.backend.at_gate.notified().await;
    end(&engine, &claim, Manner::Release).await;
    gate.notify_one();
    assert_eq!(joining.await.unwrap().pop().unwrap().unwrap(), Standing::Gone);
    fake.until(|fake| fake.contenders() == 0).await;
}

#[tokio::test]
async fn concurrent_joins_of_one_claim_add_one_contender() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let gate = Arc::new(Notify::new());
    *fake.backend.gate.lock().unwrap() = Some(Arc::clone(&gate));
    let claim = claim("m", 1, LONG);
    let mut joins = [(); 3].map(|()| Box::pin(join(&engine, &claim)));
    assert!(joins.iter_mut().all(|join| join.now_or_never().is_none()));
    // The caller whose request is in flight is dropped.
    let [first, second, third] = joins;
    drop(first);
    fake.backend.at_gate.notified().await;
    *fake.backend.gate.lock().unwrap() = None;
    gate.notify_one();
    let (second, third) = tokio::join!(second, third);
    assert!(is_held(&second) && is_held(&third));
    assert_eq!((fake.backend.enters.load(Ordering::Relaxed), fake.contenders()), (1, 1));
}

#[tokio::test]
async fn a_retry_recovers_from_a_lost_reply() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let claim = claim("m", 1, LONG);
    fake.backend.replies_to_drop.store(1, Ordering::Relaxed);
    let error = engine.join(std::slice::from_ref(&claim)).await.pop().unwrap().unwrap_err();
    assert_eq!(error.outcome(), crate::error::Outcome::Unknown);
    assert!(is_held(&refresh(&engine, &claim).await), "a refresh finds it, too");
    assert!(is_held(&join(&engine, &claim).await));
    assert_eq!(fake.contenders(), 1);
}

#[tokio::test]
async fn a_rejected_retry_keeps_a_claim_with_an_unknown_outcome() {
    let fake = Fake::new(&Env::system());
    let (engine, claim) = (engine(&fake), claim("m", 1, LONG));
    fake.backend.replies_to_drop.store(1, Ordering::Relaxed);
    fake.backend.enters_to_reject.store(1, Ordering::Relaxed);
    for outcome in [Outcome::Unknown, Outcome::NotApplied] {
        let error = engine.join(std::slice::from_ref(&claim)).await.pop().unwrap().unwrap_err();
        assert_eq!(error.outcome(), outcome);
        assert_eq!(fake.contenders(), 1);
        assert!(engine.handle.inner.table().knows(claim.id), "a sweep would remove it");
    }
    assert!(is_held(&join(&engine, &claim).await));
}

#[tokio::test]
async fn heartbeats_do_not_depend_on_the_number_of_holds() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let claims: Vec<_> = (0..1000).map(|nth| claim(&format!("m{nth}"), nth, LONG)).collect();
    for standing in engine.join(&claims).await {
        assert!(is_held(&standing.unwrap()));
    }
    let asks: Vec<_> = claims.iter().map(|c| Refresh { claim: c.key(), ttl: c.ttl, raise: None }).collect();
    for standing in engine.refresh(&asks).await {
        assert!(is_held(&standing.unwrap()));
    }
    assert_eq!(fake.backend.beats.load(Ordering::Relaxed), 0, "it has just been opened");
    assert_eq!(fake.backend.reads.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn one_release_wakes_one_of_two_hundred_waiters() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let claims: Vec<_> = (0..201).map(|nth| claim("m", nth, LONG)).collect();
    for claim in &claims {
        join(&engine, claim).await;
    }
    let mut hints: Vec<_> = claims[1..].iter().map(|c| engine.watch(&c.key())).collect();
    for waiter in &mut hints {
        assert_eq!(waiter.next().now_or_never(), None);
    }
    let reads = fake.backend.reads.load(Ordering::Relaxed);
    end(&engine, &claims[0], Manner::Release).await;
    assert!(matches!(hints[0].next().await, Some(Hint::Held(_))));
    for waiter in &mut hints[1..] {
        assert_eq!(waiter.next().now_or_never(), None);
    }
    assert_eq!(fake.backend.reads.load(Ordering::Relaxed) - reads, 1);
}

#[tokio::test]
async fn a_permit_granted_by_a_refresh_notifies_the_next_waiter() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let permits = [0, 1, 2, 3, 4].map(|nth| Claim { capacity: 3, ..claim("s", nth, LONG) });
    for permit in &permits {
        join(&engine, permit).await;
    }
    let mut last = engine.watch(&permits[4].key());
    assert_eq!(last.next().now_or_never(), None);
    let reads = fake.backend.reads.load(Ordering::Relaxed);
    end(&engine, &permits[0], Manner::Release).await;
    end(&engine, &permits[2], Manner::Release).await;
    assert_eq!(last.next().now_or_never(), None);
    assert_eq!(fake.backend.reads.load(Ordering::Relaxed), reads, "it watches neither of these holders");
    assert!(is_held(&refresh(&engine, &permits[3]).await));
    assert!(matches!(last.next().await, Some(Hint::Held(_))));
}

#[tokio::test]
async fn in_order_releases_grant_permits_without_awaiting_earlier_handoffs() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let permits = [0, 1, 2, 3].map(|nth| Claim { capacity: 2, ..claim("s", nth, LONG) });
    for permit in &permits {
        join(&engine, permit).await;
    }
    let mut last = engine.watch(&permits[3].key());
    assert_eq!(last.next().now_or_never(), None);
    end(&engine, &permits[0], Manner::Release).await;
    end(&engine, &permits[1], Manner::Release).await;
    // The first waiter has not noticed its grant.
    assert!(matches!(last.next().await, Some(Hint::Held(_))));
}

#[tokio::test]
async fn another_client_can_evict_or_revoke_a_holder() {
    let fake = Fake::new(&Env::system());
    let (engine, operator) = (engine(&fake), engine(&fake));
    let client = Client::builder(engine.clone()).ttl(Duration::from_secs(2)).spawn().unwrap();
    for manner in [Manner::Evict, Manner::Revoke] {
        let guard = client.mutex("m").unwrap().lock().await.unwrap();
        let page =
            operator.inspect(Query { prefix: "m".into(), limit: 1, ..Query::default() }, None).await.unwrap();
        let name = page.queues[0].name.clone();
        let id = page.queues[0].claims[0].id;
        operator.leave(&[Leave { claim: ClaimRef { name, id }, manner }]).await.pop().unwrap().unwrap();
        guard.lost().await;
        // A revoked claim blocks the lock until its lease has expired.
        let next = client.mutex("m").unwrap().lock().await.unwrap();
        assert!(!guard.is_valid() && next.token() > guard.token());
    }
}

#[tokio::test]
async fn a_contender_that_cannot_be_read_is_not_reported_as_revoked() {
    let fake = Fake::new(&Env::system());
    let (engine, operator, holder) = (engine(&fake), engine(&fake), claim("m", 1, LONG));
    join(&engine, &holder).await;
    fake.backend.opaque.store(true, Ordering::Relaxed);
    let shown = operator.inspect(Query::exactly(&holder.name), None).await.unwrap().queues[0].claims[0].id;
    for id in [holder.id, shown] {
        let leave = Leave { claim: ClaimRef { name: holder.name.clone(), id }, manner: Manner::Revoke };
        let error = operator.leave(&[leave]).await.pop().unwrap().unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Refused, Outcome::NotApplied));
        assert!(
            error.to_string().contains(&format!("`m/{}` is not a leasehold claim", holder.id)),
            "{error}"
        );
    }
    // Revoking a claim that does not exist still succeeds.
    end(&operator, &claim("m", 2, LONG), Manner::Revoke).await;
    assert!(is_held(&refresh(&engine, &holder).await));
}

#[tokio::test]
async fn an_unreadable_lock_does_not_delay_other_loss_notifications() {
    let fake = Fake::new(&Env::system());
    let client = Client::builder(engine(&fake)).ttl(LONG).spawn().unwrap();
    let (broken, taken) = (client.mutex("broken").unwrap(), client.mutex("taken").unwrap());
    let (_broken, taken) = (broken.lock().await.unwrap(), taken.lock().await.unwrap());
    let (session, by_hand) = (fake.a_session(), fake.connect());
    let owned = fake.owned(&session).await.unwrap();
    fake.enter(&session, &claim("late", 1, LONG)).await.unwrap();
    *fake.backend.unreadable.lock().unwrap() = Some(Name::new("broken").unwrap());
    for lost in owned {
        by_hand.exit(&lost.name, &lost.key).await.unwrap();
    }
    taken.lost().await;
    fake.until(|fake| fake.contenders() == 0).await;
}

#[tokio::test]
async fn a_listing_skips_an_unreadable_lock() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    for (nth, name) in ["a", "broken", "c"].into_iter().enumerate() {
        join(&engine, &claim(name, nth as u128, LONG)).await;
    }
    let broken = Name::new("broken").unwrap();
    *fake.backend.unreadable.lock().unwrap() = Some(broken.clone());
    let page = engine.inspect(Query { limit: 9, ..Query::default() }, None).await.unwrap();
    assert_eq!(page.queues.iter().map(|queue| queue.name.as_str()).collect::<Vec<_>>(), ["a", "c"]);
    assert_eq!(engine.inspect(Query::exactly(&broken), None).await.unwrap_err().kind(), ErrorKind::Refused);
}

#[tokio::test]
async fn a_holder_whose_contender_was_recreated_loses_its_lock() {
    let fake = Fake::new(&Env::system());
    let client = Client::builder(engine(&fake)).ttl(LONG).spawn().unwrap();
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    let session = fake.a_session();
    let held = fake.owned(&session).await.unwrap().remove(0);
    drop(fake.exit(&held.name, &held.key));
    fake.enter(&session, &claim("m", held.id.0, LONG)).await.unwrap();
    guard.lost().await;
    fake.until(|fake| fake.contenders() == 0).await;
}

#[tokio::test]
async fn a_lease_is_limited_to_the_sessions_remaining_time() {
    let (clock, env) = manual_env();
    let engine = Ordered::new(Fake::new(&env).connect(), env);
    let ttl = Duration::from_secs(12);
    for (nth, left) in [(1, 12), (2, 11)] {
        let standing = join(&engine, &claim(&format!("m{nth}"), nth, ttl)).await;
        assert!(matches!(standing, Standing::Held { ttl, .. } if ttl.as_secs() == left), "{standing:?}");
        tick(&clock).await;
    }
}

#[tokio::test]
async fn a_refused_claim_leaves_nothing_behind() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    join(&engine, &claim("m", 1, LONG)).await;
    let writer = Claim { capacity: CAPACITY_MAX, weight: CAPACITY_MAX, ..claim("m", 2, LONG) };
    assert_eq!(join(&engine, &writer).await, Standing::Refused(Refusal::Capacity { current: 1 }));
    fake.until(|fake| fake.contenders() == 1).await;
}

#[tokio::test]
async fn dropping_the_engine_removes_its_contenders() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    join(&engine, &claim("m", 1, LONG)).await;
    drop(engine);
    fake.until(|fake| fake.contenders() == 0).await;
}

#[tokio::test]
async fn a_waiter_far_back_reads_its_queue_rarely_and_stays_alive() {
    let (clock, env) = manual_env();
    let fake = Fake::new(&env);
    let (readers, writer) = (Ordered::new(fake.connect(), env.clone()), Ordered::new(fake.connect(), env));
    let share = |nth, weight| Claim { capacity: CAPACITY_MAX, weight, ..claim("m", nth, LONG) };
    for nth in 0..100 {
        assert!(is_held(&join(&readers, &share(nth, 1)).await));
    }
    let waiter = share(100, CAPACITY_MAX);
    join(&writer, &waiter).await;
    end(&readers, &share(0, 1), Manner::Release).await;
    let before = fake.backend.reads.load(Ordering::Relaxed);
    let poll = async || {
        tick(&clock).await;
        tick(&clock).await;
        let Standing::Queued { ahead, .. } = refresh(&writer, &waiter).await else { panic!("it must wait") };
        (ahead, fake.backend.reads.load(Ordering::Relaxed) - before)
    };
    for expected in [(100, 0), (100, 0), (100, 0), (99, 1), (99, 1)] {
        assert_eq!(poll().await, expected);
    }
    end(&readers, &share(99, 1), Manner::Release).await;
    assert_eq!(poll().await, (98, 2), "its blocker has left");
}

#[tokio::test]
async fn few_failed_joins_are_remembered_and_a_sweep_removes_the_others() {
    let (clock, env) = manual_env();
    let fake = Fake::new(&env);
    let engine = Ordered::new(fake.connect(), env);
    assert!(is_held(&join(&engine, &claim("held", 1000, LONG)).await));
    fake.backend.replies_to_drop.store(200, Ordering::Relaxed);
    *fake.backend.unreadable.lock().unwrap() = Some(Name::new("m").unwrap());
    for claim in (0..200).map(|nth| claim("m", nth, LONG)) {
        assert!(engine.join(std::slice::from_ref(&claim)).await[0].is_err());
        assert!(engine.leave(&[Leave { claim: claim.key(), manner: Manner::Release }]).await[0].is_err());
    }
    while (0..200).filter(|nth| engine.handle.inner.table().knows(ClaimId(*nth))).count() > table::UNKNOWN_MAX
    {
        tick(&clock).await;
        assert!(crate::Clock::now(&*clock).since(crate::Moment::BOOT) < LONG / 60, "the claims are kept");
    }
    *fake.backend.unreadable.lock().unwrap() = None;
    while fake.contenders() > 1 {
        tick(&clock).await;
        assert!(crate::Clock::now(&*clock).since(crate::Moment::BOOT) < LONG / 6, "the contenders stay");
    }
}
