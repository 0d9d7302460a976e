//! Many claims at once: which waiters a release wakes, and how many requests the server gets.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, stream};
use leasehold_core::{Claim, Engine, Hint, Standing};
use leasehold_testkit::wakeups::{no_herd, nobody_oversleeps};

use crate::common::*;
use crate::support::{self, Fixture, last_transaction, url};

#[tokio::test(flavor = "multi_thread")]
async fn a_release_wakes_only_the_first_of_200_waiters() {
    // Use a separate server, because the test counts its requests.
    let server = support::start();
    let mut engines = Vec::new();
    for _ in 0..10 {
        engines.push(open_without_timers(&url(&server, "")).await);
    }
    let claims: Vec<_> = (1..=201).map(|id| Claim { ttl: 60 * SECOND, ..claim("m", id) }).collect();
    let engine = |nth: usize| &engines[nth % engines.len()];
    for (nth, claim) in claims.iter().enumerate() {
        engine(nth).join_one(claim).await;
    }
    let mut waiting: FuturesUnordered<_> = (1..claims.len())
        .map(|nth| {
            let mut hints = engine(nth).watch(&claims[nth].key());
            async move { (nth, hints.next().await) }
        })
        .collect();
    // Each waiter watches only the node just ahead of it.
    until("all watch", async || {
        assert!(waiting.next().now_or_never().is_none(), "nobody has been let in");
        let watches = server.ask("wchp").unwrap();
        let paths: HashSet<_> = watches.lines().filter(|line| line.contains("-lock-")).collect();
        paths.len() == claims.len() - 1
    })
    .await;
    for next in 1..=3 {
        let before = server.packets_received().unwrap();
        engine(next - 1).release(&claims[next - 1]).await;
        let (who, hint) = within("the next one is let in", waiting.next()).await.unwrap();
        assert!(who == next && matches!(hint, Some(Hint::Held(_))), "{who} was told {hint:?}");
        assert!(waiting.next().now_or_never().is_none(), "somebody else was told something");
        // Expect the release, one read of the queue, and a few heartbeats and pings. Every other waiter that woke would
        // have read the queue too.
        let packets = server.packets_received().unwrap() - before;
        assert!(packets < 40, "a release cost {packets} requests");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_wakes_few_waiters_and_no_wakeup_is_lost() {
    let server = support::start();
    let url = url(&server, "");
    // The library keeps its sessions alive by itself.
    let engines = [open(&url).await, open(&url).await, open(&url).await];
    no_herd(&engines, 60 * SECOND).await;
    nobody_oversleeps(&engines, 60 * SECOND).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: over 10 s"]
async fn heartbeats_and_sweeps_need_no_request_per_lock() {
    let server = support::start();
    let client = client(&url(&server, ""), 6 * SECOND).await;
    let mut guards = Vec::new();
    for many in [10, 1_000, 10_000] {
        let more: Vec<_> = stream::iter(guards.len()..many)
            .map(async |nth| client.mutex(&format!("held/{nth:05}")).unwrap().lock().await.unwrap())
            .buffer_unordered(200)
            .collect()
            .await;
        guards.extend(more);
        // The first sweep watches as many nodes as fit into the budget of 32 KiB, at 69 bytes for each path.
        let watched = many.min(32 * 1024 / 69);
        within("they are watched", async {
            while server
                .ask("wchs")
                .unwrap()
                .lines()
                .next()
                .is_none_or(|line| !line.contains(&format!("watching {watched} paths")))
            {
                pause().await;
            }
        })
        .await;
        let (transactions, packets) = (last_transaction(&server), server.packets_received().unwrap());
        let mut own = 0;
        within("four heartbeats have come", async {
            while last_transaction(&server) < transactions + 4 {
                own += 1;
                pause().await;
            }
        })
        .await;
        // Allow for heartbeats, pings, and at most five sweeps, which read the unwatched nodes 128 at a time.
        let allowed = 40 + 5 * (many - watched).div_ceil(128) as u64;
        let requests = server.packets_received().unwrap() - packets - own;
        assert!(requests < allowed, "with {many} locks, four heartbeats came with {requests} requests");
    }
    for guard in &guards {
        assert!(guard.is_valid());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn similar_ttls_share_a_connection() {
    let server = support::start();
    let client = client(&url(&server, ""), 21 * SECOND).await;
    let mut guards = Vec::new();
    for millis in [20_001, 20_345, 21_000] {
        let lock = client.mutex(&millis.to_string()).unwrap().ttl(Duration::from_millis(millis));
        guards.push(lock.lock().await.unwrap());
    }
    // The connections that asked for the server's limits may still be closing.
    within("there is one connection", async {
        while server.ask("cons").unwrap().lines().filter(|line| line.contains("sid=")).count() != 1 {
            pause().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batched_claims_hold_in_turn_with_rising_tokens() {
    let fixture = Fixture::new();
    let engine = open_without_timers(&fixture.url()).await;
    let claims: Vec<_> =
        (0..60).map(|id| Claim { ttl: 60 * SECOND, ..claim(&format!("m{}", id % 3), id + 1) }).collect();
    let replies = claims.iter().map(|claim| engine.join_one(claim));
    within("all are in line", join_all(replies)).await;
    join_all(["m0", "m1", "m2"].map(async |lock| {
        let mut line: Vec<_> = claims.iter().filter(|claim| claim.name.as_str() == lock).collect();
        let mut last = 0;
        while !line.is_empty() {
            let mut held = Vec::new();
            for (at, &claim) in line.iter().enumerate() {
                if let Standing::Held { token, .. } = engine.look(claim).await {
                    held.push((at, token.get()));
                }
            }
            let [(at, token)] = held[..] else { panic!("{held:?} are held at once") };
            assert!(token > last);
            last = token;
            engine.release(line.remove(at)).await;
        }
    }))
    .await;
}
