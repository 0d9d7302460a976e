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
        ("hunter2: a\nhunter2: b".to_owned(), "at line 2: a key is repeated"),
        ("a:\n\tb: hunter2".to_owned(), "tab"),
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
        (plugin("command: yes, args: [hunter2]"), "printed more than 1 MiB"),
        (plugin("command: echo, interactiveMode: Always"), "needs a terminal"),
    ] {
        let error = refused(&url_of(directory.path(), &text)).await;
        assert!(error.contains(words) && !error.contains("hunter2"), "{text}\n{error}");
    }
}

/// The error of a kubeconfig that has been read whole. Its user's token file is missing, so that nothing is sent.
const WAS_READ: &str = "cannot read the token file";

#[tokio::test]
async fn a_kubeconfig_is_read_up_to_its_limits() {
    let directory = tempfile::tempdir().unwrap();
    let aliases = |levels: usize, copies: usize, first: &str| -> String {
        let level = |n: usize| format!("a{n}: &a{n} [{}]\n", format!("*a{},", n - 1).repeat(copies));
        format!("a0: &a0 {first}\n") + &(1..=levels).map(level).collect::<String>()
    };
    let nested = |depth: usize| format!("unused:\n{}x\n", "- ".repeat(depth));
    for (more, words) in [
        (aliases(4, 10, "x"), WAS_READ),
        (aliases(9, 10, "x"), "more than 500000 values"),
        (aliases(3, 10, &"x".repeat(20_000)), "or 16 MiB"),
        (aliases(63, 1, "x"), WAS_READ),
        (aliases(64, 1, "x"), "more than 64 levels deep"),
        (nested(63), WAS_READ),
        (nested(100_000), "more than 64 levels deep at line 6"),
        ("#".repeat(16 << 20), "limit of 16 MiB"),
        ("# \0".to_owned(), "line 5, column 3 has a NUL byte"),
    ] {
        let text = kubeconfig(SERVER, "tokenFile: missing") + &more;
        let error = refused(&url_of(directory.path(), &text)).await;
        assert!(error.contains(words), "{words}: {error}");
    }
}

#[tokio::test]
async fn a_kubeconfig_that_powershell_saved_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let url = url_of(directory.path(), "");
    let text = format!("\u{feff}{}", kubeconfig(SERVER, "tokenFile: missing").replace('\n', "\r\n"));
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(directory.path().join("kubeconfig"), bytes).unwrap();
    let error = refused(&url).await;
    assert!(error.contains(WAS_READ), "{error}");
}
