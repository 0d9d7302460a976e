//! Set-ups that work for kubectl. Each must either work for the engine too, or be refused with an error that names the
//! unsupported key.

use std::fs;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use leasehold_testkit::events::ask;
use leasehold_testkit::kubernetes::{Kubernetes, NAMESPACE, User, leases};
use leasehold_testkit::requests::{One, token};
use serde_json::{Value, json};

use crate::{claim, kubeconfig, try_open_with, url_of};

const CA: &str = "certificate-authority: ca.pem";
const TOKEN: &str = "token: locker-token";
/// A self-signed certificate that is marked as a CA, as `openssl req -x509` creates it.
const SELF_SIGNED: &str = "req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=own -addext subjectAltName=DNS:own.test";

/// A user whose plug-in runs `script`, and then prints `status`.
fn plugin(version: &str, script: &str, status: &Value) -> String {
    let version = format!("client.authentication.k8s.io/{version}");
    let output = json!({"apiVersion": version, "kind": "ExecCredential", "status": status}).to_string();
    let exec = json!({
        "apiVersion": version, "command": "sh", "args": ["-ec", format!("{script}\nprintf %s \"$OUTPUT\"")],
        "env": [{"name": "OUTPUT", "value": output}], "interactiveMode": "IfAvailable", "provideClusterInfo": true,
    });
    format!("exec: {exec}")
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver and kubectl"]
async fn kubectl_setups_work_or_fail_naming_the_unsupported_key() {
    let directory = tempfile::tempdir().unwrap();
    let own = directory.path().display();
    assert!(
        Command::new("openssl")
            .args(SELF_SIGNED.split(' '))
            .current_dir(&directory)
            .output()
            .unwrap()
            .status
            .success()
    );
    let cluster =
        Kubernetes::builder().option("tls-sni-cert-key", &format!("{own}/cert,{own}/key")).start().unwrap();
    fs::write(cluster.folder().join("token"), "locker-token\n").unwrap();
    let read = |file: &str| fs::read_to_string(cluster.folder().join(file)).unwrap();
    let inline = |key: &str, file: &str| format!("{key}-data: {}", STANDARD.encode(read(file)));
    let server = |fields: &str| format!("server: '{}/', {fields}", cluster.endpoint());
    let trusting = |fields: &str| kubeconfig(&server(fields), TOKEN);
    let user = |fields: &str| kubeconfig(&server(CA), fields);
    let issued = json!({"token": "locker-token", "expirationTimestamp": "2999-01-01T00:00:00.5+02:00"});
    let running = |script: &str| user(&plugin("v1", script, &issued));
    let identity = json!({"clientCertificateData": read("client.pem"), "clientKeyData": read("client.key")});
    let own_ca = inline("certificate-authority", &format!("{own}/cert"));
    let json = cluster.ctl(["config", "view", "--flatten", "-o", "json"]).unwrap();

    let working = [
        ("json", json.replace("    ", "\t")),
        ("windows", format!("\u{feff}{}", user(TOKEN).replace('\n', "\r\n"))),
        ("inline-ca", trusting(&inline("certificate-authority", "ca.pem"))),
        ("self-signed", trusting(&format!("tls-server-name: own.test, certificate-authority: {own}/cert"))),
        ("self-signed-inline", trusting(&format!("tls-server-name: own.test, {own_ca}"))),
        ("unverified", trusting("insecure-skip-tls-verify: yes")),
        ("token-file", user("tokenFile: token")),
        (
            "mixed-identity",
            user(&format!("client-certificate: client.pem, {}", inline("client-key", "client.key"))),
        ),
        ("plugin-identity", user(&plugin("v1beta1", "", &identity))),
        ("plugin-cluster-info", running("echo $KUBERNETES_EXEC_INFO | grep -q 127.0.0.1")),
        ("plugin-noisy", running("head -c 2000000 /dev/zero >&2")),
        ("plugin-child", running(&format!("(while [ -d {own} ]; do sleep 1; done) >/dev/null &"))),
    ];
    let refused = [
        ("`as`", user("token: admin-token, as: locker")),
        ("`certificate-authority`", trusting("certificate-authority: server.pem")),
        ("`<<`", user("<<: {token: locker-token}")),
    ];
    let working = working.map(|(name, text)| (name, text, true));
    for (name, text, works) in working.into_iter().chain(refused.map(|(name, text)| (name, text, false))) {
        let url = url_of(cluster.folder(), &text);
        let mut kubectl = cluster.ctl_command(User::Nobody).unwrap();
        kubectl.env("KUBECONFIG", cluster.folder().join("kubeconfig")).args([
            "get",
            "--raw",
            &leases(NAMESPACE),
        ]);
        assert!(kubectl.stderr(Stdio::null()).output().unwrap().status.success(), "kubectl: {name}");
        match try_open_with(&url, &[]).await {
            Ok(engine) => {
                assert!(works, "{name}");
                token(&engine.join_one(claim(name, 1)).await);
            }
            Err(error) => assert!(!works && error.to_string().contains(name), "{name}: {error}"),
        }
    }

    // Every error during a restart is transient.
    cluster.kill().unwrap();
    cluster.launch().unwrap();
    token(&ask(async || try_open_with(&cluster.url(), &[]).await?.try_join(claim("restart", 1)).await).await);
}
