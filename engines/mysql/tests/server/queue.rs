//! Queues that several engines share: notifications, the order of waiters, and requests that must not block each other.

use std::sync::Arc;

use futures_util::StreamExt;
use leasehold_core::claim::Manner;
use leasehold_core::engine::{Query, Wakeups};
use leasehold_core::{Engine, Hint, Refresh, Standing};
use leasehold_testkit::mariadb::MariaDb as Server;

use crate::support::*;

#[tokio::test]
async fn a_handoff_between_engines_notifies_with_the_token() {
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

/// The inserted notification simulates a grant that a poll has read before a crash lost both the grant and its join.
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
async fn a_handoff_within_one_engine_needs_no_polling() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?listen=off", server.url())).await;
    assert_eq!(engine.info().wakeups, Wakeups::Poll);
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    let mut hints = engine.watch(&key("m", 2));
    engine.release(&key("m", 1)).await;
    let hint = within("it is told", hints.next()).await;
    assert!(matches!(hint, Some(Hint::Held(_))), "{hint:?}");
    assert_eq!(server.run("SELECT COUNT(*) FROM leasehold_note").unwrap(), "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_row_does_not_block_other_locks() {
    let server = Server::start().unwrap();
    let engine = Arc::new(open(&server.url()).await);
    token(&engine.join_one(claim("kept", 1)).await);
    let blocker = std::thread::scope(|scope| {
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
        // These joins share one transaction. The locked row must not delay the other locks, and the two joins of its lock
        // keep their order.
        let batch = [claim("a", 10), claim("kept", 11), claim("kept", 12), claim("z", 13)];
        let answers = scope.spawn(move || runtime.block_on(engine.join(&batch))).join().unwrap();
        server.run(&format!("KILL {sleeper}")).unwrap();
        drop(kept.join().unwrap());
        answers
    });
    token(blocker[0].as_ref().unwrap());
    token(blocker[3].as_ref().unwrap());
    for busy in &blocker[1..=2] {
        let error = busy.as_ref().unwrap_err();
        assert!(error.is_transient());
        insta::allow_duplicates! { insta::assert_snapshot!(mask_port(&server, &error.to_string())) };
    }
    assert_eq!(ahead(&engine.join_one(claim("kept", 11)).await), 1);
}

#[tokio::test]
async fn bulk_renewal_reports_the_state_of_each_claim() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    let other = open(&server.url()).await;
    let name = |n: u128| format!("lock \"{n}\" \\ 🔒");
    let claims: Vec<_> = (0..50).map(|n| claim(&name(n), 100 + n)).collect();
    let first: Vec<_> = engine.join(&claims).await.iter().map(|held| token(held.as_ref().unwrap())).collect();
    // Claim 1 is revoked, claim 2 loses its row, and claim 3 gets a waiter from another engine. The renewal below also
    // includes a claim that never joined.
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
    let renewals: Vec<_> =
        asked.iter().map(|claim| Refresh { claim: claim.key(), ttl: 3600 * SECOND, raise: None }).collect();
    let answers: Vec<_> = engine.refresh(&renewals).await.into_iter().map(Result::unwrap).collect();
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
    // The revoked claim's row is not extended, and stays only until it expires.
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
        let renewal = |id: &u128| Refresh { claim: key("m", *id), ttl: 3600 * SECOND, raise: None };
        let renewals: Vec<_> = ids.iter().map(renewal).collect();
        engine.refresh(&renewals).await.into_iter().map(Result::unwrap).collect()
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
    // When another program takes the row over, it counts as one claim ahead of the waiters, and the previous holders lose
    // the lock.
    server.run("UPDATE distributed_locks SET owner_id = 'another'").unwrap();
    let now = renew(&[1, 3, 4, 5, 6]).await;
    assert_eq!([&now[0], &now[1]], [&Standing::Gone; 2]);
    assert_eq!([2, 3, 4].map(|at| ahead(&now[at])), [1, 2, 3]);
}

#[tokio::test]
async fn an_uncontended_lock_is_stored_in_one_row() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&server.url()).await, open(&server.url()).await);
    let claim_rows = || server.run("SELECT COUNT(*) FROM leasehold_claim").unwrap();
    let first = token(&one.join_one(claim("m", 1)).await);
    assert_eq!(token(&one.join_one(claim("m", 1)).await), first, "the same claim once more is the same hold");
    assert_eq!(token(&one.look(&key("m", 1)).await), first);
    let seen = one.inspect(Query { limit: 9, ..Query::default() }, None).await.unwrap();
    let [holder] = &seen.queues[0].claims[..] else { panic!("{seen:?}") };
    assert_eq!((holder.id, holder.token, &holder.meta), (key("m", 1).id, Some(first), &claim("m", 1).meta));
    assert_eq!(claim_rows(), "0");
    // An expired row no longer holds the lock, whether it is leasehold's or another program's.
    server.run("UPDATE distributed_locks SET expires_at = NOW(6)").unwrap();
    assert_eq!(one.join_one(claim("m", 1)).await, Standing::Gone);
    server.run("INSERT INTO distributed_locks VALUES ('m', 'plain', NOW(6), NOW(6))").unwrap();
    let second = token(&two.join_one(claim("m", 2)).await);
    assert!(second > first);
    two.release(&key("m", 2)).await;
    assert_eq!(claim_rows(), "0");
    let second = token(&two.join_one(claim("m", 2)).await);
    assert_eq!(claim_rows(), "0");
    // A second claim moves the holder into `leasehold_claim`.
    ahead(&one.join_one(claim("m", 3)).await);
    assert_eq!(claim_rows(), "2");
    assert_eq!(token(&two.look(&key("m", 2)).await), second);
    // A new claim cannot overtake the queue, even if the lock's row has been deleted.
    server.run("DELETE FROM distributed_locks").unwrap();
    assert_eq!(ahead(&two.join_one(claim("m", 4)).await), 1);
    assert!(token(&one.look(&key("m", 3)).await) > second);
}

/// A holder's row can outlive its claim, if the claim's last request did not run to completion.
#[tokio::test]
async fn a_leftover_row_without_a_claim_does_not_block() {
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
