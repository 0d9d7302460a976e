//! Queues between engines: who is told, who is passed, and what is not in whose way.

use std::sync::Arc;

use futures_util::StreamExt;
use leasehold_core::claim::Manner;
use leasehold_core::engine::{Query, Wakeups};
use leasehold_core::{Engine, Hint, Refresh, Standing};
use leasehold_testkit::mariadb::MariaDb as Server;

use crate::support::*;

#[tokio::test]
async fn a_hand_over_between_engines_is_told_with_its_token() {
    let server = Server::start().unwrap();
    let engines = [open(&server.url()).await, open(&server.url()).await, open(&server.url()).await];
    let mut last = token(&engines[0].join_one(claim("m", 0)).await);
    for (id, engine) in (1..).zip(&engines[1..]) {
        ahead(&engine.join_one(claim("m", id)).await);
    }
    for (id, pair) in (1..).zip(engines.windows(2)) {
        pair[0].release(&key("m", id - 1)).await;
        let hint = within("the waiter is notified", pair[1].watch(&key("m", id)).next()).await;
        let next = token(&pair[1].look(&key("m", id)).await);
        assert!(hint == Some(Hint::Held(next)) && next > last, "{hint:?}");
        last = next;
    }
    assert_eq!(server.run("SELECT COUNT(*) FROM leasehold_note").unwrap(), "0");
}

/// The inserted row stands for a grant that a poll has read, and that a crash has then lost with its join.
#[tokio::test]
async fn a_grant_is_not_trusted_before_its_join_is_acknowledged() {
    let server = Server::start().unwrap();
    let (holder, engine) = (open(&server.url()).await, open(&server.url()).await);
    token(&holder.join_one(claim("m", 1)).await);
    let unacknowledged = key("m", 3);
    let mut hints = engine.watch(&unacknowledged);
    ahead(&engine.join_one(claim("m", 2)).await);
    let grant = format!("SELECT peer, x'{}', 1, 0 FROM leasehold_claim WHERE NOT held", unacknowledged.id);
    server.run(&format!("INSERT INTO leasehold_note (peer, id, token, written) {grant}")).unwrap();
    assert_eq!(within("the row is read", hints.next()).await, Some(Hint::Look));
}

#[tokio::test]
async fn within_an_engine_nobody_needs_to_listen() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?listen=off", server.url())).await;
    assert_eq!(engine.info().wakeups, Wakeups::Poll);
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    let mut hints = engine.watch(&key("m", 2));
    engine.release(&key("m", 1)).await;
    let told = within("it is told", hints.next()).await;
    assert!(matches!(told, Some(Hint::Held(_))), "{told:?}");
    assert_eq!(server.run("SELECT COUNT(*) FROM leasehold_note").unwrap(), "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_somebody_keeps_is_in_nobody_elses_way() {
    let server = Server::start().unwrap();
    let engine = Arc::new(open(&server.url()).await);
    token(&engine.join_one(claim("kept", 1)).await);
    let keeper = std::thread::scope(|scope| {
        let keep = "BEGIN; SELECT 1 FROM distributed_locks WHERE lock_name = 'kept' FOR UPDATE; DO SLEEP(60)";
        let kept = scope.spawn(|| server.run(keep));
        let look =
            "SELECT COALESCE(MAX(id), '') FROM information_schema.processlist WHERE info = 'DO SLEEP(60)'";
        let mut sleeper = String::new();
        while sleeper.is_empty() {
            sleeper = server.run(look).unwrap();
        }
        let runtime = tokio::runtime::Handle::current();
        let engine = engine.clone();
        // Together in one transaction, and the one does not hold up the others; what is asked of it keeps its order.
        let batch = [claim("a", 10), claim("kept", 11), claim("kept", 12), claim("z", 13)];
        let answers = scope.spawn(move || runtime.block_on(engine.join(&batch))).join().unwrap();
        server.run(&format!("KILL {sleeper}")).unwrap();
        drop(kept.join().unwrap());
        answers
    });
    token(keeper[0].as_ref().unwrap());
    token(keeper[3].as_ref().unwrap());
    for busy in &keeper[1..=2] {
        let error = busy.as_ref().unwrap_err();
        assert!(error.is_transient());
        insta::allow_duplicates! { insta::assert_snapshot!(fixed(&server, &error.to_string())) };
    }
    assert_eq!(ahead(&engine.join_one(claim("kept", 11)).await), 1);
}

#[tokio::test]
async fn many_are_renewed_at_once_and_who_cannot_be_is_told_so() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    let other = open(&server.url()).await;
    let name = |n: u128| format!("lock \"{n}\" \\ 🔒");
    let claims: Vec<_> = (0..50).map(|n| claim(&name(n), 100 + n)).collect();
    let first: Vec<_> = engine.join(&claims).await.iter().map(|held| token(held.as_ref().unwrap())).collect();
    // One has been revoked, of one the row was deleted, one is followed by another's, one was never there.
    engine.try_leave(&key(&name(1), 101), Manner::Revoke).await.unwrap();
    let gone = format!("DELETE FROM distributed_locks WHERE owner_id LIKE 'leasehold:{:032x}%'", 102);
    server.run(&gone).unwrap();
    ahead(&other.join_one(claim(&name(3), 1000)).await);
    let waits = claim("another", 2);
    token(&other.join_one(claim("another", 1)).await);
    ahead(&engine.join_one(waits.clone()).await);
    let readers = [share("shared", 3, (1, 2)), share("shared", 4, (1, 2))];
    for reader in engine.join(&readers).await {
        token(&reader.unwrap());
    }
    let mut asked = claims.clone();
    asked.extend(readers);
    asked.extend([waits, claim("nowhere", 9)]);
    let until = "SELECT COUNT(*) FROM distributed_locks WHERE expires_at > NOW(6) + INTERVAL 50 MINUTE";
    assert_eq!(server.run(until).unwrap(), "0");
    let asks: Vec<_> =
        asked.iter().map(|claim| Refresh { claim: claim.key(), ttl: 3600 * SECOND, raise: None }).collect();
    let answers: Vec<_> = engine.refresh(&asks).await.into_iter().map(Result::unwrap).collect();
    for (n, standing) in answers.iter().take(50).enumerate() {
        match n {
            1 | 2 => assert_eq!(*standing, Standing::Gone, "{n}"),
            _ => assert_eq!(token(standing), first[n], "{n}"),
        }
    }
    token(&answers[50]);
    token(&answers[51]);
    assert_eq!(ahead(&answers[52]), 1);
    assert_eq!(answers[53], Standing::Gone);
    // The row of the revoked one stands until its time is over.
    assert_eq!(server.run(until).unwrap(), "49");
    engine.release(&key(&name(3), 103)).await;
    assert!(token(&other.look(&key(&name(3), 1000)).await) > first[3]);
}

