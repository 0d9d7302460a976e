//! Queueing among leasehold clients: a new claim never overtakes a waiter. Also covers batching and local handoff.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join, join_all, select};
use leasehold_core::claim::{Manner, Refresh};
use leasehold_core::{Claim, Engine, ErrorKind, Hint, Name, Query, Standing};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

/// A time in the future, in microseconds since 1970.
const FUTURE: u64 = 4_000_000_000_000_000;

#[tokio::test]
async fn a_new_claim_does_not_overtake_waiters_after_an_expiry() {
    let server = Server::start().unwrap();
    let (ours, theirs) = (open(&server.url()).await, open(&server.url()).await);
    let first = token(&ours.join_one(Claim { ttl: Duration::from_millis(200), ..claim("r", 1) }).await);
    assert_eq!(ahead(&ours.join_one(claim("r", 2)).await), 1);
    // The holder is never renewed, and no script changes the queue until the holder has expired.
    until("only the second is alive", async || {
        let page = theirs.inspect(Query::exactly(&Name::new("r").unwrap()), None).await.unwrap();
        page.queues[0].claims.len() == 1
    })
    .await;
    assert_eq!(ahead(&theirs.join_one(claim("r", 3)).await), 1);
    let second = token(&ours.look(&key("r", 2)).await);
    assert_eq!(server.get("lock:r"), Some(hex(2)));
    assert!(first < second);
    assert_eq!(ours.look(&key("r", 1)).await, Standing::Gone);
}

#[tokio::test]
async fn a_refused_join_still_grants_the_next_waiter() {
    let server = Server::builder().fake_clock().start().unwrap();
    let engine = open(&server.url()).await;
    server.stop_clock_at(FUTURE).unwrap();
    token(&engine.join_one(Claim { ttl: SECOND, ..claim("r", 1) }).await);
    assert_eq!(ahead(&engine.join_one(claim("r", 2)).await), 1);
    let mut hints = engine.watch(&key("r", 2));
    server.stop_clock_at(FUTURE + 2_000_000).unwrap();
    let refused = engine.join_one(share("r", 3, (1, 2))).await;
    assert!(matches!(refused, Standing::Refused(_)), "{refused:?}");
    assert_eq!(server.get("lock:r"), Some(hex(2)));
    let notified = within("the next one is told", hints.next()).await;
    assert_eq!(notified, Some(Hint::Held(token(&engine.look(&key("r", 2)).await))));
}

/// The keys that expired claims leave behind must not block a new claim, however long ago they expired.
#[tokio::test]
async fn a_new_claim_is_granted_after_all_others_expire() {
    let server = Server::builder().fake_clock().start().unwrap();
    let engine = open(&server.url()).await;
    server.stop_clock_at(FUTURE).unwrap();
    let name = |seconds: u64| format!("r/{seconds}");
    for seconds in 2..=12 {
        let brief = |id| Claim { ttl: SECOND, ..claim(&name(seconds), id) };
        token(&engine.join_one(brief(1)).await);
        assert_eq!(ahead(&engine.join_one(brief(2)).await), 1);
    }
    for seconds in 2..=12 {
        server.stop_clock_at(FUTURE + seconds * 1_000_000).unwrap();
        let next = engine.join_one(claim(&name(seconds), 3)).await;
        assert!(matches!(next, Standing::Held { .. }), "after {seconds} s: {next:?}");
    }
}

#[tokio::test]
async fn a_new_claim_does_not_overtake_after_key_deletion() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("r", 1)).await);
    assert_eq!(ahead(&engine.join_one(claim("r", 2)).await), 1);
    // Another program deletes the lock's key. The holder keeps the lock, because the queue's hash still records it.
    server.ask("DEL lock:r");
    assert_eq!(ahead(&engine.join_one(claim("r", 3)).await), 2);
    token(&engine.look(&key("r", 1)).await);
    assert_eq!(server.get("lock:r"), Some(hex(1)));
}

