//! Tokens keep rising when the server loses data or its clock goes back, and they are never rounded.

use std::fs;

use futures_util::StreamExt;
use futures_util::future::join_all;
use leasehold_core::{Claim, Engine, ErrorKind, Hint, Name, Outcome, Query, Refresh, TOKEN_END, Token};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

#[tokio::test]
async fn tokens_rise_after_flushall() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let mut last = next_token(&engine, "r", 1).await;
    for id in 2..10 {
        server.ask("FLUSHALL");
        // Alternates between a connection that has already raised the counter and a new one.
        let engine = if id % 2 == 0 { engine.clone() } else { open(&server.url()).await };
        let next = next_token(&engine, "r", id).await;
        assert!(next > last, "{next} after {last}");
        last = next;
    }
}

#[tokio::test]
async fn tokens_rise_after_flushall_with_a_waiter() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let first = token(&engine.join_one(claim("r", 1)).await).get();
    engine.join_one(claim("r", 2)).await;
    server.ask("FLUSHALL");
    // Both claims are reported as gone, and a new claim gets a higher token than the earlier ones.
    assert_eq!(engine.look(&key("r", 1)).await, leasehold_core::Standing::Gone);
    assert_eq!(engine.look(&key("r", 2)).await, leasehold_core::Standing::Gone);
    assert!(token(&engine.join_one(claim("r", 3)).await).get() > first);
}

#[tokio::test]
async fn tokens_rise_after_a_restart_from_an_older_snapshot() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let mut last = next_token(&engine, "r", 1).await;
    server.ask("SAVE");
    let older = fs::read(server.folder().join("dump.rdb")).unwrap();
    for id in 2..100 {
        last = next_token(&engine, "r", id).await;
    }
    server.ask("SAVE");
    server.kill().unwrap();
    fs::write(server.folder().join("dump.rdb"), older).unwrap();
    server.restart().unwrap();
    // The restored counter is behind the last token. Both the reconnected engine and a new one must still get higher
    // tokens.
    assert!(server.get(&server.counter()).unwrap().parse::<u64>().unwrap() < last);
    let mut next = None;
    until("the engine has connected again", async || {
        next = engine.try_join(claim("r", 100)).await.ok();
        next.is_some()
    })
    .await;
    let next = token(&next.unwrap()).get();
    assert!(next > last, "{next} after {last}");
    engine.release(&key("r", 100)).await;
    assert!(next_token(&open(&server.url()).await, "r", 101).await > next);
}

#[tokio::test]
async fn tokens_rise_when_only_the_clock_is_set_back() {
    let server = Server::builder().fake_clock().start().unwrap();
    let engine = open(&server.url()).await;
    let first = next_token(&engine, "r", 1).await;
    server.shift_clock(-3600.0).unwrap();
    let second = next_token(&engine, "r", 2).await;
    let other = open(&server.url()).await;
    let third = next_token(&other, "r", 3).await;
    let held = token(&other.join_one(claim("r", 4)).await).get();
    engine.join_one(claim("r", 5)).await;
    other.release(&key("r", 4)).await;
    let handed = token(&engine.look(&key("r", 5)).await).get();
    let all = [first, second, third, held, handed];
    assert!(all.is_sorted_by(|a, b| a < b), "{all:?}");
}

#[tokio::test]
async fn tokens_rise_after_a_restart_with_the_clock_set_back() {
    let server = Server::builder().durable().fake_clock().start().unwrap();
    let before = next_token(&open(&server.url()).await, "r", 1).await;
    server.shift_clock(-3600.0).unwrap();
    server.kill().unwrap();
    server.restart().unwrap();
    assert!(next_token(&open(&server.url()).await, "r", 2).await > before);
}

#[tokio::test]
async fn tokens_rise_when_the_counter_is_deleted() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let first = token(&engine.join_one(claim("r", 1)).await).get();
    server.ask(&format!("DEL {}", server.counter()));
    engine.join_one(claim("r", 2)).await;
    engine.release(&key("r", 1)).await;
    let second = token(&engine.look(&key("r", 2)).await).get();
    engine.release(&key("r", 2)).await;
    server.ask(&format!("DEL {}", server.counter()));
    let third = next_token(&engine, "r", 3).await;
    assert!(first < second && second < third, "{first} {second} {third}");
}

