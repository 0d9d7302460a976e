//! Listings of a cluster whose slots move. Each test has one thread, so a listing advances only while the test awaits it.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use leasehold_core::{Claim, Engine, Query};
use leasehold_redis::Redis;
use leasehold_testkit::redis::{Cluster, Redis as Server};

use crate::support::*;

/// A cluster that starts no failover on a busy machine, and an engine whose user has the manual's ACL and then `rules`.
async fn cluster_and_engine(rules: &str) -> (Cluster, Redis) {
    let cluster = Cluster::start().unwrap();
    for node in cluster.nodes() {
        node.ask("CONFIG SET cluster-node-timeout 600000");
        node.ask(&format!("ACL SETUSER app on >secret {} {rules}", rights("~lock:")));
    }
    let engine = open(&format!("{}?timeout=60s", cluster.url().replace("://", "://app:secret@"))).await;
    (cluster, engine)
}

/// The masters, in the order in which a listing scans them.
fn masters(cluster: &Cluster) -> [&Server; 3] {
    let mut masters = [0, 8000, 16000].map(|slot| cluster.master_of(slot).unwrap());
    masters.sort_by_key(|master| master.port());
    masters
}

/// Takes a lock whose slot is on `master`, and returns its name and its slot.
async fn lock_on(cluster: &Cluster, master: &Server, engine: &Redis) -> (String, u16) {
    let mut all = (0..).map(|n| (format!("r{n}"), cluster.slot_of(&format!("lock:r{n}")).unwrap()));
    let (name, slot) =
        all.find(|(_, slot)| cluster.master_of(*slot).unwrap().port() == master.port()).unwrap();
    token(&engine.join_one(Claim { ttl: LONG, ..claim(&name, 1) }).await);
    (name, slot)
}

/// Polls `listing` until `node` has run `command`.
async fn run_until(mut listing: Pin<&mut impl Future>, node: &Server, command: &str) {
    poll_fn(|cx| {
        if node.ask("INFO commandstats").text().contains(&format!("cmdstat_{command}:")) {
            return Poll::Ready(());
        }
        assert!(listing.as_mut().poll(cx).is_pending());
        Poll::Pending
    })
    .await;
}