#[tokio::test]
async fn local_handoff_grants_before_the_server_answers() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("r", 1)).await);
    for id in 2..=4 {
        engine.join_one(claim("r", id)).await;
    }
    let mut hints = [2, 3, 4].map(|id| engine.watch(&key("r", id)));
    server.pause().unwrap();
    let (mut leaving, mut notified) = (Vec::new(), Vec::new());
    for (id, hints) in (1..).zip(&mut hints) {
        let (engine, claim) = (engine.clone(), key("r", id));
        leaving.push(tokio::spawn(async move { engine.release(&claim).await }));
        let Some(Hint::Held(token)) = within("the next one is told", hints.next()).await else { panic!() };
        notified.push(token);
    }
    assert!(notified.is_sorted_by(|a, b| a < b), "{notified:?}");
    server.resume().unwrap();
    for left in leaving {
        left.await.unwrap();
    }
    assert_eq!(token(&engine.look(&key("r", 4)).await), notified[2]);
    assert_eq!(server.get("lock:r"), Some(hex(4)));
}

/// Eight claims hold in turn by local handoff and join again, behind a waiter of another engine.
#[tokio::test]
async fn local_handoffs_keep_the_order_of_the_queue() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let (engine, other) = (open(&server.url()).await, open(&server.url()).await);
    token(&engine.join_one(claim("r", 1)).await);
    let mut hints = Vec::new();
    for id in 2..=8 {
        engine.join_one(claim("r", id)).await;
        hints.push((id, engine.watch(&key("r", id))));
    }
    assert_eq!(ahead(&other.join_one(claim("r", 9)).await), 8);
    let mut others = other.watch(&key("r", 9));

    let again = async |id| join(engine.release(&key("r", id)), engine.join_one(claim("r", 100 + id))).await.1;
    let rest = hints.into_iter().map(async |(id, mut hints)| {
        let Some(Hint::Held(_)) = hints.next().await else { panic!("{id} is not told") };
        again(id).await
    });
    let (first, rest) = within("all have had it", join(again(1), join_all(rest))).await;
    // A join may arrive before the releases, and then counts those claims too.
    assert!([first].iter().chain(&rest).map(ahead).zip(1..).all(|(ahead, least)| ahead >= least));

    let Some(Hint::Held(mut last)) = within("the other engine is told", others.next()).await else {
        panic!()
    };
    assert_eq!(server.get("lock:r"), Some(hex(9)));
    other.release(&key("r", 9)).await;
    for id in 101..=108 {
        let token = token(&engine.look(&key("r", id)).await);
        assert!(last < token, "{id}");
        last = token;
        engine.release(&key("r", id)).await;
    }
    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test]
async fn new_claims_keep_queue_order_after_the_last_waiter_leaves() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    ahead(&engine.join_one(claim("m", 3)).await);
    engine.release(&key("m", 3)).await;
    let (fourth, fifth) = futures_util::join!(engine.join_one(claim("m", 4)), engine.join_one(claim("m", 5)));
    assert_eq!((ahead(&fourth), ahead(&fifth)), (2, 3));
    engine.release(&key("m", 1)).await;
    token(&engine.look(&key("m", 2)).await);
    assert_eq!(ahead(&engine.look(&key("m", 4)).await), 1, "two hold");
}

#[tokio::test]
async fn no_local_handoff_follows_a_restart_that_lost_the_queue() {
    let server = Server::start().unwrap();
    let (ours, theirs) = (open(&server.url()).await, open(&server.url()).await);
    token(&ours.join_one(claim("r", 1)).await);
    assert_eq!(ahead(&ours.join_one(claim("r", 2)).await), 1);
    let mut hints = ours.watch(&key("r", 2));
    server.restart().unwrap();
    until("another has joined", async || theirs.try_join(claim("r", 3)).await.is_ok()).await;
    until("ours is connected again", async || {
        ours.try_leave(&key("other", 9), Manner::Release).await.is_ok()
    })
    .await;
    ours.release(&key("r", 1)).await;
    assert_eq!(hints.next().await, Some(Hint::Look));
    assert_eq!(ours.look(&key("r", 2)).await, Standing::Gone);
}