#[tokio::test]
async fn tokens_rise_after_a_new_connection_repeats_a_join() {
    let server = Server::start().unwrap();
    let mut last = next_token(&open(&server.url()).await, "r", 9).await;
    for (id, raise) in [(1, None), (3, Token::new(last + 100_000_000))] {
        let held = Claim { raise, ..claim("r", id) };
        let first = token(&open(&server.url()).await.join_one(held.clone()).await).get();
        // Sets the counter below the last issued token. A failover can leave it so for the other locks of the slot.
        server.ask(&format!("SET {} {}", server.counter(), first - 1));
        let engine = open(&server.url()).await;
        assert_eq!(token(&engine.join_one(held).await).get(), first);
        engine.release(&key("r", id)).await;
        let next = next_token(&engine, "r", id + 1).await;
        assert!(next > first && first > last, "{next} after {first} after {last}");
        last = next;
    }
}

/// A proxy can switch to a server with an older counter without closing the client's connection.
#[tokio::test]
async fn tokens_rise_when_the_counter_goes_back_behind_an_open_connection() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?timeout=1m", server.url())).await;
    let mut last = next_token(&engine, "{slot}", 1).await;
    let older = format!("SET {} {}", server.counter(), last - 1000);
    // The cases are one mutex, a batch of mutexes, permits, and concurrent joins of one lock.
    for claims in [
        vec![claim("{slot}", 2)],
        (10..30).map(|id| claim(&format!("{{slot}}{id}"), id)).collect(),
        vec![share("{slot}", 3, (1, 2)), share("{slot}", 4, (1, 2))],
        vec![claim("{slot}", 5), claim("{slot}", 6)],
        vec![claim("{slot}", 7), claim("{slot}", 8)],
    ] {
        server.ask(&older);
        // The first few concurrent joins are sent unbatched. Locks in other slots go first, so that those joins do not
        // raise the counter under test.
        let others: Vec<_> = (0..8).map(|id| claim(&format!("other{id}"), id)).collect();
        let others = others.iter().filter(|_| claims.len() > 2);
        join_all(others.chain(&claims).map(|claim| engine.join_one(claim))).await;
        let before = last;
        for claim in &claims {
            let next = token(&engine.look(claim).await).get();
            assert!(next > before, "{next} after {before}, for {:?}", claim.id);
            last = last.max(next);
            engine.release(claim).await;
        }
    }
}

#[tokio::test]
async fn large_tokens_are_never_rounded() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    next_token(&engine, "r", 1).await;
    let counter = server.counter();
    // These tokens fit a `double` exactly, but would be rounded by Lua's default format of 14 digits.
    let mut expected = (1 << 52) + 12_345;
    server.ask(&format!("SET {counter} {expected}"));
    for engine in [engine.clone(), open(&server.url()).await] {
        for weight in [1, 3] {
            // Checks the token of an immediate grant and of a handoff: in the reply, in the hint, in the next poll, and
            // in `inspect`.
            expected += 1;
            assert_eq!(token(&engine.join_one(share("r", 2, (weight, 3))).await).get(), expected);
            assert_eq!(token(&engine.look(&key("r", 2)).await).get(), expected);
            let mut hints = engine.watch(&key("r", 3));
            assert_eq!(ahead(&engine.join_one(share("r", 3, (3, 3))).await), 1);
            assert_eq!(token(&engine.look(&key("r", 2)).await).get(), expected);
            engine.release(&key("r", 2)).await;
            expected += 1;
            let hint = within("the hint comes", hints.next()).await;
            assert_eq!(hint, Some(Hint::Held(Token::new(expected).unwrap())));
            assert_eq!(token(&engine.look(&key("r", 3)).await).get(), expected);
            let page = engine.inspect(Query::exactly(&Name::new("r").unwrap()), None).await.unwrap();
            assert_eq!(page.queues[0].claims[0].token, Token::new(expected));
            engine.release(&key("r", 3)).await;
            assert_eq!(server.get(&counter), Some(expected.to_string()));
        }
    }
    // Proposed tokens must be exact too.
    expected += 2_000_001;
    let raised = Claim { raise: Token::new(expected), ..claim("r", 4) };
    assert_eq!(token(&engine.join_one(raised).await).get(), expected);
    expected += 2;
    let ask = Refresh { claim: key("r", 4), ttl: LONG, raise: Token::new(expected) };
    let answer = engine.refresh(&[ask]).await.remove(0).unwrap();
    assert_eq!(token(&answer).get(), expected);
    assert_eq!(server.get(&counter), Some(expected.to_string()));
}

