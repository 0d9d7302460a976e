//! Tests of the session-lock engine against a fake server.

use std::slice;

use futures_util::FutureExt;

use super::*;
use crate::ErrorKind;
use crate::claim::{ClaimId, Manner, Meta};
use crate::engine::Left;
use crate::engine::Refusal;

#[derive(Default)]
struct FakeSession {
    over: AtomicBool,
    /// Whether the server has ended the session for being idle. The client learns that only from its next request.
    idled_out: AtomicBool,
    /// Locking this delays the session's replies.
    reply_gate: tokio::sync::Mutex<()>,
}

impl FakeSession {
    async fn answer(&self) -> Result<()> {
        let in_flight = CloseOnDrop(self);
        drop(self.reply_gate.lock().await);
        tokio::task::yield_now().await;
        std::mem::forget(in_flight);
        if self.idled_out.load(Ordering::Relaxed) {
            self.give_up();
        }
        if self.is_over() { Err(failed("the connection is lost")) } else { Ok(()) }
    }
}

impl Session for FakeSession {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    fn heard(&self) -> Moment {
        Moment::BOOT
    }

    fn kept(&self) -> Duration {
        if self.idled_out.load(Ordering::Relaxed) { Duration::from_secs(1) } else { Duration::MAX }
    }

    fn give_up(&self) {
        self.over.store(true, Ordering::Relaxed);
    }
}

/// Closes the session if a request is dropped in flight.
struct CloseOnDrop<'a>(&'a FakeSession);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.give_up();
    }
}

fn failed(why: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, "request", why)
}

struct FakeServer {
    env: Env,
    tokens: AtomicU64,
    fails_tokens: AtomicBool,
    /// Locking this delays new connections.
    connect_gate: tokio::sync::Mutex<()>,
    /// Notified when a key is unlocked.
    freed: Notify,
    /// How many further requests for a key find it taken by another client.
    refusals: AtomicU64,
    /// Notified when a session begins to wait.
    waiting: Notify,
    /// Whether a wait gets the key just before it is cancelled.
    grants_last_moment: AtomicBool,
}

impl FakeServer {
    fn token(&self) -> Option<Token> {
        Token::new(self.tokens.fetch_add(1, Ordering::Relaxed))
    }
}

impl Server for FakeServer {
    type Key = Name;
    type Session = FakeSession;

    fn check(&self, _: &Claim) -> Result<()> {
        Ok(())
    }

    fn key(&self, name: &Name) -> Name {
        name.clone()
    }

    fn env(&self) -> &Env {
        &self.env
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(5)
    }

    fn late(&self, operation: &'static str) -> Error {
        Error::new(ErrorKind::Unavailable, operation, "late")
    }

    async fn open(&self, _: &Weak<Sessions<Self>>) -> Result<Arc<FakeSession>> {
        drop(self.connect_gate.lock().await);
        Ok(Arc::default())
    }

    async fn keep(&self, session: &FakeSession, _: Duration) -> Result<()> {
        session.answer().await
    }

    async fn beat(&self, session: &FakeSession) -> Result<()> {
        session.answer().await
    }

    async fn exchange(
        &self,
        session: &FakeSession,
        free: Option<(Name, bool)>,
        take: Option<(Name, bool)>,
    ) -> Result<Option<Token>> {
        session.answer().await?;
        if free.is_some() {
            self.freed.notify_one();
        }
        match take {
            Some(_) if self.fails_tokens.load(Ordering::Relaxed) => Err(failed("there are no tokens")),
            Some(_) if self.refusals.load(Ordering::Relaxed) > 0 => {
                self.refusals.fetch_sub(1, Ordering::Relaxed);
                Ok(None)
            }
            take => Ok(take.and_then(|_| self.token())),
        }
    }

    async fn admit(&self, side: &FakeSession, _: Name) -> Result<Option<Token>> {
        side.answer().await?;
        Ok(self.token())
    }

    async fn wait(
        sessions: &Arc<Sessions<Self>>,
        _: &FakeSession,
        _: Name,
        pending: &PendingWait,
    ) -> Result<Waited> {
        let server = sessions.server();
        server.waiting.notify_one();
        pending.over.notified().await;
        Ok(if server.grants_last_moment.load(Ordering::Relaxed) { Waited::Had } else { Waited::Over })
    }

    async fn waits(&self, _: &FakeSession, _: &FakeSession, _: &Name) -> Result<bool> {
        Ok(true)
    }

    async fn evict(&self, _: &FakeSession, _: &Name, _: u64) -> Result<()> {
        Ok(())
    }

    async fn draw(&self, _: &FakeSession) -> Result<Option<Token>> {
        Ok(self.token())
    }
}