#[tokio::test]
async fn a_small_permit_request_waits_behind_a_large_one() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(Claim { ttl: Duration::from_millis(200), ..share("r", 1, (2, 3)) }).await);
    assert_eq!(ahead(&engine.join_one(share("r", 2, (3, 3))).await), 1);
    assert_eq!(ahead(&engine.join_one(share("r", 3, (1, 3))).await), 2);
    until_held(&engine, &key("r", 2)).await;
    assert_eq!(ahead(&engine.join_one(share("r", 4, (1, 3))).await), 2);
    engine.release(&key("r", 2)).await;
    token(&engine.look(&key("r", 3)).await);
    token(&engine.look(&key("r", 4)).await);
}

#[tokio::test]
async fn each_batched_request_gets_its_own_reply() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let name = |n: u128| format!("r/{n}");
    let all: Vec<_> = (1..=200).map(|n| claim(&name(n), n)).collect();
    let keys: Vec<_> = all.iter().map(Claim::key).collect();
    let leave = || async {
        let left = join_all(keys.iter().map(|key| engine.try_leave(key, Manner::Release))).await;
        left.into_iter().filter_map(Result::err).map(|error| error.kind()).collect::<Vec<_>>()
    };
    // The first round of joins raises the token counters, so that the second finds them ready.
    let first: Vec<_> = join_all(all.iter().map(|claim| engine.join_one(claim.clone()))).await;
    assert_eq!(leave().await, []);
    assert_eq!(server.keys(), [""; 0]);

    server.ask("SET lock:r/50 somebody PX 100000");
    server.ask("LPUSH lock:r/100 odd");
    token(&engine.join_one(claim("r/150", 1000)).await);
    server.ask("CONFIG RESETSTAT");
    let second = join_all(all.iter().map(|claim| engine.try_join(claim.clone()))).await;
    let calls = scripts_run(&server);
    assert!(calls < 50, "{calls} scripts for 200 requests");
    for ((n, first), second) in (1..).zip(&first).zip(&second) {
        match n {
            50 | 150 => assert_eq!(ahead(second.as_ref().unwrap()), 1),
            100 => assert_eq!(second.as_ref().unwrap_err().kind(), ErrorKind::Refused),
            _ => assert!(token(first) < token(second.as_ref().unwrap()), "{n}"),
        }
    }
    assert_eq!(leave().await, [ErrorKind::Refused]);
    server.ask("DEL lock:r/50 lock:r/100");
    engine.release(&key("r/150", 1000)).await;
    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test]
async fn no_batched_join_overtakes_a_release() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    for turn in 1..5 {
        lock_again(&engine, turn).await;
    }
}

/// Polls a request once, in a runtime that ends right after that.
fn poll_in_temporary_runtime(request: impl Future + Send) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let mut request = pin!(request);
            let asked = runtime.block_on(async { futures_util::poll!(&mut request).is_pending() });
            assert!(asked, "it cannot have been answered yet");
            drop(runtime);
        });
    });
}

#[tokio::test]
async fn a_batch_outlives_the_runtime_of_its_first_caller() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let keys: Vec<_> = (0..20).map(|n| key(&format!("r/{n}"), 1)).collect();
    let many_leaves = || join_all(keys.iter().map(|key| engine.try_leave(key, Manner::Release)));
    poll_in_temporary_runtime(many_leaves());
    for left in within("a crowd is answered", many_leaves()).await {
        left.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_wait_outlives_the_runtime_of_its_first_caller() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?wait_replicas=1", server.url())).await;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let waits = async || server.ask("CLIENT LIST").text().contains("cmd=wait");
            runtime.block_on(async {
                let joining = async {
                    loop {
                        engine.try_join(claim("r", 1)).await.unwrap_err();
                    }
                };
                select(pin!(joining), pin!(until("its round has begun", waits))).await;
            });
        });
    });
    let error = engine.try_join(claim("s", 2)).await.unwrap_err();
    assert!(error.to_string().contains("of the 1 replicas"), "{error}");
}

