//! `examine` on servers that are misconfigured on purpose.

use leasehold_core::examine::Severity::{Fine, Unknown, Unsafe, Warning};
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::findings::Findings;

use crate::support::*;

async fn examine(url: &str) -> Findings {
    Findings::of_new(&open(url).await).await
}

#[tokio::test]
async fn low_limits_and_a_second_cluster_are_found() {
    let limits = "limits { http_max_conns_per_client = 30, txn_max_req_len = 100000, rpc_rate = 5000 }";
    let low = Server::builder().option(limits).option(r#"session_ttl_min = "20s""#).start().unwrap();
    let findings = examine(&format!("{}?timeout=60s&lock_delay=0s", low.url())).await;
    for setting in ["http_max_conns_per_client", "txn_max_req_len", "rpc_rate", "session_ttl_min"] {
        findings.has("limits", Warning, setting);
    }
    findings.has("persistence", Warning, "`-dev`").has("lock-delay", Warning, "two holders");

    let usual = Server::start().unwrap();
    examine(&format!("{}?timeout=60s", usual.url()))
        .await
        .has("limits", Fine, "room for about 66 busy clients")
        .passes(&["limits", "lock-delay", "lock-space", "rights"]);
    let both = format!("consul://{},{}?timeout=60s", usual.addr(), low.addr());
    examine(&both).await.has("lock-space", Unsafe, "different clusters");
    low.kill().unwrap();
    examine(&both).await.has("replication", Warning, &format!("{} cannot serve", low.addr()));
}

#[tokio::test]
async fn missing_permissions_and_other_prefixes_are_found() {
    let server = Server::builder().tokens().start().unwrap();
    let secret = server.token(documented_policy()).unwrap();
    let url = |prefix| format!("consul://:{secret}@{}?timeout=60s&prefix={prefix}", server.addr());
    let holder = open(&url("locks/")).await;
    token(&holder.join_one(&claim("m", 1)).await);
    until("its session listens", async || !server.keys("locks/.leasehold/").unwrap().is_empty()).await;
    examine(&url("locks/")).await.has("limits", Unknown, "`agent`").passes(&["lock-space", "rights"]);
    examine(&url("b/")).await.has("rights", Warning, r#"on `key_prefix "b/"`"#).has(
        "lock-space",
        Unknown,
        "`read`",
    );
    examine(&format!("{}?timeout=60s&prefix=b/", server.url())).await.has(
        "lock-space",
        Warning,
        "another prefix",
    );
    examine(&format!("consul://{}?timeout=60s", server.addr())).await.has("rights", Unknown, "no token");
}