async fn start() -> SessionDriver<FakeServer> {
    let server = FakeServer {
        env: Env::system(),
        tokens: AtomicU64::new(1),
        fails_tokens: AtomicBool::new(false),
        connect_gate: tokio::sync::Mutex::default(),
        freed: Notify::new(),
        refusals: AtomicU64::new(0),
        waiting: Notify::new(),
        grants_last_moment: AtomicBool::new(false),
    };
    SessionDriver::start(server, 1).await.unwrap()
}

fn claim(name: &str, id: u128, weight: u32) -> Claim {
    Claim {
        name: Name::new(name).unwrap(),
        id: ClaimId(id),
        capacity: 9,
        weight,
        ttl: Duration::from_secs(3600),
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta::default(),
    }
}

fn is_held(standing: &Result<Standing>) -> bool {
    matches!(standing, Ok(Standing::Held { .. }))
}

#[tokio::test]
async fn a_silent_session_does_not_block_renewals_on_other_sessions() {
    let driver = start().await;
    let claims = [claim("a", 1, 9), claim("b", 2, 9)];
    for claim in &claims {
        assert!(is_held(&driver.join(slice::from_ref(claim)).await[0]));
        // Make the next claim use another session.
        driver.sessions().retire(Moment::NEVER);
    }
    let first = Arc::clone(&driver.sessions().all()[0]);
    let _silent = first.reply_gate.lock().await;
    // A fake session reports its last reply at boot time. With a long TTL, on a machine that has just started, that reply
    // would count as recent and no heartbeat would be sent.
    let requests =
        claims.map(|claim| Refresh { claim: claim.key(), ttl: Duration::from_secs(5), raise: None });
    let answers = driver.refresh(&requests).await;
    assert!(is_held(&answers[1]), "{answers:?}");
    assert!(answers[0].as_ref().unwrap_err().is_transient());
    assert!(!first.is_over(), "what it is asked goes on");
}

/// Starts a driver with one holder and one waiter, and returns the holder's claim.
async fn start_with_two() -> (SessionDriver<FakeServer>, Claim) {
    let driver = start().await;
    let (first, next) = (claim("m", 1, 9), claim("m", 2, 9));
    assert!(is_held(&driver.join(slice::from_ref(&first)).await[0]));
    assert!(matches!(driver.join(&[next]).await[0], Ok(Standing::Queued { .. })));
    (driver, first)
}

fn release(driver: &SessionDriver<FakeServer>, claim: &Claim) -> Reply<Left> {
    driver.leave(&[Leave { claim: claim.key(), manner: Manner::Release }])
}

#[tokio::test]
async fn a_release_succeeds_even_if_the_successors_request_fails() {
    let (driver, first) = start_with_two().await;
    driver.sessions().server().fails_tokens.store(true, Ordering::Relaxed);
    let released = release(&driver, &first).await;
    assert!(released[0].is_ok(), "{released:?}");
}

#[tokio::test]
async fn a_release_fails_if_its_session_is_lost_in_flight() {
    let (driver, first) = start_with_two().await;
    let session = Arc::clone(&driver.sessions().all()[0]);
    let silent = session.reply_gate.lock().await;
    let mut released = release(&driver, &first);
    assert!((&mut released).now_or_never().is_none(), "it is under way");
    session.give_up();
    drop(silent);
    let released = released.await;
    assert!(released[0].is_err(), "{released:?}");
}

#[tokio::test]
async fn a_repeated_release_is_not_confirmed_before_the_first() {
    let (driver, first) = start_with_two().await;
    // The first release hands the lock on, and the second frees it.
    for holder in [first, claim("m", 2, 9)] {
        let session = Arc::clone(&driver.sessions().all()[0]);
        let silent = session.reply_gate.lock().await;
        assert!(release(&driver, &holder).now_or_never().is_none());
        let mut repeated = release(&driver, &holder);
        assert!((&mut repeated).now_or_never().is_none(), "the server still has the lock");
        drop(silent);
        assert!(repeated.await[0].is_ok());
        assert!(driver.sessions().server().freed.notified().now_or_never().is_some());
    }
}

#[tokio::test]
async fn a_release_does_not_wait_for_the_successors_session() {
    // The main session either cannot connect or does not answer.
    for is_connected in [false, true] {
        let (driver, first) = start_with_two().await;
        driver.sessions().retire(Moment::NEVER);
        let main =
            if is_connected { driver.sessions().main(Duration::ZERO).await.unwrap() } else { Arc::default() };
        let _silent = main.reply_gate.lock().await;
        let _shut = driver.sessions().server().connect_gate.lock().await;
        let released = release(&driver, &first).await;
        assert!(released[0].is_ok(), "{released:?}");
    }
}

