//! The engine on three servers, while the leader is killed, paused or partitioned, and while there is no quorum.

use futures_util::future::join;
use leasehold_core::claim::Manner;
use leasehold_core::examine::Severity;
use leasehold_core::{Client, Engine, ErrorKind, Guard, IfFree, Name, Query, Token};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::zookeeper::{Ensemble, Mode, ZooKeeper as Server};
use tokio::task::JoinHandle;

use crate::common::*;

/// The session timeout in these tests, which is longer than any election.
const TTL: std::time::Duration = std::time::Duration::from_secs(60);

/// Two clients, of which one holds a lock and the other waits for it.
struct Contention {
    holder: Client,
    guard: Guard,
    waiting: JoinHandle<Guard>,
}

impl Contention {
    async fn start(url: &str) -> Self {
        let (holder, waiter) = (client(url, TTL).await, client(url, TTL).await);
        let guard = holder.mutex("m").unwrap().lock().await.unwrap();
        let bare = bare(url).await;
        let waiting = tokio::spawn(async move { waiter.mutex("m").unwrap().lock().await.unwrap() });
        within("the other waits", async {
            while children(&bare, "/m").await.len() < 2 {
                pause().await;
            }
        })
        .await;
        Self { holder, guard, waiting }
    }

    /// Asserts that the holder and the waiter were not affected by a fault, and that the handoff works. Returns the
    /// token of a new lock.
    async fn assert_unaffected(self) -> Token {
        // Taking another lock in the same session needs a working leader.
        let other = within("the session lives on", self.holder.mutex("other").unwrap().lock()).await.unwrap();
        assert!(self.guard.is_valid() && !self.waiting.is_finished());
        let before = self.guard.token();
        self.guard.release().await.unwrap();
        let next = within("the next one is let in", self.waiting).await.unwrap();
        assert!(next.is_valid() && next.token() > before && other.token() > before);
        next.release().await.unwrap();
        other.token()
    }
}

fn kind() -> leasehold_testkit::zookeeper::Builder {
    Server::builder().option("maxSessionTimeout", "60000")
}

