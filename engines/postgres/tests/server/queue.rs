//! Queues between engines: who is told, who is passed, and what is not in whose way.

use std::sync::Arc;

use futures_util::StreamExt;
use leasehold_core::claim::{Leave, Manner};
use leasehold_core::{Claim, Engine, Hint, Standing};
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

#[tokio::test]
async fn a_hand_over_between_engines_is_told_with_its_token() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&server.url()).await, open(&server.url()).await);
    let first = token(&one.join_one(claim("m", 1)).await);
    ahead(&two.join_one(claim("m", 2)).await);
    let mut hints = two.watch(&key("m", 2));
    // The first hint means that the listener has started.
    assert_eq!(within("the listener starts", hints.next()).await, Some(Hint::Look));
    one.release(&key("m", 1)).await;
    let Some(Hint::Held(told)) = within("the waiter is notified", hints.next()).await else {
        panic!("not held")
    };
    assert!(told > first);
    assert_eq!(token(&two.look(&key("m", 2)).await), told);
    assert_eq!(server.sql("SELECT COUNT(*) FROM distributed_locks").unwrap(), "1");
}

/// As `leasehold run` does, and many a small program.
#[test]
fn whose_runtime_ends_with_the_release_has_told_the_next_one() {
    let server = Server::start().unwrap();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (ends, goes_on) = (runtime(), runtime());
    let one = ends.block_on(async {
        let one = try_open_in(&server.url(), without_hedges()).await.unwrap();
        token(&one.join_one(claim("m", 1)).await);
        one
    });
    let (_two, mut hints) = goes_on.block_on(async {
        let two = open(&server.url()).await;
        ahead(&two.join_one(claim("m", 2)).await);
        let mut hints = two.watch(&key("m", 2));
        assert_eq!(within("it listens", hints.next()).await, Some(Hint::Look));
        (two, hints)
    });
    ends.block_on(one.release(&key("m", 1)));
    drop(ends);
    let told = goes_on.block_on(within("it is told", hints.next()));
    assert!(matches!(told, Some(Hint::Held(_))), "{told:?}");
}

/// Who joins behind a plain client may be seen by nobody until another of ours has had the lock, under a higher token.
#[tokio::test]
async fn who_was_overtaken_unseen_does_not_hold_under_its_lower_token() {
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
async fn a_token_is_drawn_anew_where_another_was_drawn_before_the_row_was_there() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    server.sql("CREATE TABLE drawn (token bigint)").unwrap();
    before_each("INSERT", &server, "INSERT INTO drawn SELECT nextval('leasehold_token')");
    let held = token(&engine.join_one(claim("m", 1)).await).get();
    let between: u64 = server.sql("SELECT max(token) FROM drawn").unwrap().parse().unwrap();
    assert!(held > between, "{held} after {between}");
}

#[tokio::test]
async fn who_came_into_the_queue_just_before_the_row_was_there_is_not_passed() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let comes = "
        INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, revoked, owner)
        SELECT 'm', nextval('leasehold_token'), lpad('2', 32, '0'), '', 1, 1, '1 h', '0', now(), now() + '1 h', '-infinity', false, ''
         WHERE NOT EXISTS (SELECT FROM leasehold_claim)";
    before_each("INSERT", &server, comes);
    assert_eq!(ahead(&engine.join_one(claim("m", 1)).await), 1);
    token(&engine.look(&key("m", 2)).await);
}

/// By the functions themselves, for a session of the engine waits only for a moment.
#[tokio::test]
async fn a_lone_request_waits_for_the_row_of_a_queue_and_is_not_told_that_it_is_busy() {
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
async fn of_an_engine_that_has_listened_no_connection_is_left() {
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
async fn a_row_that_somebody_keeps_is_in_nobody_elses_way() {
    let server = Server::start().unwrap();
    let engine = Arc::new(open(&server.url()).await);
    token(&engine.join_one(claim("kept", 1)).await);
    let keeper = std::thread::scope(|scope| {
        let keep =
            "BEGIN; SELECT 1 FROM distributed_locks WHERE lock_name = 'kept' FOR UPDATE; SELECT pg_sleep(60)";
        let kept = scope.spawn(|| server.sql(keep));
        let look =
            "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'BEGIN;%' AND wait_event = 'PgSleep'";
        while server.sql(look).unwrap() != "1" {}
        let runtime = tokio::runtime::Handle::current();
        let engine = engine.clone();
        // Together in one statement, and the one does not hold up the others.
        let batch = [claim("a", 10), claim("kept", 11), claim("z", 12)];
        let answers = scope.spawn(move || runtime.block_on(engine.join(&batch))).join().unwrap();
        server
            .sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'BEGIN;%'")
            .unwrap();
        drop(kept.join().unwrap());
        answers
    });
    token(keeper[0].as_ref().unwrap());
    token(keeper[2].as_ref().unwrap());
    insta::assert_snapshot!(
        keeper[1].as_ref().unwrap_err().to_string().replace(&server.port().to_string(), "PORT")
    );
    assert!(keeper[1].as_ref().unwrap_err().is_transient());
    assert_eq!(ahead(&engine.join_one(claim("kept", 11)).await), 1);
}

#[tokio::test]
async fn after_deadlocks_and_serialization_failures_the_same_claim_is_asked_for_again() {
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

/// Within an engine the next in line holds before the database has heard of the release.
#[tokio::test]
async fn who_joins_is_the_last_though_the_sequence_was_set_back() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&server.url()).await, open(&server.url()).await);
    let first = token(&one.join_one(claim("m", 1)).await);
    server.sql("ALTER SEQUENCE leasehold_token RESTART").unwrap();
    assert_eq!(ahead(&one.join_one(claim("m", 2)).await), 1);
    server.sql("ALTER SEQUENCE leasehold_token RESTART").unwrap();
    // Alone, several at once, and what is not simple.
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
        // The others, too, are to live until it is their turn.
        for waits in id + 2..=7 {
            assert_eq!(ahead(&two.look(&key("m", waits)).await), (waits - id - 1) as u32);
        }
    }
}

#[tokio::test]
async fn in_a_crowd_no_join_overtakes_a_release() {
    let server = Server::start().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    for turn in 1..4 {
        lock_again(&engine, turn).await;
    }
}