/// An engine can outlive the runtime in which it was opened, as an engine in a `static` does between tests.
#[tokio::test]
async fn requests_fail_as_unavailable_after_the_runtime_ends() {
    let server = Server::start().unwrap();
    let url = server.url();
    let opened = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let engine = open(&url).await;
            token(&engine.join_one(claim("r", 1)).await);
            assert_eq!(ahead(&engine.join_one(claim("r", 2)).await), 1);
            engine
        })
    });
    let engine = opened.join().unwrap();
    let joined = within("whoever joins is answered", engine.try_join(claim("r", 3))).await;
    assert_eq!(joined.unwrap_err().kind(), ErrorKind::Unavailable);
    let keys: Vec<_> = (0..200).map(|n| key(&format!("r/{n}"), 1)).collect();
    let many_leaves = join_all(keys.iter().map(|key| engine.try_leave(key, Manner::Release)));
    for left in within("a crowd is answered", many_leaves).await {
        assert_eq!(left.unwrap_err().kind(), ErrorKind::Unavailable);
    }
}

/// The number of `EVALSHA` calls since the server's statistics were reset.
pub(crate) fn scripts_run(server: &Server) -> usize {
    let stats = server.ask("INFO commandstats");
    let calls = stats.text().lines().find_map(|line| line.strip_prefix("cmdstat_evalsha:calls=")).unwrap();
    calls.split(',').next().unwrap().parse().unwrap()
}

/// With a TTL of 30 s, that is 50 script calls every ten seconds.
#[tokio::test]
async fn ten_thousand_holds_are_renewed_by_fifty_scripts() {
    const HELD: u128 = 10_000;
    let server = Server::start().unwrap();
    // On a busy machine, ten thousand concurrent joins can take longer than the default timeout.
    let engine = open(&format!("{}?timeout=1m", server.url())).await;
    let all: Vec<_> = (1..=HELD).map(|n| claim(&format!("r/{n}"), n)).collect();
    let held: Vec<_> =
        engine.join(&all).await.into_iter().map(|standing| token(&standing.unwrap())).collect();
    server.ask("CONFIG RESETSTAT");
    let asks: Vec<_> =
        all.iter().map(|claim| Refresh { claim: claim.key(), ttl: LONG, raise: None }).collect();
    let still: Vec<_> =
        engine.refresh(&asks).await.into_iter().map(|standing| token(&standing.unwrap())).collect();
    assert_eq!((scripts_run(&server), still == held), (50, true));
}

/// The release changes more fields than Lua can pass to one command.
#[tokio::test]
async fn one_release_grants_thousands_of_waiting_readers() {
    const READERS: u128 = 4_100;
    // The clock is stopped, because nothing renews the waiters, and their joins can take longer than their leases.
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = open(&format!("{}?timeout=1m", server.url())).await;
    token(&engine.join_one(share("r", 1, (9_999, 9_999))).await);
    let readers: Vec<_> = (2..2 + READERS).map(|id| share("r", id, (1, 9_999))).collect();
    for batch in readers.chunks(1_000) {
        for waits in engine.join(batch).await {
            assert!(ahead(&waits.unwrap()) > 0);
        }
    }
    engine.release(&key("r", 1)).await;
    token(&engine.look(&key("r", 2)).await);
    token(&engine.look(&key("r", 1 + READERS)).await);
}

#[tokio::test]
async fn handoff_commands_do_not_depend_on_queue_length() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let url = format!("{}?timeout=1m", server.url());
    let open = async || try_open_in(&url, without_hedges()).await.unwrap();
    let engines = [open().await, open().await];
    let commands = async |name: &str, length: u128| {
        let engine = |id: u128| &engines[(id % 2) as usize];
        for id in 0..length {
            engine(id).join_one(claim(name, id)).await;
        }
        // The first round loads the scripts.
        for id in 0..2 {
            server.ask("CONFIG RESETSTAT");
            engine(id).release(&key(name, id)).await;
            token(&engine(id + 1).look(&key(name, id + 1)).await);
            engine(id).join_one(claim(name, length + id)).await;
            assert_eq!(u128::from(ahead(&engine(id).look(&key(name, length + id)).await)), length - 1);
        }
        let stats = server.ask("INFO commandstats");
        let on_queues = stats.text().lines().filter(|line| line.starts_with("cmdstat_h"));
        on_queues.filter_map(|line| Some(line.split_once(',')?.0.to_owned())).collect::<BTreeSet<_>>()
    };
    let (short, long) = (commands("short", 4).await, commands("long", 300).await);
    assert_eq!(short, long);
    assert!(!long.is_empty() && !long.iter().any(|command| command.contains("hgetall")), "{long:?}");
}
