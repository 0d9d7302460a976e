//! Queues that several engines share: notifications, queue order, and locked rows.

use std::sync::Arc;

use futures_util::StreamExt;
use leasehold_core::claim::{Leave, Manner};
use leasehold_core::{Claim, Engine, Hint, Standing};
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

#[tokio::test]
async fn a_handoff_between_engines_notifies_with_the_token() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&server.url()).await, open(&server.url()).await);
    let first = token(&one.join_one(claim("m", 1)).await);
    ahead(&two.join_one(claim("m", 2)).await);
    let mut hints = two.watch(&key("m", 2));
    // The first hint means that the listener has started.
    assert_eq!(within("the listener starts", hints.next()).await, Some(Hint::Look));
    one.release(&key("m", 1)).await;
    let Some(Hint::Held(notified)) = within("the waiter is notified", hints.next()).await else {
        panic!("not held")
    };
    assert!(notified > first);
    assert_eq!(token(&two.look(&key("m", 2)).await), notified);
    assert_eq!(server.sql("SELECT COUNT(*) FROM distributed_locks").unwrap(), "1");
}

/// `leasehold run` and many small programs exit right after their release.
#[test]
fn a_release_notifies_the_successor_before_it_returns() {
    let server = Server::start().unwrap();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (ends, continues) = (runtime(), runtime());
    let one = ends.block_on(async {
        let one = try_open_in(&server.url(), without_hedges()).await.unwrap();
        token(&one.join_one(claim("m", 1)).await);
        one
    });
    let (_two, mut hints) = continues.block_on(async {
        let two = open(&server.url()).await;
        ahead(&two.join_one(claim("m", 2)).await);
        let mut hints = two.watch(&key("m", 2));
        assert_eq!(within("it listens", hints.next()).await, Some(Hint::Look));
        (two, hints)
    });
    ends.block_on(one.release(&key("m", 1)));
    drop(ends);
    let notified = continues.block_on(within("it is told", hints.next()));
    assert!(matches!(notified, Some(Hint::Held(_))), "{notified:?}");
}

/// A claim that joins behind a plain client's row may be committed only after another leasehold claim has taken the lock
/// with a higher token. The overtaken claim must then never be granted.
#[tokio::test]
async fn an_overtaken_waiter_is_never_granted_its_lower_token() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    for alone in [true, false] {
        let held = token(&engine.join_one(claim("m", 1)).await);
        let unseen = format!(
            "INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, revoked, owner)
             VALUES ('m', {held} - 1, lpad('2', 32, '0'), '', 1, 1, '30 s', '0', now(), now() + '5 s', '-infinity', false, '')"
        );
        server.sql(&unseen).unwrap();
        if alone {
            engine.release(&key("m", 1)).await;
        } else {
            token(&engine.join_one(claim("n", 1)).await);
            let leave = |name| Leave { claim: key(name, 1), manner: Manner::Release };
            engine.leave(&[leave("m"), leave("n")]).await;
        }
        assert_eq!(engine.look(&key("m", 2)).await, Standing::Gone);
    }
}

#[tokio::test]
async fn a_token_is_drawn_after_the_row_is_inserted() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    server.sql("CREATE TABLE drawn (token bigint)").unwrap();
    before_each("INSERT", &server, "INSERT INTO drawn SELECT nextval('leasehold_token')");
    let held = token(&engine.join_one(claim("m", 1)).await).get();
    let between: u64 = server.sql("SELECT max(token) FROM drawn").unwrap().parse().unwrap();
    assert!(held > between, "{held} after {between}");
}

#[tokio::test]
async fn a_waiter_queued_just_before_the_insert_is_not_overtaken() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let late_join = "
        INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, revoked, owner)
        SELECT 'm', nextval('leasehold_token'), lpad('2', 32, '0'), '', 1, 1, '1 h', '0', now(), now() + '1 h', '-infinity', false, ''
         WHERE NOT EXISTS (SELECT FROM leasehold_claim)";
    before_each("INSERT", &server, late_join);
    assert_eq!(ahead(&engine.join_one(claim("m", 1)).await), 1);
    token(&engine.look(&key("m", 2)).await);
}

/// This calls the SQL functions directly, because the engine's sessions wait only briefly for a row.
#[tokio::test]
async fn a_single_request_waits_for_a_locked_queue_row() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let join = "leasehold_lock('', '{m}', ARRAY[lpad('3', 32, '0')], '{1}', '{1}', '{30000000}', '{them}')";
    let release = "leasehold_unlock('', '{m}', ARRAY[lpad('1', 32, '0')])";
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    server.sql("UPDATE leasehold_claim SET ttl = '1 h', deadline = now() + '1 h'").unwrap();
    let keep = "BEGIN; SELECT FROM distributed_locks FOR UPDATE;
        DO $$ BEGIN
            FOR turn IN 1 .. 6000 LOOP
                EXIT WHEN EXISTS (SELECT FROM pg_locks WHERE NOT granted);
                PERFORM pg_sleep(0.01);
            END LOOP;
        END $$; COMMIT";
    for (request, answer) in [(join, "queued"), (release, "heir")] {
        std::thread::scope(|scope| {
            scope.spawn(|| server.sql(keep).unwrap());
            let keeps = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
            while server.sql(keeps).unwrap() != "1" {}
            assert_eq!(server.sql(&format!("SELECT kind FROM {request}")).unwrap(), answer);
        });
    }
}