fn url(ensemble: &Ensemble) -> String {
    format!("{}?tick=500ms", ensemble.url())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn locks_survive_a_killed_or_paused_leader() {
    let ensemble = Ensemble::start_with(&kind()).unwrap();
    let url = url(&ensemble);
    let mut last = None;
    for fault in ["kill", "pause"] {
        let contention = Contention::start(&url).await;
        let (old, leader) = ensemble.leader().unwrap();
        match fault {
            "kill" => leader.kill().unwrap(),
            _ => leader.pause().unwrap(),
        }
        ensemble.await_leader_other_than(old).unwrap();
        let token = contention.assert_unaffected().await;
        assert!(last.is_none_or(|last| last < token));
        last = Some(token);
        match fault {
            "kill" => leader.restart().unwrap(),
            _ => leader.resume().unwrap(),
        }
        ensemble.await_serving().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_holder_on_a_partitioned_leader_loses_its_lock() {
    let (ensemble, partition) = Ensemble::start_partitionable_with(kind()).unwrap();
    let (old, leader) = ensemble.leader().unwrap();
    // This client knows only the old leader's address, so it cannot move to the new leader.
    let alone = client(&format!("{}?tick=500ms", leader.url()), 3 * SECOND).await;
    let stale = alone.mutex("alone").unwrap().lock().await.unwrap();
    let contention = Contention::start(&url(&ensemble)).await;
    partition.cut_off(old).unwrap();
    // The client's server still answers, but cannot confirm a heartbeat without a quorum.
    within("it stops believing", stale.lost()).await;
    ensemble.await_leader_other_than(old).unwrap();
    let all = client(&url(&ensemble), TTL).await;
    let next = within("the others can have it", all.mutex("alone").unwrap().lock()).await.unwrap();
    assert!(!stale.is_valid() && next.token() > stale.token());
    contention.assert_unaffected().await;
    partition.heal(old).unwrap();
    ensemble.await_serving().unwrap();
    next.release().await.unwrap();
    let again = within("it is let in again", alone.mutex("alone").unwrap().lock()).await.unwrap();
    assert!(again.is_valid());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn without_a_quorum_locking_fails_and_the_error_says_why() {
    let ensemble = Ensemble::start_with(&kind().property("readonlymode.enabled", "true")).unwrap();
    let url = url(&ensemble);
    let client = client(&url, 3 * SECOND).await;
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    let (first, second) = (&ensemble.members()[0], &ensemble.members()[1]);
    first.kill().unwrap();
    second.kill().unwrap();
    within("it ends by its own deadline", guard.lost()).await;
    assert!(!guard.is_valid());
    let left = &ensemble.members()[2];
    within("the last one serves those who read", async {
        while !left.mode().is_ok_and(|mode| mode == Mode::ReadOnly) {
            pause().await;
        }
    })
    .await;
    // Either the wait times out first or the connection fails first, depending on timing.
    match client.mutex("m").unwrap().lock_within(2 * SECOND).await.if_free().map(|guard| guard.is_some()) {
        Ok(got_it) => assert!(!got_it, "nobody can have it without a majority"),
        Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
    }
    let error = within("it gives up", client.mutex("m").unwrap().lock()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    // A client that connects now gets an error that names the cause.
    let error = try_open(&format!("{url}&timeout=1s")).await.unwrap_err();
    let servers = ensemble.url();
    insta::assert_snapshot!(error.to_string().replace(servers.trim_start_matches("zookeeper://"), "SERVERS"));
    first.restart().unwrap();
    second.restart().unwrap();
    ensemble.await_serving().unwrap();
    let next = within("it goes on", client.mutex("m").unwrap().lock()).await.unwrap();
    assert!(next.token() > guard.token());
}

/// A client's server may not have seen a new claim yet. The client must still list that lock, and be able to evict its
/// holder.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn listing_and_evicting_through_a_lagging_follower_see_new_claims() {
    let (ensemble, partition) = Ensemble::start_partitionable_with(kind()).unwrap();
    let (_, leader) = ensemble.leader().unwrap();
    let (late, follower) = ensemble.follower().unwrap();
    let (here, there) = (open(leader.url().as_str()).await, open(follower.url().as_str()).await);
    // Delay this follower for much longer than the leader and the other follower need to commit.
    partition.lag(late, SECOND / 4);
    let (one, two) = (claim("one", 1), claim("two", 2));
    token(&here.join_one(&one).await);
    assert_eq!(there.names("", 10).await, ["one"]);
    token(&here.join_one(&two).await);
    there.try_leave(&two.key(), Manner::Evict).await.unwrap();
    assert!(
        children(&bare(&leader.url()).await, "/two").await.is_empty(),
        "it was not evicted, and that was no error"
    );
}

/// A partitioned leader still answers `sync` and reads from its own data, while the other servers may elect a new
/// leader that grants the lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_partitioned_leader_does_not_report_a_lock_as_free() {
    let (ensemble, partition) = Ensemble::start_partitionable_with(kind()).unwrap();
    let (old, leader) = ensemble.leader().unwrap();
    let engine = open(&format!("{}?tick=500ms", leader.url())).await;
    partition.cut_off(old).unwrap();
    let (list, show) = (Query { limit: 10, ..Query::default() }, Query::exactly(&Name::new("m").unwrap()));
    let ((list, show), setting) = within(
        "all fail",
        join(join(engine.inspect(list, None), engine.inspect(show, None)), engine.setting(None)),
    )
    .await;
    assert_eq!(setting.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!([list.unwrap_err().kind(), show.unwrap_err().kind()], [ErrorKind::Unavailable; 2]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn followers_can_read_the_end_of_a_full_session() {
    let ensemble = Ensemble::start_with(&kind()).unwrap();
    // The limit applies to the total length of the paths, so a long chroot reaches it with few locks.
    let client = client(&format!("{}/{}?tick=500ms", ensemble.url(), "x".repeat(20_000)), TTL).await;
    let mut guards = Vec::new();
    let refusal = loop {
        match client.mutex(&format!("m{}", guards.len())).unwrap().lock().await {
            Ok(guard) if guards.len() < 200 => guards.push(guard),
            other => break other.map(drop).unwrap_err(),
        }
    };
    assert_eq!(refusal.kind(), ErrorKind::Refused, "{refusal}");
    ensemble.leader().unwrap().1.end_sessions().unwrap();
    for member in ensemble.members() {
        until("it has applied the end", async || member.ask("mntr").unwrap().contains("ephemerals_count\t0"))
            .await;
        assert!(!member.log().contains("Unreasonable length"));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn local_sessions_that_cannot_be_upgraded_are_named_as_the_cause() {
    let ensemble = Ensemble::start_with(&kind().option("localSessionsEnabled", "true")).unwrap();
    let error = client(&url(&ensemble), TTL).await.mutex("m").unwrap().lock().await.map(drop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    assert!(error.to_string().contains("localSessionsUpgradingEnabled"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_short_tick_and_a_server_that_is_down_are_found() {
    let ensemble = Ensemble::start_with(&kind()).unwrap();
    let engine = open(&format!("{}?tick=100ms", ensemble.url())).await;
    let findings = Findings::of_new(&engine).await;
    findings.has("limits", Severity::Unsafe, "set `tick=").passes(&["lock-space", "replication"]);
    let (_, down) = ensemble.follower().unwrap();
    down.kill().unwrap();
    let findings = Findings(ask(async || engine.examine().await).await);
    findings.has("replication", Severity::Warning, &down.addr().to_string());
    findings.has("replication", Severity::Warning, "2 of 3");
}
