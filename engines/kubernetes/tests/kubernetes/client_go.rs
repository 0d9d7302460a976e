//! leasehold and client-go's leader election exclude each other. A kube-scheduler is the client-go candidate.

use std::time::Duration;

use leasehold_core::{Claim, IfFree, Standing};
use leasehold_testkit::Server;
use leasehold_testkit::events::{SECOND, until, within};
use leasehold_testkit::kubernetes::{Kubernetes, NAMESPACE};
use leasehold_testkit::requests::{One, token};
use serde_json::Value;

use crate::{claim, client, open};

const NAME: &str = "my-operator";
const TTL: Duration = Duration::from_secs(6);

/// Starts a kube-scheduler that polls the Lease often, and waits until it has begun to campaign.
async fn scheduler(cluster: &Kubernetes) -> Server {
    let flags = [
        "--leader-elect-lease-duration=8s",
        "--leader-elect-renew-deadline=7s",
        "--leader-elect-retry-period=300ms",
    ];
    let scheduler = cluster.scheduler(NAMESPACE, NAME, &flags).unwrap();
    until("the scheduler stands", async || scheduler.log().contains("ttempting to acquire")).await;
    scheduler
}

fn has_led(scheduler: &Server) -> bool {
    scheduler.log().contains("uccessfully acquired lease")
}

fn spec(cluster: &Kubernetes) -> Value {
    cluster.lease(NAMESPACE, NAME).unwrap().unwrap()["spec"].take()
}

/// Waits for this many renewals of the Lease, by any holder.
async fn renewals(cluster: &Kubernetes, count: usize) {
    for _ in 0..count {
        let last = spec(cluster)["renewTime"].take();
        until("the Lease is renewed", async || spec(cluster)["renewTime"] != last).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs kube-scheduler"]
async fn leasehold_and_client_go_exclude_each_other() {
    let cluster = Kubernetes::start().unwrap();
    let mutex = client(&cluster.url(), TTL).await.mutex(NAME).unwrap();
    let guard = mutex.lock().await.unwrap();
    let (first, scheduler) = (guard.token(), scheduler(&cluster).await);
    // Eight renewals take more than two TTLs.
    renewals(&cluster, 8).await;
    assert!(!has_led(&scheduler) && guard.is_valid());

    guard.release().await.unwrap();
    until("the scheduler leads", async || has_led(&scheduler)).await;
    assert!(mutex.try_lock().await.if_free().unwrap().is_none());
    assert_eq!(open(&cluster.url()).await.names("", 10).await, [NAME]);
    let identity = spec(&cluster)["holderIdentity"].take();
    let waiting = tokio::spawn(async move { mutex.lock().await });
    // Forty renewals take longer than the scheduler's lease duration.
    renewals(&cluster, 40).await;
    assert!(!waiting.is_finished());
    assert_eq!(spec(&cluster)["holderIdentity"], identity);

    scheduler.stop().unwrap();
    assert!(within("the waiter holds", waiting).await.unwrap().unwrap().token() > first);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs kube-scheduler"]
async fn leasehold_and_client_go_take_over_after_a_crash() {
    let cluster = Kubernetes::start().unwrap();
    let (engine, abandoned) = (open(&cluster.url()).await, Claim { ttl: 3 * SECOND, ..claim(NAME, 1) });
    let first = token(&engine.join_one(&abandoned).await);
    let scheduler = scheduler(&cluster).await;
    until("the scheduler leads", async || has_led(&scheduler)).await;
    let identity = spec(&cluster)["holderIdentity"].take();
    assert!(!matches!(engine.look(&abandoned).await, Standing::Held { .. }));
    assert_eq!(spec(&cluster)["holderIdentity"], identity);

    scheduler.kill().unwrap();
    let mutex = client(&cluster.url(), TTL).await.mutex(NAME).unwrap();
    assert!(mutex.try_lock().await.if_free().unwrap().is_none());
    assert!(within("the waiter holds", mutex.lock()).await.unwrap().token() > first);
}
