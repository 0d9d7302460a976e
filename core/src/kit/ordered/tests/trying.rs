//! Tests of `try_claim`, including how it withdraws a claim that is already waiting.

use super::*;

const BUSY: Standing = Standing::Refused(Refusal::Busy);

fn attempt(engine: &Ordered<Fake>, claim: &Claim) -> impl Future<Output = Result<Standing>> + use<> {
    engine.try_claim(std::slice::from_ref(claim)).map(|mut answers| answers.remove(0))
}

fn knows(engine: &Ordered<Fake>, claim: &Claim) -> bool {
    engine.handle.inner.table().knows(claim.id)
}

/// Starts a try, and pauses it just before its first write. Notifying the returned gate resumes the try.
async fn paused(
    fake: &Fake,
    engine: &Ordered<Fake>,
    claim: &Claim,
) -> (Arc<Notify>, tokio::task::JoinHandle<Result<Standing>>) {
    let gate = Arc::new(Notify::new());
    *fake.backend.gate.lock().unwrap() = Some(Arc::clone(&gate));
    let trying = tokio::spawn(attempt(engine, claim));
    fake.backend.at_gate.notified().await;
    *fake.backend.gate.lock().unwrap() = None;
    (gate, trying)
}

#[tokio::test]
async fn a_refused_try_opens_no_session_and_leaves_nothing() {
    let fake = Fake::new(&Env::system());
    let (holder, other) = (engine(&fake), engine(&fake));
    assert!(is_held(&attempt(&holder, &claim("m", 1, LONG)).await.unwrap()));
    let (same, larger) = (claim("m", 2, LONG), Claim { capacity: 2, weight: 2, ..claim("m", 3, LONG) });
    assert_eq!(attempt(&other, &same).await.unwrap(), BUSY);
    assert_eq!(attempt(&other, &larger).await.unwrap(), Standing::Refused(Refusal::Capacity { current: 1 }));
    assert_eq!(
        [&fake.backend.opens, &fake.backend.enters].map(|count| count.load(Ordering::Relaxed)),
        [1, 1]
    );
    assert!(!knows(&other, &same) && !knows(&other, &larger));
}

#[tokio::test]
async fn a_try_that_loses_a_race_removes_its_contender() {
    let fake = Fake::new(&Env::system());
    let (engine, loser) = (engine(&fake), claim("m", 1, LONG));
    let (gate, trying) = paused(&fake, &engine, &loser).await;
    assert!(is_held(&attempt(&engine, &claim("m", 2, LONG)).await.unwrap()));
    gate.notify_one();
    assert_eq!(trying.await.unwrap().unwrap(), BUSY);
    assert!(fake.contenders() == 1 && !knows(&engine, &loser));
}

#[tokio::test]
async fn a_try_finds_its_own_contender_after_a_lost_answer() {
    let fake = Fake::new(&Env::system());
    let (engine, claim) = (engine(&fake), claim("m", 1, LONG));
    fake.backend.replies_to_drop.store(1, Ordering::Relaxed);
    assert_eq!(attempt(&engine, &claim).await.unwrap_err().outcome(), Outcome::Unknown);
    assert!(is_held(&attempt(&engine, &claim).await.unwrap()));
    assert_eq!(fake.contenders(), 1);
}

#[tokio::test]
async fn only_the_try_reports_a_grant_during_its_withdrawal() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let [holder, waiter] = [1, 2].map(|nth| claim("m", nth, LONG));
    join(&engine, &holder).await;
    join(&engine, &waiter).await;
    let mut hints = engine.watch(&waiter.key());
    assert_eq!(hints.next().now_or_never(), None);
    let (gate, trying) = paused(&fake, &engine, &waiter).await;
    end(&engine, &holder, Manner::Release).await;
    assert!(matches!(refresh(&engine, &waiter).await, Standing::Queued { .. }));
    assert_eq!(hints.next().await, None);
    gate.notify_one();
    assert!(is_held(&trying.await.unwrap().unwrap()));
    assert!(is_held(&refresh(&engine, &waiter).await));
}

#[tokio::test]
async fn a_withdrawal_continues_if_another_waiter_gets_the_lock() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let claims = [1, 2, 3].map(|nth| claim("m", nth, LONG));
    for claim in &claims {
        join(&engine, claim).await;
    }
    let (gate, trying) = paused(&fake, &engine, &claims[2]).await;
    end(&engine, &claims[0], Manner::Release).await;
    gate.notify_one();
    assert_eq!(trying.await.unwrap().unwrap(), BUSY);
    assert!(fake.contenders() == 1 && !knows(&engine, &claims[2]));
}

#[tokio::test]
async fn a_withdrawal_that_fails_is_finished_in_the_background() {
    let fake = Fake::new(&Env::system());
    let engine = engine(&fake);
    let [holder, waiter] = [1, 2].map(|nth| claim("m", nth, LONG));
    join(&engine, &holder).await;
    join(&engine, &waiter).await;
    *fake.backend.unreadable.lock().unwrap() = Some(waiter.name.clone());
    assert_eq!(attempt(&engine, &waiter).await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(refresh(&engine, &waiter).await, Standing::Gone);
    fake.until(|fake| fake.contenders() == 1).await;
}
