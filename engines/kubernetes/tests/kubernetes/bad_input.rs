//! URLs and kubeconfigs that are refused before a request is sent.

use crate::{kubeconfig, refused, url_of};

/// A placeholder address. Every case fails before a request is sent to it.
const SERVER: &str = "server: 'https://127.0.0.1:1'";

#[tokio::test]
async fn a_wrong_url_is_refused_with_a_remedy() {
    for (url, words) in [
        ("kubernetes://Locks", "lower-case letters"),
        ("kubernetes://locks/more", "lower-case letters"),
        ("kubernetes://api.example.com:6443", "come from the pod's account or a kubeconfig"),
        ("kubernetes://locks?rate=0", "as in `rate=20`"),
        ("kubernetes://locks?rate=fast", "as in `rate=20`"),
        ("kubernetes://locks?takeover_margin=10ms", "takeover_margin=1s"),
        ("kubernetes://locks?takeover_margin=none", "takeover_margin=off"),
        ("kubernetes://locks?context=", "`context` is empty"),
        ("kubernetes://locks?contxt=a", "`context`"),
        ("kubernetes://locks?service_account=a&context=b", "remove one"),
        ("kubernetes://locks?service_account=a", "outside a pod, use a kubeconfig"),
        ("kubernetes://locks?kubeconfig=/missing", "cannot read the kubeconfig `/missing`"),
        ("kubernetes://locks", "?kubeconfig=FILE"),
    ] {
        let error = refused(url).await;
        assert!(error.contains(words), "{url}: {error}");
    }
}

#[tokio::test]
async fn a_wrong_kubeconfig_is_refused_without_quoting_its_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let user = |fields: &str| kubeconfig(SERVER, fields);
    let plugin = |fields: &str| user(&format!("exec: {{apiVersion: v1, {fields}}}"));
    for (text, words) in [
        (String::new(), "no `current-context`"),
        ("token: 'hunter2".to_owned(), "not valid YAML at line"),
        (user("").replacen("test", "tset", 1), "no context `tset`"),
        (kubeconfig("server: 'ftp://hunter2@a'", ""), "https://HOST:PORT"),
        (kubeconfig("server: 'http://cluster.invalid'", "token: hunter2"), "would expose the user's token"),
        (kubeconfig(&format!("{SERVER}, proxy-url: 'http://u:hunter2@a'"), ""), "`proxy-url`"),
        (
            kubeconfig(&format!("{SERVER}, certificate-authority-data: aHVudGVyMg=="), ""),
            "`certificate-authority-data` as a certificate",
        ),
        (user("token: \"hunter2\\nmore\""), "several lines"),
        (user("tokenFile: missing"), "cannot read the token file"),
        (user("username: a, password: hunter2"), "use a token"),
        (user("as: admin"), "without impersonation"),
        (user("auth-provider: {name: oidc}"), "use an `exec` plug-in"),
        (user("client-key-data: aHVudGVyMg=="), "add the other"),
        (user("client-certificate-data: 'hunter2!', client-key-data: aaaa"), "not base64"),
        (plugin("command: ./missing, installHint: get it here"), "get it here"),
        (plugin("command: sh, args: [-c, 'echo hunter2; echo log in first >&2; exit 3']"), "log in first"),
        (plugin("command: echo, args: [hunter2]"), "did not print a valid `ExecCredential`"),
        (plugin("command: echo, interactiveMode: Always"), "needs a terminal"),
    ] {
        let error = refused(&url_of(directory.path(), &text)).await;
        assert!(error.contains(words) && !error.contains("hunter2"), "{text}\n{error}");
    }
}
