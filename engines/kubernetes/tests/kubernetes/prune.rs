//! Which Leases are pruned, and how their locks behave afterwards.

use std::time::Duration;

use leasehold_core::engine::Swap;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, Env, Name};
use leasehold_kubernetes::{Config, Pruner};
use leasehold_testkit::events::until;
use leasehold_testkit::kubernetes::{Kubernetes, NAMESPACE, VERBS, leases};
use leasehold_testkit::requests::{One, token};
use serde_json::{Value, json};

use crate::{claim, open};

const AGE: Duration = Duration::from_secs(10);

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn prune_deletes_only_old_free_locks_and_tokens_keep_rising() {
    let cluster = Kubernetes::start().unwrap();
    let engine = open(&cluster.url()).await;
    let used = async |name: &str| {
        let token = token(&engine.join_one(claim(name, 1)).await);
        engine.release(&claim(name, 1)).await;
        token
    };
    let record = |text: Value| json!({"metadata": {"annotations": {"leasehold/record": text.to_string()}}});
    let raised = json!({"leasehold": 1, "name": "raised", "revision": "r", "token": 1u64 << 52, "capacity": 1, "claims": []});
    for (name, patch) in [
        ("foreign-holder", json!({"spec": {"holderIdentity": "client-go"}})),
        ("foreign-lease", json!({"metadata": {"labels": null}})),
        ("adopted", json!({"metadata": {"finalizers": ["example.com/keep"]}})),
        ("renewed", json!({"spec": {"renewTime": "2999-01-01T00:00:00.000000Z"}})),
        ("later-format", record(json!({"leasehold": 99}))),
        ("raised", record(raised)),
    ] {
        used(name).await;
        let patched = cluster.api("PATCH", &format!("{}/{name}", leases(NAMESPACE)), &patch.to_string());
        assert_eq!(patched.unwrap().status, 200, "{name}");
    }
    token(&engine.join_one(claim("held", 2)).await);
    assert!(engine.jobs().unwrap().swap(&Name::new("job").unwrap(), None, Some("done")).await.unwrap());
    engine.setting(Some(Swap { expected: None, new: "set".into() })).await.unwrap();
    used("Taken/Again").await;
    let before = used("order").await;

    let config = Config::from_url(EngineUrl::parse(&cluster.url()).unwrap()).unwrap();
    let pruner = Pruner::open(&config, Env::system()).await.unwrap();
    assert!(pruner.unused(AGE / 2).await.unwrap_err().to_string().contains("at least 10s"));
    assert!(pruner.unused(AGE * 360).await.unwrap().is_empty());
    until("the last lock is old", async || {
        pruner.unused(AGE).await.unwrap().iter().any(|lease| lease.name.as_str() == "order")
    })
    .await;
    let [taken, order] = pruner.unused(AGE).await.unwrap().try_into().unwrap();
    assert!(pruner.delete(&order).await.unwrap_err().to_string().contains("grant `list` and `delete`"));
    cluster.grant(NAMESPACE, &[&VERBS[..], &["delete"]].concat()).unwrap();
    cluster.await_right("locker", NAMESPACE, "delete", true).unwrap();

    let holder = claim("Taken/Again", 3);
    let held = token(&engine.join_one(&holder).await);
    assert!(!pruner.delete(&taken).await.unwrap());
    assert_eq!(token(&engine.look(&holder).await), held);

    assert_eq!([pruner.delete(&order).await.unwrap(), pruner.delete(&order).await.unwrap()], [true, false]);
    assert_eq!(cluster.lease(NAMESPACE, "order").unwrap(), None);
    assert!(used("order").await > before);
    assert!(!pruner.delete(&order).await.unwrap());
}
