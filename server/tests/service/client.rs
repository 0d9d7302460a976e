//! Helpers that acquire, renew and release locks over HTTP.

use serde_json::{Value, json};

use crate::support::{Answer, Http, new_key, within};

impl Http {
    /// Takes a free mutex.
    pub(crate) async fn hold(&self, name: &str) -> Value {
        self.post("/v1/acquire", json!({"name": name, "ttl_ms": self.ttl_ms})).await.expect(200)
    }

    /// Repeats an acquire request until it is granted. It adds a key and a wait if the request has none.
    pub(crate) async fn wait_for(&self, mut request: Value) -> Value {
        let fields = request.as_object_mut().unwrap();
        fields.entry("key").or_insert_with(|| new_key().into());
        fields.entry("wait_ms").or_insert(25_000.into());
        within(async {
            loop {
                let answer = self.post("/v1/acquire", request.clone()).await;
                if answer.status != 202 {
                    return answer.expect(200);
                }
            }
        })
        .await
    }

    pub(crate) async fn renew(&self, name: &str, held: &Value) -> Answer {
        let (key, home, token) = (&held["key"], &held["home"], &held["token"]);
        self.post(
            "/v1/renew",
            json!({"name": name, "key": key, "home": home, "token": token, "ttl_ms": self.ttl_ms}),
        )
        .await
    }

    pub(crate) async fn release(&self, name: &str, held: &Value) -> Answer {
        self.post("/v1/release", json!({"name": name, "key": held["key"], "home": held["home"]})).await
    }
}
