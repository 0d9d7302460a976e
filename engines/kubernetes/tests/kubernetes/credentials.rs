//! Each way to log in, and its rotation while a lock is held.

use std::fs;

use leasehold_core::ErrorKind;
use leasehold_core::examine::Severity;
use leasehold_testkit::events::until;
use leasehold_testkit::findings::{Findings, assert_finds};
use leasehold_testkit::kubernetes::{Kubernetes, NAMESPACE, User, VERBS};
use leasehold_testkit::requests::{One, token};
use serde_json::json;

use crate::{claim, kubeconfig, open, refused, try_open_with, url_of};

/// The URL for a user with these fields. Paths are relative to the server's directory.
fn url_as(cluster: &Kubernetes, user: &str) -> String {
    let fields = format!("server: '{}', certificate-authority: ca.pem", cluster.endpoint());
    url_of(cluster.folder(), &kubeconfig(&fields, user))
}

/// Recreates the service account, and waits until the server rejects its old token. Returns a new token.
async fn invalidate(cluster: &Kubernetes, old: &str) -> String {
    for verb in ["delete", "create"] {
        cluster.ctl([verb, "serviceaccount", "locker"]).unwrap();
    }
    until("the old token is rejected", async || cluster.ctl(["--token", old, "get", "--raw=/api"]).is_err())
        .await;
    cluster.token(NAMESPACE, "locker").unwrap()
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn a_hold_survives_rotation_of_pod_and_plugin_tokens() {
    let cluster = Kubernetes::start().unwrap();
    let account = cluster.service_account(NAMESPACE, "locker").unwrap();
    let port = cluster.port().to_string();
    let variables = [("KUBERNETES_SERVICE_HOST", "127.0.0.1"), ("KUBERNETES_SERVICE_PORT", &port)];
    let url = format!("kubernetes://?service_account={}", account.display());
    let pod = try_open_with(&url, &variables).await.unwrap();
    let script = r#"echo "$KUBERNETES_EXEC_INFO" >> "$1/runs"; printf '{"status": {"token": "%s"}}' "$(cat "$1/token")""#;
    let exec = json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "sh", "args": ["-c", script, "sh", account]});
    let plugin = open(&url_as(&cluster, &format!("exec: {exec}"))).await;
    let (a, b) = (claim("a", 1), claim("b", 2));
    let tokens = [token(&pod.join_one(&a).await), token(&plugin.join_one(&b).await)];
    assert!(cluster.lease(NAMESPACE, "a").unwrap().is_some());

    let new = invalidate(&cluster, &fs::read_to_string(account.join("token")).unwrap()).await;
    fs::write(account.join("token"), new).unwrap();
    assert_eq!([token(&pod.look(&a).await), token(&plugin.look(&b).await)], tokens);
    let runs = fs::read_to_string(account.join("runs")).unwrap();
    assert_eq!(runs.matches(r#""interactive":false"#).count(), 2, "{runs}");
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn a_plugin_runs_again_before_its_credentials_expire() {
    let cluster = Kubernetes::start().unwrap();
    let (certificate, key) = cluster.certificates().client();
    let [certificate, key] = [certificate, key].map(|path| fs::read_to_string(path).unwrap());
    let status =
        json!({"clientCertificateData": certificate, "clientKeyData": key, "expirationTimestamp": "SOON"});
    fs::write(cluster.folder().join("issued"), json!({"status": status}).to_string()).unwrap();
    let script = r#"cd "$1" && echo >> runs && sed "s/\"SOON\"/\"$(TZ=XXX-2 date -d '3 seconds' -Iseconds)\"/" issued"#;
    let exec = json!({"apiVersion": "v1", "command": "sh", "args": ["-c", script, "sh", cluster.folder()]});
    let (engine, held) = (open(&url_as(&cluster, &format!("exec: {exec}"))).await, claim("a", 1));
    let first = token(&engine.join_one(&held).await);
    until("the plug-in has run three times", async || {
        assert_eq!(token(&engine.look(&held).await), first);
        fs::read_to_string(cluster.folder().join("runs")).unwrap().len() >= 3
    })
    .await;
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn client_certificates_work_and_login_errors_name_the_cause() {
    let cluster = Kubernetes::start().unwrap();
    let files = cluster.kubeconfig(User::Certificate);
    let inline =
        cluster.ctl_command(User::Certificate).unwrap().args(["config", "view", "--flatten"]).output();
    fs::create_dir_all(cluster.folder().join(".kube")).unwrap();
    fs::write(cluster.folder().join(".kube/config"), inline.unwrap().stdout).unwrap();
    let list = format!("/missing:{}", files.display());
    for (variable, name) in
        [(("KUBECONFIG", &*list), "a"), (("HOME", cluster.folder().to_str().unwrap()), "b")]
    {
        token(&try_open_with("kubernetes://", &[variable]).await.unwrap().join_one(claim(name, 1)).await);
        assert!(cluster.lease(NAMESPACE, name).unwrap().is_some());
    }

    assert!(refused(&url_as(&cluster, "token: wrong")).await.contains("rejected the credentials"));
    assert!(refused(&url_as(&cluster, "")).await.contains("got no credentials"));
    let with = |fields: &str| {
        let fields = format!("server: '{}', {fields}", cluster.endpoint());
        url_of(cluster.folder(), &kubeconfig(&fields, "token: locker-token"))
    };
    assert!(refused(&with("certificate-authority: client.pem")).await.contains("`certificate-authority`"));
    let misnamed = with("certificate-authority: ca.pem, tls-server-name: other.invalid");
    assert!(refused(&misnamed).await.contains("`tls-server-name`"));
    let unverified = open(&with("insecure-skip-tls-verify: true")).await;
    Findings::of_new(&unverified).await.has("tls", Severity::Warning, "not verified");
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn permission_errors_show_the_commands_that_grant_access() {
    let cluster = Kubernetes::start().unwrap();
    let engine = open(&cluster.url()).await;
    Findings::of_new(&engine).await.passes(&["lock-space", "clock", "rights", "namespace", "limits"]);
    for verb in VERBS {
        let others: Vec<_> = VERBS.into_iter().filter(|other| *other != verb).collect();
        cluster.grant(NAMESPACE, &others).unwrap();
        assert_finds(&engine, &[("rights", Severity::Warning, &format!("may not {verb} Leases"))]).await;
        match open(&cluster.url()).await.try_join(claim(verb, 1)).await {
            Ok(_) => assert!(["list", "watch"].contains(&verb), "{verb}"),
            Err(error) => assert!(error.to_string().contains("create role leasehold"), "{verb}: {error:?}"),
        }
    }

    cluster.ctl(["create", "namespace", "other"]).unwrap();
    let engine = open(&cluster.url().replace("//locks", "//other")).await;
    let error = engine.try_join(claim("a", 1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied);
    for command in error.to_string().split('`').filter_map(|quoted| quoted.strip_prefix("kubectl ")) {
        cluster.ctl(command.split(' ')).unwrap();
    }
    cluster.await_right("locker", "other", "create", true).unwrap();
    token(&engine.join_one(claim("a", 1)).await);
}