#[tokio::test]
async fn a_whole_queue_is_renewed_at_once() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = open(&server.url()).await;
    let renew = async |ids: &[u128]| -> Vec<Standing> {
        let ask = |id: &u128| Refresh { claim: key("m", *id), ttl: 3600 * SECOND, raise: None };
        let asks: Vec<_> = ids.iter().map(ask).collect();
        engine.refresh(&asks).await.into_iter().map(Result::unwrap).collect()
    };
    let claims: Vec<_> = (1..=6).map(|id| share("m", id, (if id == 4 { 3 } else { 1 }, 3))).collect();
    let first: Vec<_> = engine.join(&claims).await.into_iter().map(Result::unwrap).collect();
    engine.try_leave(&key("m", 2), Manner::Revoke).await.unwrap();
    let now = renew(&[5, 1, 2, 3, 9, 4, 6]).await;
    assert_eq!([token(&now[1]), token(&now[3])], [token(&first[0]), token(&first[2])]);
    assert_eq!([&now[2], &now[4]], [&Standing::Gone; 2], "one revoked, and one that was never there");
    assert_eq!([0, 5, 6].map(|at| ahead(&now[at])), [4, 3, 5]);
    let until = "SELECT COUNT(*) FROM distributed_locks WHERE expires_at > NOW(6) + INTERVAL 50 MINUTE";
    assert_eq!(server.run(until).unwrap(), "1", "the row says how long it is held");
    // Another's row is one more that is ahead, and whoever held has lost it.
    server.run("UPDATE distributed_locks SET owner_id = 'another'").unwrap();
    let now = renew(&[1, 3, 4, 5, 6]).await;
    assert_eq!([&now[0], &now[1]], [&Standing::Gone; 2]);
    assert_eq!([2, 3, 4].map(|at| ahead(&now[at])), [1, 2, 3]);
}

#[tokio::test]
async fn a_lock_that_nobody_else_wants_is_one_row() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&server.url()).await, open(&server.url()).await);
    let beside = || server.run("SELECT COUNT(*) FROM leasehold_claim").unwrap();
    let first = token(&one.join_one(claim("m", 1)).await);
    assert_eq!(token(&one.join_one(claim("m", 1)).await), first, "the same claim once more is the same hold");
    assert_eq!(token(&one.look(&key("m", 1)).await), first);
    let seen = one.inspect(Query { limit: 9, ..Query::default() }).await.unwrap();
    let [holder] = &seen.queues[0].claims[..] else { panic!("{seen:?}") };
    assert_eq!((holder.id, holder.token, &holder.meta), (key("m", 1).id, Some(first), &claim("m", 1).meta));
    assert_eq!(beside(), "0");
    // Once its time is over it is dead, and so is another's.
    server.run("UPDATE distributed_locks SET expires_at = NOW(6)").unwrap();
    assert_eq!(one.join_one(claim("m", 1)).await, Standing::Gone);
    server.run("INSERT INTO distributed_locks VALUES ('m', 'plain', NOW(6), NOW(6))").unwrap();
    let second = token(&two.join_one(claim("m", 2)).await);
    assert!(second > first);
    two.release(&key("m", 2)).await;
    assert_eq!(beside(), "0");
    let second = token(&two.join_one(claim("m", 2)).await);
    assert_eq!(beside(), "0");
    // Who comes second moves it to the others.
    ahead(&one.join_one(claim("m", 3)).await);
    assert_eq!(beside(), "2");
    assert_eq!(token(&two.look(&key("m", 2)).await), second);
    // Nobody passes a queue, also if its row is gone.
    server.run("DELETE FROM distributed_locks").unwrap();
    assert_eq!(ahead(&two.join_one(claim("m", 4)).await), 1);
    assert!(token(&one.look(&key("m", 3)).await) > second);
}

/// A holder's row may live longer than its claim, whose last request was not done to its end.
#[tokio::test]
async fn a_row_of_ours_without_a_claim_is_in_nobodys_way() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let row = |name: &str| {
        let owner = format!("leasehold:{:032x}", 1);
        server
            .run(&format!(
                "INSERT INTO distributed_locks VALUES ('{name}', '{owner}', NOW(6) + INTERVAL 1 HOUR, NOW(6))"
            ))
            .unwrap();
    };
    row("m");
    token(&engine.join_one(claim("m", 2)).await);
    row("n");
    engine.release(&key("n", 1)).await;
    assert_eq!(engine.names("", 10).await, ["m"]);
}