/// The names of all locks, and whether the listing was reported as incomplete.
async fn list(engine: &Redis) -> (Vec<String>, bool) {
    let page = engine.inspect(Query { limit: 100, ..Query::default() }, None).await.unwrap();
    (page.queues.iter().map(|queue| queue.name.to_string()).collect(), page.incomplete.is_some())
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn nodes_that_announce_no_host_are_listed_unless_they_share_a_port() {
    let (cluster, engine) = cluster_and_engine("+info").await;
    let masters = masters(&cluster);
    let (name, slot) = lock_on(&cluster, masters[2], &engine).await;
    let mut names = vec![name.clone()];
    for master in &masters[..2] {
        names.push(lock_on(&cluster, master, &engine).await.0);
    }
    names.sort();
    cluster.begin_move(slot, masters[0]).unwrap();
    cluster.move_keys(slot, masters[0]).unwrap();
    for node in cluster.nodes() {
        node.ask("CONFIG SET cluster-preferred-endpoint-type unknown-endpoint");
    }
    for engine in [&engine, &open(&format!("{}?timeout=60s", cluster.url())).await] {
        assert_eq!(list(engine).await, (names.clone(), true));
    }
    // A redirection names no host either.
    token(&engine.look(&key(&name, 1)).await);
    for master in [masters[0], masters[2]] {
        master.ask(&format!("CLUSTER SETSLOT {slot} NODE {}", masters[0].ask("CLUSTER MYID").text()));
    }
    token(&engine.look(&key(&name, 1)).await);
    masters[1].ask(&format!("CONFIG SET cluster-announce-port {}", masters[0].port()));
    let own_port = format!(":{}@", masters[1].port());
    until("all nodes know the new port", async || {
        cluster.nodes().iter().all(|node| !node.ask("CLUSTER NODES").text().contains(&own_port))
    })
    .await;
    let refused = engine.inspect(Query { limit: 100, ..Query::default() }, None).await.unwrap_err();
    assert!(refused.to_string().contains("a master with a known address"), "{refused}");
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_listing_finds_a_lock_that_moves_to_a_master_that_it_has_scanned() {
    for (rules, is_finished) in [("+info", true), ("-info -cluster|nodes", true), ("-cluster|nodes", false)] {
        let (cluster, engine) = cluster_and_engine(rules).await;
        let [first, middle, last] = masters(&cluster);
        let (name, slot) = lock_on(&cluster, last, &engine).await;
        let mut listing = pin!(list(&engine));
        run_until(listing.as_mut(), middle, "scan").await;
        cluster.begin_move(slot, first).unwrap();
        cluster.move_keys(slot, first).unwrap();
        if is_finished {
            cluster.end_move(slot, first).unwrap();
        }
        assert_eq!(listing.await, (vec![name], false), "{rules}");
    }
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_listing_is_reported_as_incomplete_while_a_slot_is_moving() {
    let (cluster, engine) = cluster_and_engine("+info").await;
    let [first, _, last] = masters(&cluster);
    let (name, slot) = lock_on(&cluster, last, &engine).await;
    let (other, _) = lock_on(&cluster, first, &engine).await;
    let mut both = vec![name.clone(), other.clone()];
    both.sort();
    let own_key = format!("lock:{name}");
    // No key can move while only the target knows of a move.
    first.ask(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", last.ask("CLUSTER MYID").text()));
    assert_eq!(list(&engine).await, (both.clone(), false));
    cluster.begin_move(slot, first).unwrap();
    assert_eq!(list(&engine).await, (both.clone(), true));
    cluster.move_keys(slot, first).unwrap();
    cluster.end_move(slot, first).unwrap();
    assert_eq!(list(&engine).await, (both, false));

    // This lock has a queue, which moves before the lock's own key. The lock cannot be read until that key follows.
    engine.release(&key(&name, 1)).await;
    token(&engine.join_one(Claim { ttl: LONG, ..share(&name, 2, (1, 2)) }).await);
    cluster.begin_move(slot, last).unwrap();
    let queue = first.keys().into_iter().find(|found| found.ends_with(&format!("}}:{own_key}"))).unwrap();
    first.ask(&format!("MIGRATE 127.0.0.1 {} {queue} 0 60000", last.port()));
    assert_eq!(list(&engine).await, (vec![other], true));
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_listing_of_job_records_is_complete_unless_their_slot_keeps_moving() {
    let (cluster, engine) = cluster_and_engine("-info").await;
    let (slot, store) = (cluster.slot_of("leasehold:{job}").unwrap(), engine.jobs().unwrap());
    let fill = r"for n = 1, 50000 do redis.call('HSET', KEYS[1], 'lock:\norder/' .. n, 'ran') end";
    cluster.master_of(slot).unwrap().command(["EVAL", fill, "1", "leasehold:{job}"]).unwrap();
    let query = Query { prefix: "order/499".into(), after: None, limit: 1000 };
    // Every second move comes just after the scan has restarted, where it costs no further read.
    for (moves, expects_all) in [(1, true), (5, false)] {
        let mut listing = pin!(store.list(&query, None));
        for _ in 0..moves {
            let master = cluster.master_of(slot).unwrap();
            master.ask("CONFIG RESETSTAT");
            run_until(listing.as_mut(), master, "hscan").await;
            cluster.move_slot(slot, cluster.other_master(slot).unwrap()).unwrap();
        }
        let page = listing.await.unwrap();
        let found = page.records.len();
        assert_eq!(page.incomplete.is_none(), expects_all);
        assert!(if expects_all { found == 111 } else { found > 0 }, "{found} records");
    }
}
