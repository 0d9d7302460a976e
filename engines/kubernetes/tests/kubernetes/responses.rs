//! Throttling, and responses that come from a proxy or another program instead of the API server.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Claim, ErrorKind, IfFree, Outcome};
use leasehold_testkit::events::{ask, until};
use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::mock::{HttpMock, Request, Response, response, response_with};
use leasehold_testkit::requests::{One, token};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{claim, client, kubeconfig, open, url_of};

/// A server on which every Lease is missing and every write succeeds, unless a response is scripted.
struct Mock {
    url: String,
    server: HttpMock,
    _directory: TempDir,
}

impl Mock {
    /// The `scripted` responses go to the first requests for a Lease.
    fn start(scripted: impl IntoIterator<Item = Response>) -> Self {
        let scripted = Mutex::new(VecDeque::from_iter(scripted));
        let server = HttpMock::start(move |request| {
            if !is_for_lease(&request) {
                return response(200, json!({"kind": "APIResourceList"}));
            }
            scripted.lock().unwrap().pop_front().unwrap_or_else(|| {
                let Ok(mut sent) = serde_json::from_str::<Value>(request.body()) else { return missing() };
                (sent["metadata"]["uid"], sent["metadata"]["resourceVersion"]) = ("1".into(), "1".into());
                response(201, sent)
            })
        });
        let (directory, cluster) = (TempDir::new().unwrap(), format!("server: 'http://{}'", server.addr()));
        let url = url_of(directory.path(), &kubeconfig(&cluster, "")) + "&timeout=30s";
        Self { url, server, _directory: directory }
    }

    /// The methods of the requests for a Lease since the last call.
    fn methods(&self) -> Vec<String> {
        let requests = self.server.take_requests().into_iter().filter(is_for_lease);
        requests.map(|request| request.method().to_string()).collect()
    }
}

fn is_for_lease(request: &Request) -> bool {
    request.uri().path().contains("/leases/")
}

fn missing() -> Response {
    response(404, json!({"kind": "Status", "details": {"kind": "leases"}}))
}

fn throttled(seconds: &str) -> Response {
    response_with(429, &[("retry-after", seconds)], "")
}

#[tokio::test]
async fn a_throttled_request_is_repeated() {
    let mock = Mock::start([throttled("0"), missing(), throttled("0")]);
    token(&open(&mock.url).await.join_one(claim("a", 1)).await);
    assert_eq!(mock.methods(), ["GET", "GET", "PUT", "PUT"]);
}

#[tokio::test]
async fn a_request_is_not_retried_before_retry_after() {
    let mock = Mock::start([missing(), throttled("60")]);
    let error = open(&mock.url).await.try_join(claim("a", 1)).await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("throttling"), "{error:?}");
    assert_eq!(error.outcome(), Outcome::NotApplied);
    assert_eq!(mock.methods(), ["GET", "PUT"]);
}

#[tokio::test]
async fn a_proxys_response_is_not_taken_for_a_free_lock() {
    for reply in [response(404, "<html>"), response(200, "{}")] {
        let mock = Mock::start([reply]);
        token(&open(&mock.url).await.join_one(claim("a", 1)).await);
        assert_eq!(mock.methods(), ["GET", "GET", "PUT"]);
    }
}

#[tokio::test]
async fn a_lease_without_a_version_is_not_written() {
    let mock = Mock::start([response(200, json!({"kind": "Lease", "metadata": {"name": "a"}}))]);
    let error = open(&mock.url).await.try_join(claim("a", 1)).await.unwrap_err();
    assert!(error.to_string().contains("not from a Kubernetes API server"), "{error:?}");
    assert_eq!(mock.methods(), ["GET"]);
}

#[tokio::test]
async fn a_write_stripped_by_a_webhook_grants_no_lock() {
    let stripped = json!({"kind": "Lease", "metadata": {"name": "a", "uid": "1", "resourceVersion": "1"}});
    let mock = Mock::start([missing(), response(201, stripped)]);
    let error = open(&mock.url).await.try_join(claim("a", 1)).await.unwrap_err();
    assert!(error.to_string().contains("mutating admission webhook"), "{error:?}");
}

#[tokio::test]
async fn a_denial_is_final_only_if_a_ready_server_repeats_it() {
    let denial = || response(403, json!({"kind": "Status", "message": "User \"app\" cannot get"}));
    let mock = Mock::start([]);
    (0..4).for_each(|_| mock.server.reply(denial()));
    let engine = open(&mock.url).await;
    // The server has loaded its cluster roles, which allow discovery, but not the namespace's roles.
    for _ in 0..2 {
        [denial(), response(200, ""), response(500, "")]
            .into_iter()
            .for_each(|reply| mock.server.reply(reply));
    }
    token(&engine.join_one(claim("a", 1)).await);

    let mock = Mock::start([denial(), denial()]);
    assert_eq!(open(&mock.url).await.try_join(claim("a", 1)).await.unwrap_err().kind(), ErrorKind::Denied);
}

#[tokio::test]
async fn a_rate_limited_acquisition_names_the_rate_option() {
    let mock = Mock::start([]);
    let client = client(&format!("{}&rate=4", mock.url), Duration::from_secs(60)).await;
    let locks: Vec<_> = (0..40).map(|n| client.mutex(&format!("lock-{n}")).unwrap()).collect();
    let results = join_all(locks.iter().map(async |lock| lock.try_lock().await.if_free())).await;
    let error = results.last().unwrap().as_ref().unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("raise `rate`"), "{error:?}");
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn holds_survive_real_throttling() {
    let cluster = Kubernetes::start().unwrap();
    let engine = &open(&cluster.url()).await;
    let claims: Vec<_> = (1..=8).map(|id| claim(&format!("lock-{id}"), id)).collect();
    let tokens = join_all(claims.iter().map(async |claim| token(&engine.join_one(claim).await))).await;
    // A priority level with no concurrency shares makes the server reject a request while another one is running.
    cluster
        .apply(
            "---\n{apiVersion: v1, kind: List, items: [
               {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, metadata: {name: none},
                spec: {type: Limited, limited: {nominalConcurrencyShares: 0, borrowingLimitPercent: 0, limitResponse: {type: Reject}}}},
               {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: FlowSchema, metadata: {name: none},
                spec: {matchingPrecedence: 5, priorityLevelConfiguration: {name: none}, rules: [{
                  subjects: [{kind: User, user: {name: locker}}],
                  resourceRules: [{apiGroups: ['*'], resources: [leases], verbs: ['*'], namespaces: ['*']}]}]}}]}",
        )
        .unwrap();
    until("the server has throttled", async || {
        let renew =
            async |claim: &Claim| token(&ask(async || engine.try_refresh(claim, claim.ttl).await).await);
        assert_eq!(join_all(claims.iter().map(renew)).await, tokens);
        let metrics = cluster.api("GET", "/metrics", "").unwrap().body;
        metrics.contains(r#"apiserver_flowcontrol_rejected_requests_total{flow_schema="none""#)
    })
    .await;
}
