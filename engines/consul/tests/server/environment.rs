//! Consul's environment variables and the TLS modes, against a server that requires a token and a client certificate.

use leasehold_consul::Consul;
use leasehold_core::{Engine, Env, ErrorKind, Result};
use leasehold_testkit::consul::Consul as Server;

use crate::support::*;

async fn open_with(url: &str, variables: &[(&str, &str)]) -> Result<Consul> {
    leasehold_consul::open(config(&format!("{url}timeout=2m"), variables)?, Env::system()).await
}

fn warns(engine: &Consul, words: &str) -> bool {
    engine.info().warnings.iter().any(|warning| warning.contains(words))
}

#[tokio::test]
async fn variables_complete_a_url_unless_they_are_meant_for_another_cluster() {
    let server = Server::builder().tokens().tls().start().unwrap();
    let rules = ["key", "session", "node"].map(|kind| format!(r#"{kind}_prefix "" {{ policy = "write" }}"#));
    let secret = server.token(&rules.join(" ")).unwrap();
    let [ca, cert, key] =
        ["ca.pem", "client.pem", "client.key"].map(|file| server.folder().join(file).display().to_string());
    let (plain, tls) = (server.addr(), server.tls_addr());
    let address = format!("https://{tls}");
    let variables = [
        ("CONSUL_HTTP_ADDR", &*address),
        ("CONSUL_HTTP_TOKEN", &*secret),
        ("CONSUL_CACERT", &*ca),
        ("CONSUL_CLIENT_CERT", &*cert),
        ("CONSUL_CLIENT_KEY", &*key),
    ];
    for (id, (url, warning)) in (1..).zip([
        ("consul://?".to_owned(), None),
        (format!("consuls://{tls}?"), None),
        (format!("consul://{address}?tls_server_name=localhost&"), None),
        (format!("consuls://{tls}?tls_server_name=other&sslmode=verify-ca&"), None),
        (format!("consuls://{tls}?tls_server_name=other&sslmode=no-verify&"), Some("not verified")),
        (format!("consul://{plain}?sslmode=disable&"), Some("CONSUL_HTTP_ADDR")),
    ]) {
        let engine = open_with(&url, &variables).await.unwrap();
        token(&engine.join_one(&claim(&format!("m{id}"), id)).await);
        assert!(warning.map_or_else(|| !warns(&engine, "CONSUL_"), |words| warns(&engine, words)), "{url}");
        assert!(!format!("{engine:?} {:?}", engine.info()).contains(&secret), "{url}");
    }

    let error = open_with(&format!("consuls://{tls}?tls_server_name=other&"), &variables).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    assert!(error.to_string().contains("`tls_server_name=`"), "{error}");

    let error = open_with(&format!("consul://{plain}?"), &variables).await.unwrap_err();
    assert!(error.to_string().contains("CONSUL_HTTP_ADDR demands stricter TLS"), "{error}");

    // Variables that are meant for another cluster are dropped with a warning.
    let complete = format!("{}&token={secret}&", server.tls_url());
    let engine = open_with(&complete, &[("CONSUL_TLS_SERVER_NAME", "other")]).await.unwrap();
    assert!(warns(&engine, "connected without CONSUL_TLS_SERVER_NAME"), "{:?}", engine.info());
    token(&engine.join_one(&claim("m", 1)).await);
    let unknown = "00000000-0000-0000-0000-00000000000f";
    let engine = open_with(&format!("consul://{plain}?"), &[("CONSUL_HTTP_TOKEN", unknown)]).await.unwrap();
    assert!(warns(&engine, "connected without CONSUL_HTTP_TOKEN"), "{:?}", engine.info());
    let anonymous = engine.try_join(&claim("m", 2)).await.unwrap_err();
    assert!(anonymous.to_string().contains("Permission denied"), "{anonymous}");
}
