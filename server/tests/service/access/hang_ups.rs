//! Requests whose sender has closed the connection before the service reads them.

use serde_json::{Value, json};

use super::raw::{connect, head, post};
use crate::support::{Http, Service, eventually};

async fn await_holder(http: &Http, name: &str, is_expected: impl Fn(&Value) -> bool) {
    eventually(async || is_expected(&http.show(name).await["holders"][0]).then_some(())).await;
}

#[tokio::test]
async fn renewal_release_and_unlock_complete_after_a_disconnect() {
    let service = Service::start().await;
    let http = &service.http;
    for name in ["renew", "batch/refresh", "release", "batch/leave", "unlock", "remove"] {
        let held = http.hold(name).await;
        let (key, token, id) = (&held["key"], &held["token"], &http.show(name).await["holders"][0]["id"]);
        let body = match name {
            "renew" => json!({"name": name, "key": key, "token": token, "ttl_ms": 3_600_000}),
            "batch/refresh" => json!({"claims": [{"name": name, "key": key, "ttl_ms": 3_600_000}]}),
            "release" => json!({"name": name, "key": key}),
            "batch/leave" => json!({"claims": [{"name": name, "key": key, "manner": "release"}]}),
            "unlock" => json!({"name": name, "token": token, "force": true}),
            _ => json!({"name": name, "id": id, "force": true}),
        };
        drop(connect(&service, &post(&format!("/v1/{name}"), "", &body)));
        match name {
            "renew" | "batch/refresh" => {
                await_holder(http, name, |holder| holder["ttl_left_ms"].as_u64() > Some(600_000)).await;
            }
            _ => await_holder(http, name, Value::is_null).await,
        }
    }
}

#[tokio::test]
async fn pipelined_releases_apply_but_a_truncated_one_does_not() {
    let service = Service::start().await;
    let (http, names) = (&service.http, ["a", "b", "c", "d"]);
    let kept = http.hold("kept").await;
    let body = json!({"name": "kept", "key": kept["key"]}).to_string();
    drop(connect(&service, &(head("/v1/release", "", body.len() + 1) + &body)));
    let mut requests = String::new();
    for name in names {
        requests += &post("/v1/release", "", &json!({"name": name, "key": http.hold(name).await["key"]}));
    }
    drop(connect(&service, &requests));
    for name in names {
        await_holder(http, name, Value::is_null).await;
    }
    http.renew("kept", &kept).await.expect(200);
}
