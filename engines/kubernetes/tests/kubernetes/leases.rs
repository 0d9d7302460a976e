//! What is stored in Leases, and what happens when they change or disappear.

use futures_util::future::join;
use leasehold_core::{Engine, ErrorKind, NAME_BYTES_MAX, Standing};
use leasehold_testkit::crash::holds_survive;
use leasehold_testkit::events::{SECOND, until, within};
use leasehold_testkit::jobs::belong_to_the_lock_space;
use leasehold_testkit::kubernetes::{Kubernetes, NAMESPACE, User, leases};
use leasehold_testkit::requests::{One, listed, token};
use leasehold_testkit::setting::is_a_register_of_the_lock_space;

use crate::{claim, client, open};

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn tokens_keep_rising_after_a_lease_or_its_namespace_is_deleted() {
    let cluster = Kubernetes::start().unwrap();
    let (engine, held) = (open(&cluster.url()).await, claim("a", 1));
    let first = token(&engine.join_one(&held).await);
    cluster.ctl(["delete", "lease", "a"]).unwrap();
    assert_eq!(engine.look(&held).await, Standing::Gone);
    let second = token(&open(&cluster.url()).await.join_one(claim("a", 2)).await);

    cluster.delete_namespace(NAMESPACE).unwrap();
    let admin =
        open(&format!("kubernetes://?kubeconfig={}", cluster.kubeconfig(User::Admin).display())).await;
    let error = admin.try_join(claim("a", 3)).await.unwrap_err();
    assert!(error.to_string().contains("`kubectl create namespace locks`"), "{error:?}");
    cluster.namespace(NAMESPACE).unwrap();
    // Retry, because the server's admission control caches the fact that the namespace was missing or terminating.
    until("Leases can be created", async || admin.try_join(claim("b", 4)).await.is_ok()).await;
    let third = token(&open(&cluster.url()).await.join_one(claim("a", 5)).await);
    assert!(first < second && second < third, "{first}, {second}, {third}");
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn tokens_keep_rising_after_a_lease_is_restored() {
    let cluster = Kubernetes::start().unwrap();
    let engine = open(&cluster.url()).await;
    let lock = async |id| {
        let granted = token(&engine.join_one(&claim("a", id)).await);
        engine.release(&claim("a", id)).await;
        granted
    };
    lock(1).await;
    let annotations = cluster.ctl(["get", "lease", "a", "-o", "jsonpath={.metadata.annotations}"]).unwrap();
    let last = lock(2).await;
    let restore = format!(r#"{{"metadata": {{"annotations": {annotations}}}}}"#);
    cluster.ctl(["patch", "lease", "a", "--type", "merge", "-p", &restore]).unwrap();
    assert!(lock(3).await > last);
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn names_and_namespaces_are_separate() {
    let cluster = Kubernetes::start().unwrap();
    let engine = open(&cluster.url()).await;
    cluster.namespace("apart").unwrap();
    let apart = open(&cluster.url().replace("//locks", "//apart")).await;
    belong_to_the_lock_space(&engine, &apart).await;
    is_a_register_of_the_lock_space(&engine, &open(&cluster.url()).await, &apart).await;

    let (plain, longest) = ("n".repeat(253), "ü".repeat(NAME_BYTES_MAX / 2));
    let mut names =
        ["a", "A", "a.b", "a/b", "a b", "a?b=c", "-a", "..", "leasehold-setting", "🔒", &plain, &longest];
    names.sort_unstable();
    for (name, id) in names.into_iter().zip(1..) {
        token(&engine.join_one(claim(name, id)).await);
    }
    assert_eq!(listed(&open(&cluster.url()).await, 100).await, names);
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn a_listing_continues_after_its_first_page() {
    let cluster = Kubernetes::start().unwrap();
    let engine = open(&format!("{}&rate=1000", cluster.url())).await;
    let names: Vec<_> = (0..510).map(|n| format!("lock-{n:03}")).collect();
    for (name, id) in names.iter().zip(1..) {
        token(&engine.join_one(claim(name, id)).await);
    }
    assert_eq!(listed(&engine, 1000).await, names);
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn writes_keep_other_metadata_and_report_a_damaged_record() {
    let cluster = Kubernetes::start().unwrap();
    let (engine, held) = (open(&cluster.url()).await, claim("a", 1));
    let first = token(&engine.join_one(&held).await);
    let patch = |metadata: &str| {
        let path = format!("{}/a", leases(NAMESPACE));
        cluster.api("PATCH", &path, &format!(r#"{{"metadata": {metadata}}}"#)).unwrap().ok().unwrap();
    };
    patch(r#"{"labels": {"team": "x"}, "annotations": {"note": "y"}}"#);
    assert_eq!(token(&engine.look(&held).await), first);
    engine.release(&held).await;
    let lease = cluster.lease(NAMESPACE, "a").unwrap().unwrap();
    let metadata = &lease["metadata"];
    assert_eq!([&metadata["labels"]["team"], &metadata["annotations"]["note"]], ["x", "y"]);
    assert_eq!(lease["spec"]["holderIdentity"], "");

    patch(r#"{"annotations": {"leasehold/record": "{"}}"#);
    assert_eq!(engine.try_join(claim("a", 2)).await.unwrap_err().kind(), ErrorKind::Corrupt);
}

/// The number of open watches of single Leases.
fn watches(cluster: &Kubernetes) -> u32 {
    let metrics = cluster.api("GET", "/metrics", "").unwrap().body;
    let parts = ["apiserver_longrunning_requests{", r#"resource="leases""#, r#"scope="resource""#];
    let line = metrics.lines().find(|line| parts.iter().all(|part| line.contains(part)));
    line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs kube-apiserver"]
async fn a_waiter_rewatches_after_restart_and_polls_without_watch_permission() {
    let cluster = Kubernetes::start().unwrap();
    let (engine, waiter) = (open(&cluster.url()).await, client(&cluster.url(), 600 * SECOND).await);
    let (holder, mutex) = (client(&cluster.url(), 600 * SECOND).await, waiter.mutex("a").unwrap());
    let guard = holder.mutex("a").unwrap().lock().await.unwrap();
    let waiting = tokio::spawn(async move { mutex.lock().await });
    until("the waiter watches", async || watches(&cluster) == 1).await;
    cluster.restart().unwrap();
    until("the waiter watches again", async || watches(&cluster) == 1).await;
    guard.release().await.unwrap();
    let _guard = within("the waiter holds", waiting).await.unwrap().unwrap();
    until("the watch is closed", async || watches(&cluster) == 0).await;

    cluster.grant(NAMESPACE, &["get", "create", "update"]).unwrap();
    let (held, mutex) = (claim("b", 1), waiter.mutex("b").unwrap());
    token(&engine.join_one(&held).await);
    let release = async {
        let record = || cluster.lease(NAMESPACE, "b").unwrap().unwrap().to_string();
        until("the waiter has joined", async || record().matches("life_ms").count() == 2).await;
        engine.release(&held).await;
    };
    within("the waiter holds", join(mutex.lock(), release)).await.0.unwrap().release().await.unwrap();
}

#[tokio::test]
#[ignore = "long: crash test"]
async fn no_acknowledged_hold_is_given_away_by_a_crash() {
    let cluster = Kubernetes::builder().durable().start().unwrap();
    let url = format!("{}&rate=1000", cluster.url());
    holds_survive(&cluster, async || open(&url).await).await;
}

/// The server's clock cannot be set, so the test moves the stored observation into the past.
#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn a_later_try_takes_over_a_marked_claim() {
    const ANNOTATION: &str = "leasehold/record";
    let cluster = Kubernetes::start().unwrap();
    for (name, option, is_marked) in [("marked", "", true), ("unmarked", "&takeover_margin=off", false)] {
        token(&open(&(cluster.url() + option)).await.join_one(claim(name, 1)).await);
        let is_taken = async || {
            let standing = open(&cluster.url()).await.try_claim(&[claim(name, 2)]).await.remove(0).unwrap();
            matches!(standing, Standing::Held { .. })
        };
        assert!(!is_taken().await);
        for (seconds, expected) in [(3600, false), (360, is_marked)] {
            let lease = cluster.lease(NAMESPACE, name).unwrap().unwrap();
            let text = lease["metadata"]["annotations"][ANNOTATION].as_str().unwrap();
            let mut record: serde_json::Value = serde_json::from_str(text).unwrap();
            let seen = &mut record["claims"][0]["seen"];
            *seen = (seen.as_u64().unwrap() - seconds).into();
            cluster
                .ctl(["annotate", "--overwrite", "lease", name, &format!("{ANNOTATION}={record}")])
                .unwrap();
            assert_eq!(is_taken().await, expected, "{name}, {seconds}");
        }
    }
}