#[tokio::test]
async fn unlocking_an_expired_holder_does_not_wait_for_a_session() {
    let (driver, first) = start_with_two().await;
    let sessions = driver.sessions();
    sessions.retire(Moment::NEVER);
    let _shut = sessions.server().connect_gate.lock().await;
    // Remove the holder without a release request, as the maintenance task does on expiry.
    sessions.table().leave(first.id, Manner::Release).unwrap();
    sessions.advance_keys(vec![first.name]);
    let freed = sessions.server().in_time(sessions.server().freed.notified()).await;
    assert!(freed.is_some(), "it is taken still");
}

#[tokio::test]
async fn concurrent_readers_are_all_granted() {
    let driver = start().await;
    let readers: Vec<Claim> = (1..6).map(|id| claim("m", id, 1)).collect();
    let answers = driver.join(&readers).await;
    assert!(answers.iter().all(is_held), "{answers:?}");
}

#[tokio::test]
async fn a_renewal_waits_for_the_request_in_flight_for_its_claim() {
    for by_join in [false, true] {
        let (driver, first) = start_with_two().await;
        let next = claim("m", 2, 9);
        let session = Arc::clone(&driver.sessions().all()[0]);
        let silent = session.reply_gate.lock().await;
        let mut released = release(&driver, &first);
        assert!((&mut released).now_or_never().is_none(), "the hand-over is in flight");
        let mut renewed = match by_join {
            true => driver.join(slice::from_ref(&next)),
            false => driver.refresh(&[Refresh { claim: next.key(), ttl: next.ttl, raise: None }]),
        };
        assert_eq!((&mut renewed).now_or_never().map(|early| format!("{early:?}")), None);
        drop(silent);
        let (_, renewed) = tokio::join!(released, renewed);
        assert!(is_held(&renewed[0]), "{renewed:?}");
    }
}

#[tokio::test]
async fn a_join_replaces_a_session_that_the_server_ended_for_idleness() {
    let driver = start().await;
    driver.sessions().all()[0].idled_out.store(true, Ordering::Relaxed);
    let joined = driver.join(&[claim("m", 1, 9)]).await;
    assert!(is_held(&joined[0]), "{joined:?}");
}

#[tokio::test]
async fn a_lock_whose_session_has_expired_counts_as_released() {
    let (driver, held) = (start().await, claim("m", 1, 9));
    assert!(is_held(&driver.join(slice::from_ref(&held)).await[0]));
    driver.sessions().all()[0].idled_out.store(true, Ordering::Relaxed);
    let released = release(&driver, &held).await;
    assert!(released[0].is_ok(), "{released:?}");
}

fn is_busy(standing: &Result<Standing>) -> bool {
    matches!(standing, Ok(Standing::Refused(Refusal::Busy)))
}

#[tokio::test]
async fn a_try_reuses_a_refusal_only_from_a_later_request() {
    let tries: Vec<Claim> = (1..6).map(|id| claim("m", id, 9)).collect();
    let driver = start().await;
    let refusals = &driver.sessions().server().refusals;
    refusals.store(2, Ordering::Relaxed);
    let answers = driver.try_claim(&tries).await;
    assert!(answers.iter().all(is_busy), "{answers:?}");
    assert!(driver.sessions().view("").is_empty());

    refusals.store(1, Ordering::Relaxed);
    let answers = driver.try_claim(&tries).await;
    assert_eq!(answers.iter().map(is_held).collect::<Vec<_>>(), [false, true, false, false, false]);
}

#[tokio::test]
async fn a_waiters_last_try_keeps_a_grant_that_beats_the_cancellation() {
    for is_granted in [false, true] {
        let (driver, waiter) = (start().await, [claim("m", 1, 9)]);
        let server = driver.sessions().server();
        server.refusals.store(1, Ordering::Relaxed);
        server.grants_last_moment.store(is_granted, Ordering::Relaxed);
        assert!(matches!(driver.join(&waiter).await[0], Ok(Standing::Queued { .. })));
        let _hints = driver.watch(&waiter[0].key());
        server.waiting.notified().await;
        let answer = &driver.try_claim(&waiter).await[0];
        assert!(if is_granted { is_held(answer) } else { is_busy(answer) }, "{answer:?}");
        assert_eq!(driver.sessions().view("").len(), usize::from(is_granted));
    }
}

#[tokio::test]
async fn a_cancelled_wait_does_not_cause_a_try_to_fail() {
    let (driver, waiter) = (start().await, claim("m", 1, 9));
    let server = driver.sessions().server();
    server.refusals.store(1, Ordering::Relaxed);
    driver.join(slice::from_ref(&waiter)).await;
    let _hints = driver.watch(&waiter.key());
    server.waiting.notified().await;
    release(&driver, &waiter).await;
    assert!(is_held(&driver.try_claim(&[claim("m", 2, 9)]).await[0]));
}
