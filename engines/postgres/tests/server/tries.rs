//! What a try costs, and how it meets a local handoff.

use futures_util::StreamExt;
use futures_util::future::poll_immediate;
use leasehold_core::claim::{CAPACITY_MAX, Leave, Manner};
use leasehold_core::{Claim, Engine, Hint};
use leasehold_testkit::postgres::{Pooler, Postgres as Server};
use leasehold_testkit::wakeups::frozen_clock;

use crate::support::*;

/// Fills a mutex, a semaphore and a reader/writer lock by tries. Returns a claim for each that does not fit.
async fn fill(engine: &leasehold_postgres::Postgres) -> [Claim; 3] {
    let permit = |id| Claim { capacity: 3, ..claim("s", id) };
    let reader = |id| Claim { capacity: CAPACITY_MAX, ..claim("r", id) };
    for claim in [claim("m", 1), permit(2), permit(3), permit(4), reader(5), reader(6)] {
        token(&try_one(engine, claim).await);
    }
    [claim("m", 7), permit(8), Claim { weight: CAPACITY_MAX, ..reader(9) }]
}

#[tokio::test]
async fn a_try_is_one_request_whether_it_wins_or_is_refused() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    let engine = open(&server.url()).await;
    let before = executed(&server);
    for claim in fill(&engine).await {
        assert_eq!(try_one(&engine, claim).await, BUSY);
    }
    assert_eq!(executed(&server), before + 9);
    let many: Vec<_> = (0..200).map(|nth| claim(&format!("lock {nth}"), 100 + nth)).collect();
    for standing in engine.try_claim(&many).await {
        token(&standing.unwrap());
    }
    assert_eq!(executed(&server), before + 10);
}

#[tokio::test]
async fn a_refused_try_writes_nothing_and_needs_no_row_lock() {
    let server = Server::builder().option("autovacuum", "off").start().unwrap();
    let pooler = Pooler::before(&server).unwrap();
    let (direct, pooled) = (open(&server.url()).await, open(&pooler.url()).await);
    let refused = fill(&pooled).await;
    let _locked = open_transaction(&server, "SELECT FROM distributed_locks FOR UPDATE").await;
    let next_transaction = || server.sql("SELECT txid_current()").unwrap().parse::<u64>().unwrap();
    let before = next_transaction();
    for claim in refused {
        assert_eq!(try_one(&direct, claim.clone()).await, BUSY);
        assert_eq!(try_one(&pooled, claim).await, BUSY);
    }
    assert_eq!(next_transaction(), before + 1, "a try has taken a transaction id");
}

/// The trigger plays a rival that inserts the lock's row first, and has deleted it again before the second try.
#[tokio::test]
async fn a_try_does_not_overtake_an_earlier_one_that_found_the_row_busy() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    server.sql("CREATE SEQUENCE public.inserts").unwrap();
    before_each("INSERT", &server, "IF nextval('public.inserts') = 1 THEN RETURN NULL; END IF");
    let mut standings = engine.try_claim(&[claim("m", 1), claim("m", 2)]).await;
    token(&standings.remove(0).unwrap());
    assert_eq!(standings.remove(0).unwrap(), BUSY);
}

#[tokio::test]
async fn a_try_keeps_a_local_handoff_that_the_database_has_not_seen() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    // The release is not polled, so it is not sent.
    let _release = engine.leave(&[Leave { claim: key("m", 1), manner: Manner::Release }]);
    let mut hints = engine.watch(&key("m", 2));
    let held = loop {
        if let Some(Hint::Held(token)) = within("the lock is handed off", hints.next()).await {
            break token;
        }
    };
    assert_eq!(token(&try_one(&engine, claim("m", 2)).await), held);
    assert_eq!(server.sql("SELECT count(*) FROM leasehold_claim").unwrap(), "2");
}

#[tokio::test]
async fn the_late_reply_to_a_try_does_not_let_a_repeated_release_hand_the_lock_on() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let (engine, other) =
        (try_open_in(&server.url(), frozen_clock()).await.unwrap(), open(&server.url()).await);
    let release = |id| engine.leave(&[Leave { claim: key("m", id), manner: Manner::Release }]);
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    let mut first_release = release(1);
    let granted = token(&engine.look(&claim("m", 2)).await);

    // A request is sent only when it is polled, which can take two polls. The try overtakes the release of claim 1.
    let mut last_try = engine.try_claim(&[claim("m", 2)]);
    for _ in 0..2 {
        assert!(poll_immediate(&mut last_try).await.is_none());
    }
    for _ in 0..2 {
        assert!(poll_immediate(&mut first_release).await.is_none());
    }
    // Claim 2 is released before the engine receives the notification of its grant, and then the reply to its try.
    let _second_release = release(2);
    first_release.await.remove(0).unwrap();
    assert_eq!(token(&last_try.await.remove(0).unwrap()), granted);

    // The other engine plays the arrival of that release, a rival, and a late copy of the `join` of claim 2.
    other.release(&claim("m", 2)).await;
    token(&other.join_one(claim("m", 3)).await);
    ahead(&other.join_one(claim("m", 2)).await);
    // The join of a single claim would wait for the pending release.
    assert_eq!(ahead(&engine.join(&[claim("m", 4), claim("n", 5)]).await.remove(0).unwrap()), 2);
    release(2).await.remove(0).unwrap();
    assert_eq!(ahead(&engine.look(&claim("m", 4)).await), 1, "the rival holds");
}