#[tokio::test]
async fn exhausted_tokens_cause_an_error() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    next_token(&engine, "r", 1).await;
    let counter = server.counter();
    server.ask(&format!("SET {counter} {}", TOKEN_END - 3));
    let last = token(&engine.join_one(claim("r", 2)).await).get();
    engine.join_one(claim("r", 3)).await;
    engine.release(&key("r", 2)).await;
    assert_eq!([last, token(&engine.look(&key("r", 3)).await).get()], [TOKEN_END - 2, TOKEN_END - 1]);
    // No claim can be granted any more. A request that needs a token gets an error, but claims can still leave.
    assert_eq!(ahead(&engine.join_one(claim("r", 4)).await), 1);
    engine.release(&key("r", 3)).await;
    let refused = engine.try_refresh(&key("r", 4), SECOND).await.unwrap_err();
    assert_eq!((refused.kind(), refused.outcome()), (ErrorKind::Corrupt, Outcome::NotApplied));
    engine.release(&key("r", 4)).await;
    for id in 5..9 {
        // Covers shared and exclusive claims, over a connection that has raised the counter and over a new one.
        let engine = if id % 2 == 0 { engine.clone() } else { open(&server.url()).await };
        let refused = engine.try_join(share("r", id, (1 + id as u32 / 7, 2))).await.unwrap_err();
        assert_eq!((refused.kind(), refused.outcome()), (ErrorKind::Corrupt, Outcome::NotApplied));
        assert!(refused.to_string().contains("2^53"), "{refused}");
    }
    let refused = engine.try_join(claim("r", 9)).await.unwrap_err();
    insta::assert_snapshot!(refused.to_string().replace(&server.addr().to_string(), "SERVER"));
    assert_eq!(server.keys(), [""; 0]);
}

/// The locks of one slot share a counter, which a batch reads and writes only once for all its claims.
#[tokio::test]
async fn batched_joins_get_the_same_tokens_as_single_joins() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let name = |nth: u64| format!("{{slot}}{nth}");
    let join_batch = async |raise: &dyn Fn(u64) -> Option<Token>| {
        let all: Vec<_> =
            (0..20).map(|nth| Claim { raise: raise(nth), ..claim(&name(nth), u128::from(nth)) }).collect();
        let standings = join_all(all.iter().map(|claim| engine.try_join(claim.clone()))).await;
        for claim in all {
            engine.release(&claim.key()).await;
        }
        standings.iter().flatten().map(|standing| token(standing).get()).collect::<Vec<_>>()
    };
    next_token(&engine, &name(0), 100).await;
    let counter = server.counter();
    let count = || server.get(&counter).unwrap().parse::<u64>().unwrap();
    // Sets the counter ahead of the clock, so that tokens are consecutive.
    let last = count() + 3_600_000_000;
    server.ask(&format!("SET {counter} {last}"));
    assert_eq!(join_batch(&|_| None).await, Vec::from_iter(last + 1..=last + 20));
    assert_eq!(count(), last + 20);

    // In each group of four claims, the first proposes a token above all earlier ones, the second proposes the same,
    // the third proposes a token with few digits, and the fourth proposes none.
    let high = |nth| last + 100 * (1 + nth / 4);
    let proposals =
        |nth| [Some(high(nth)), Some(high(nth)), Some(9), None][nth as usize % 4].and_then(Token::new);
    assert_eq!(join_batch(&proposals).await, Vec::from_iter((0..20).map(|nth| high(nth) + nth % 4)));
    assert_eq!(count(), high(19) + 3);

    server.ask(&format!("SET {counter} {}", TOKEN_END - 11));
    assert_eq!(
        join_batch(&|_| None).await,
        Vec::from_iter(TOKEN_END - 10..TOKEN_END),
        "the others are refused"
    );
}

#[tokio::test]
async fn a_new_connection_batches_its_first_joins_and_raises_their_counters() {
    let server = Server::start().unwrap();
    let url = format!("{}?timeout=1m", server.url());
    let claims: Vec<_> = (0..30).map(|id| claim(&format!("order/{id}"), id)).collect();
    let mut last = 0;
    // First without counters, and then with counters that have gone back.
    for _ in 0..2 {
        let engine = open(&url).await;
        server.ask("CONFIG RESETSTAT");
        let standings = join_all(claims.iter().map(|claim| engine.join_one(claim))).await;
        let stats = server.ask("INFO commandstats");
        assert!(stats.text().contains("cmdstat_mget"), "only a batch uses MGET: {stats:?}");
        let tokens: Vec<_> = standings.iter().map(|standing| token(standing).get()).collect();
        assert!(tokens.iter().all(|token| *token > last), "{tokens:?} after {last}");
        last = tokens.into_iter().max().unwrap();
        join_all(claims.iter().map(|claim| engine.release(claim))).await;
        for counter in server.ask("KEYS leasehold:{???}").list() {
            server.ask(&format!("DECRBY {} 1000", counter.text()));
        }
    }
}
