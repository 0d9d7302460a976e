//! A service without tokens serves only the programs on its machine.

use serde_json::json;

use crate::support::Service;

#[tokio::test]
async fn only_loopback_hosts_are_served() {
    let service = Service::start().await;
    let status =
        async |host| service.http.send("GET", "/v1/info", &[("host", host)], String::new()).await.status;
    for host in ["localhost", "LOCALHOST:80", "localhost.", "127.0.0.1:80", "127.8.9.1", "[::1]", "[::1]:80"]
    {
        assert_eq!(status(host).await, 200, "{host}");
    }
    for host in ["example.test", "localhost.example.test", "127.0.0.1.example.test:80", "0.0.0.0", "[::]", ""]
    {
        assert_eq!(status(host).await, 403, "{host}");
    }
}

#[tokio::test]
async fn other_sites_and_proxies_are_refused() {
    let service = Service::start().await;
    let get = async |header| service.http.send("GET", "/v1/info", &[header], String::new()).await;
    let own = format!("http://{}", service.address);
    for header in [("origin", &*own), ("sec-fetch-site", "same-origin"), ("sec-fetch-site", "none")] {
        get(header).await.expect(200);
    }
    for (header, remedy) in [
        (("origin", "http://example.test"), "other sites"),
        (("origin", "http://127.0.0.1:1"), "other sites"),
        (("origin", "null"), "other sites"),
        (("sec-fetch-site", "cross-site"), "other sites"),
        (("sec-fetch-site", "same-site"), "other sites"),
        (("x-forwarded-for", "192.0.2.1"), "`--tokens FILE --behind-proxy`"),
        (("forwarded", "for=192.0.2.1"), "`--tokens FILE --behind-proxy`"),
    ] {
        let answer = get(header).await;
        assert!(answer.status == 403 && answer.text.contains(remedy), "{header:?}: {answer:?}");
    }
}

#[tokio::test]
async fn html_form_post_cannot_acquire_a_lock() {
    let service = Service::start().await;
    let body = json!({"name": "a"}).to_string();
    service.http.send("POST", "/v1/acquire", &[], body.clone()).await.expect(415);
    for kind in ["text/plain", "text/plain; application/json", "application/x-www-form-urlencoded"] {
        service.http.send("POST", "/v1/acquire", &[("content-type", kind)], body.clone()).await.expect(415);
    }
    service.http.hold("a").await;
}
