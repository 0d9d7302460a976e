//! A cluster loses its leader or its majority. Each test starts its own three servers.

use std::time::Duration;

use leasehold::{Error, ErrorKind, IfFree};
use leasehold_testkit::cluster::{Cluster, Member};
use leasehold_testkit::consul::Consul;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::waiters::Waiters;

use super::{ORDERED, SECOND, join_once};
use crate::servers::ensemble::Kind;
use crate::setup::Setup;
use crate::stack::with_option;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};

/// Longer than any stall of the machine, so that only the cluster can end a hold.
const TTL: Duration = Duration::from_secs(3600);

pub(super) fn tests() -> Vec<Test> {
    const RAFT: &[&str] = &["consul", "etcd"];
    vec![
        test!("leaders", claims_survive_a_killed_leader).on(RAFT).long(),
        test!("leaders", claims_survive_a_paused_leader).on(RAFT).long(),
        test!("leaders", claims_survive_a_partitioned_leader).on(RAFT).long(),
        test!("leaders", without_a_leader_a_lock_waits_until_its_timeout_and_names_the_cause)
            .on(ORDERED)
            .long(),
    ]
}

enum Fault {
    Kill,
    Pause,
    Partition,
}

async fn claims_survive_a_killed_leader(setup: Setup) -> Verdict {
    claims_survive(&setup, Fault::Kill).await
}

async fn claims_survive_a_paused_leader(setup: Setup) -> Verdict {
    claims_survive(&setup, Fault::Pause).await
}

async fn claims_survive_a_partitioned_leader(setup: Setup) -> Verdict {
    claims_survive(&setup, Fault::Partition).await
}

async fn claims_survive(setup: &Setup, fault: Fault) -> Verdict {
    match setup.stack.scheme() {
        "consul" => claims_survive_in(setup, &Consul::builder().divisible().start_cluster()?, fault).await,
        _ => claims_survive_in(setup, &Etcd::builder().divisible().start_cluster()?, fault).await,
    }
}

async fn claims_survive_in(setup: &Setup, cluster: &Cluster<impl Member>, fault: Fault) -> Verdict {
    setup.expect_faults();
    let leader = cluster.leader()?;
    // Clients use the first address for as long as it answers.
    let mut addresses: Vec<_> = cluster.nodes().iter().map(|node| node.addr().to_string()).collect();
    addresses.sort_by_key(|address| *address != leader.addr().to_string());
    let url = format!("{}://{}?timeout=1s", setup.stack.scheme(), addresses.join(","));
    let holder = setup.client_at(&url, TTL).await?;
    let held = holder.mutex("m")?.lock().await?;
    let waiters =
        Waiters::behind(&held, async || setup.client_at(&url, TTL).await.expect("a waiter connects")).await;
    match fault {
        Fault::Kill => leader.kill()?,
        Fault::Pause => leader.pause()?,
        Fault::Partition => cluster.cut_off(leader)?,
    }
    cluster.leader_after(leader)?;
    let other = setup.within("the new leader knows the session", holder.mutex("other")?.lock()).await??;
    ensure!(held.is_valid(), "the hold has ended with the leader");
    ensure!(other.token() > held.token(), "{} follows {}", other.token(), held.token());
    other.release().await?;
    held.release().await?;
    let errors = waiters.served().await;
    ensure!(errors.is_empty(), "releases have failed: {errors:?}");
    Ok(())
}

async fn without_a_leader_a_lock_waits_until_its_timeout_and_names_the_cause(setup: Setup) -> Verdict {
    setup.expect_faults();
    let (kind, cause, lock_cause) = match setup.stack.scheme() {
        "consul" => (Kind::Consul, "the cluster has no leader", "no leader"),
        "etcd" => (Kind::Etcd, "the cluster has no leader", "no leader"),
        _ => (Kind::Zookeeper, "the ensemble has no leader", "the ensemble has no leader"),
    };
    let names =
        |error: &Error, cause| error.kind() == ErrorKind::Unavailable && error.to_string().contains(cause);
    let cluster = kind.start()?;
    let (members, url) = (cluster.members(), with_option(&cluster.url(), "timeout=1s"));
    let client = setup.client_at(&url, setup.offered(TTL)).await?;
    let probe = setup.probe_at(&url).await?;
    let held = client.mutex("held")?.lock().await?;
    members[1..].iter().try_for_each(|member| member.kill())?;
    setup
        .until("a request names the cause", async || {
            // Consul's engine connects without a leader.
            let reply = match kind {
                Kind::Consul => join_once(&probe, &probe.claim("m", TTL)).await.map(drop),
                _ => leasehold::open_on(&url, setup.env.clone()).await.map(drop),
            };
            Ok(reply.is_err_and(|error| names(&error, cause)))
        })
        .await?;

    // The timeout counts even if the TTL is shorter.
    let (started, timeout) = (setup.env.now(), 5 * SECOND);
    let reply =
        client.mutex("m")?.ttl(client.info().ttl_min.max(2 * SECOND)).lock_within(timeout).await.if_free();
    ensure!(
        reply.as_ref().is_err_and(|error| names(error, lock_cause)),
        "without a leader a lock returns {reply:?}"
    );
    ensure!(setup.env.now() >= started + timeout, "the lock has failed before its timeout");
    ensure!(held.is_valid(), "the hold has ended with the leader");
    members[1].launch()?;
    setup.within("there is a majority again", client.mutex("m")?.lock()).await??.release().await?;
    Ok(held.release().await?)
}