#[tokio::test]
async fn dropping_a_listening_engine_closes_its_connections() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    assert_eq!(within("it listens", engine.watch(&key("m", 2)).next()).await, Some(Hint::Look));
    drop(engine);
    let theirs = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold'";
    until_query(&server, theirs, "0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_row_does_not_block_other_locks() {
    let server = Server::start().unwrap();
    let engine = Arc::new(open(&server.url()).await);
    token(&engine.join_one(claim("kept", 1)).await);
    let results = std::thread::scope(|scope| {
        let keep =
            "BEGIN; SELECT 1 FROM distributed_locks WHERE lock_name = 'kept' FOR UPDATE; SELECT pg_sleep(60)";
        let kept = scope.spawn(|| server.sql(keep));
        let look =
            "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'BEGIN;%' AND wait_event = 'PgSleep'";
        while server.sql(look).unwrap() != "1" {}
        let runtime = tokio::runtime::Handle::current();
        let engine = engine.clone();
        // The three joins share one statement, and the locked row must not block the other two.
        let batch = [claim("a", 10), claim("kept", 11), claim("z", 12)];
        let answers = scope.spawn(move || runtime.block_on(engine.join(&batch))).join().unwrap();
        server
            .sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'BEGIN;%'")
            .unwrap();
        drop(kept.join().unwrap());
        answers
    });
    token(results[0].as_ref().unwrap());
    token(results[2].as_ref().unwrap());
    insta::assert_snapshot!(
        results[1].as_ref().unwrap_err().to_string().replace(&server.port().to_string(), "PORT")
    );
    assert!(results[1].as_ref().unwrap_err().is_transient());
    assert_eq!(ahead(&engine.join_one(claim("kept", 11)).await), 1);
}

#[tokio::test]
async fn deadlocks_and_serialization_failures_retry_the_same_claim() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    server.sql("CREATE SEQUENCE tries").unwrap();
    let fail = "IF nextval('tries') <= 5 THEN
                    RAISE 'not now' USING ERRCODE = CASE currval('tries') % 2 WHEN 0 THEN '40001' ELSE '40P01' END;
                END IF";
    before_each("INSERT", &server, fail);
    let held = token(&engine.join_one(claim("m", 1)).await);
    assert_eq!(server.sql("SELECT last_value FROM tries").unwrap(), "6");
    assert_eq!(token(&engine.look(&key("m", 1)).await), held);
}

/// Queue order must hold even then, because a local handoff grants the lock to the next waiter before the database sees the
/// release.
#[tokio::test]
async fn joins_queue_last_even_after_the_sequence_is_reset() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&server.url()).await, open(&server.url()).await);
    let first = token(&one.join_one(claim("m", 1)).await);
    server.sql("ALTER SEQUENCE leasehold_token RESTART").unwrap();
    assert_eq!(ahead(&one.join_one(claim("m", 2)).await), 1);
    server.sql("ALTER SEQUENCE leasehold_token RESTART").unwrap();
    // Cover a single join, a batch of joins, and joins that cannot take the fast path.
    assert_eq!(ahead(&two.join_one(claim("m", 3)).await), 2);
    for (answer, before) in two.join(&[claim("m", 4), claim("m", 5)]).await.into_iter().zip(3..) {
        assert_eq!(ahead(&answer.unwrap()), before);
    }
    let lasting = |id| Claim { at_least: SECOND, ..claim("m", id) };
    for (answer, before) in two.join(&[lasting(6), lasting(7)]).await.into_iter().zip(5..) {
        assert_eq!(ahead(&answer.unwrap()), before);
    }
    let mut last = first;
    for id in 1..=5 {
        one.release(&key("m", id)).await;
        let next = token(&one.look(&key("m", id + 1)).await);
        assert!(next > last, "{next} after {last}");
        last = next;
        // Renew the remaining waiters, so that they do not expire before their turn.
        for waits in id + 2..=7 {
            assert_eq!(ahead(&two.look(&key("m", waits)).await), (waits - id - 1) as u32);
        }
    }
}

#[tokio::test]
async fn no_join_overtakes_a_release_under_contention() {
    let server = Server::start().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    for turn in 1..4 {
        lock_again(&engine, turn).await;
    }
}
