//! Throttling, and the responses of something that is not an API server.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;

use futures_util::future::join_all;
use leasehold_core::{Claim, Outcome};
use leasehold_testkit::events::{ask, until};
use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::requests::{One, token};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{claim, kubeconfig, open, url_of};

/// A server on which every Lease is missing and every write succeeds, unless a response is scripted.
struct Mock {
    url: String,
    state: Arc<Mutex<State>>,
    _directory: TempDir,
}

#[derive(Default)]
struct State {
    /// The status, with any further header lines, and the body of the next responses to requests for a Lease.
    scripted: VecDeque<(&'static str, String)>,
    methods: Vec<String>,
}

impl Mock {
    fn start(scripted: impl IntoIterator<Item = (&'static str, String)>) -> Self {
        let (listener, directory) = (TcpListener::bind("127.0.0.1:0").unwrap(), TempDir::new().unwrap());
        let server = format!("server: 'http://{}'", listener.local_addr().unwrap());
        let state =
            Arc::new(Mutex::new(State { scripted: scripted.into_iter().collect(), ..State::default() }));
        let shared = state.clone();
        thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let mut reader = BufReader::new(&client);
                let head: Vec<_> = reader
                    .by_ref()
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty())
                    .collect();
                let Some(request) = head.first() else { continue };
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let sent = serde_json::from_reader(reader.take(length.unwrap_or(0))).unwrap_or_default();
                let (status, body) = shared.lock().unwrap().respond(request, sent);
                let head =
                    format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}", body.len());
                // The client may have given up.
                let _ = write!(client, "{head}\r\n\r\n{body}");
            }
        });
        let url = url_of(directory.path(), &kubeconfig(&server, "")) + "&timeout=30s";
        Self { url, state, _directory: directory }
    }

    fn methods(&self) -> Vec<String> {
        self.state.lock().unwrap().methods.clone()
    }
}

impl State {
    fn respond(&mut self, request: &str, mut sent: Value) -> (&'static str, String) {
        if !request.contains("/leases/") {
            return ("200 OK", json!({"kind": "APIResourceList"}).to_string());
        }
        self.methods.push(request[..3].to_owned());
        self.scripted.pop_front().unwrap_or_else(|| {
            if sent.is_null() {
                return missing();
            }
            (sent["metadata"]["uid"], sent["metadata"]["resourceVersion"]) = ("1".into(), "1".into());
            ("201 Created", sent.to_string())
        })
    }
}

fn missing() -> (&'static str, String) {
    ("404 Not Found", json!({"kind": "Status", "details": {"kind": "leases"}}).to_string())
}

#[tokio::test]
async fn a_throttled_request_is_repeated() {
    let throttled = || ("429 Too Many Requests\r\nretry-after: 0", String::new());
    let mock = Mock::start([throttled(), missing(), throttled()]);
    token(&open(&mock.url).await.join_one(claim("a", 1)).await);
    assert_eq!(mock.methods(), ["GET", "GET", "PUT", "PUT"]);
}

#[tokio::test]
async fn a_request_is_not_repeated_within_the_pause_that_the_server_asks_for() {
    let mock = Mock::start([missing(), ("429 Too Many Requests\r\nretry-after: 60", String::new())]);
    let error = open(&mock.url).await.try_join(claim("a", 1)).await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("throttling"), "{error:?}");
    assert_eq!(error.outcome(), Outcome::NotApplied);
    assert_eq!(mock.methods(), ["GET", "PUT"]);
}

#[tokio::test]
async fn a_proxys_response_is_not_taken_for_a_free_lock() {
    for response in [("404 Not Found", "<html>".into()), ("200 OK", "{}".into())] {
        let mock = Mock::start([response]);
        token(&open(&mock.url).await.join_one(claim("a", 1)).await);
        assert_eq!(mock.methods(), ["GET", "GET", "PUT"]);
    }
}

#[tokio::test]
async fn a_lease_without_a_version_is_not_written() {
    let mock = Mock::start([("200 OK", json!({"kind": "Lease", "metadata": {"name": "a"}}).to_string())]);
    let error = open(&mock.url).await.try_join(claim("a", 1)).await.unwrap_err();
    assert!(error.to_string().contains("not from a Kubernetes API server"), "{error:?}");
    assert_eq!(mock.methods(), ["GET"]);
}

#[tokio::test]
async fn a_write_that_a_webhook_has_stripped_grants_nothing() {
    let stripped = json!({"kind": "Lease", "metadata": {"name": "a", "uid": "1", "resourceVersion": "1"}});
    let mock = Mock::start([missing(), ("201 Created", stripped.to_string())]);
    let error = open(&mock.url).await.try_join(claim("a", 1)).await.unwrap_err();
    assert!(error.to_string().contains("mutating admission webhook"), "{error:?}");
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn holds_survive_real_throttling() {
    let cluster = Kubernetes::start().unwrap();
    let engine = &open(&cluster.url()).await;
    let claims: Vec<_> = (1..=8).map(|id| claim(&format!("lock-{id}"), id)).collect();
    let tokens = join_all(claims.iter().map(async |claim| token(&engine.join_one(claim).await))).await;
    // A priority level without seats rejects a request while another one runs.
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
