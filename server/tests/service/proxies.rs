//! Two replicas behind nginx and behind HAProxy, with the configurations in `server/`.

use std::net::SocketAddr;

use leasehold::ClaimRef;
use leasehold_core::{Refresh, Standing};
use leasehold_testkit::balancer::{Balancer, Kind};
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::redis::Redis;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::{Http, Service, eventually, new_key, within};
use crate::tokens::{ALL_RIGHTS, TokensFile};

const KINDS: [Kind; 2] = [Kind::Nginx, Kind::HaProxy];

struct Deployment {
    proxy: Balancer,
    replicas: [Option<Service>; 2],
    /// A client of the proxy.
    http: Http,
    engine: String,
    tokens: TokensFile,
    secret: String,
}

impl Deployment {
    async fn start(kind: Kind, engine: String) -> Self {
        let (proxy, tokens) = (Balancer::start(kind).unwrap(), TokensFile::new());
        let secret = tokens.grant("app", &[], ALL_RIGHTS);
        let [first, second] = proxy.replicas();
        let replicas = [replica(&engine, &tokens, first).await, replica(&engine, &tokens, second).await];
        let http = replicas[0].client_with(&secret).via(proxy.addr());
        eventually(async || (http.get("/readyz").await.status == 200).then_some(())).await;
        Self { proxy, replicas: replicas.map(Some), http, engine, tokens, secret }
    }

    async fn stop_replica(&mut self, nth: usize) {
        self.replicas[nth].take().unwrap().stop().await;
    }

    async fn start_replica(&mut self, nth: usize) {
        self.replicas[nth] = Some(replica(&self.engine, &self.tokens, self.proxy.replicas()[nth]).await);
    }

    /// A client of one replica.
    fn direct(&self, nth: usize) -> Http {
        self.http.via(self.proxy.replicas()[nth])
    }

    async fn client(&self) -> leasehold::Client {
        let url = format!("leasehold://{}?token={}", self.proxy.addr(), self.secret);
        leasehold::connect(&url).ttl(std::time::Duration::from_secs(600)).await.unwrap()
    }

    /// Sends a request to the proxy, and does not read the answer.
    async fn send(&self, path: &str, body: &Value) -> TcpStream {
        let (secret, body) = (&self.secret, body.to_string());
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: locks\r\nAuthorization: Bearer {secret}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(self.proxy.addr()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    async fn await_claims(&self, name: &str, holders: usize, waiters: usize) {
        let count = |claims: &Value| claims.as_array().map(Vec::len);
        eventually(async || {
            let lock = self.http.get(&format!("/v1/lock?name={name}")).await.json;
            ([count(&lock["holders"]), count(&lock["waiters"])] == [Some(holders), Some(waiters)])
                .then_some(())
        })
        .await;
    }
}

async fn replica(engine: &str, tokens: &TokensFile, address: SocketAddr) -> Service {
    Service::on(engine, |config| {
        (config.listen, config.tokens, config.behind_proxy) = (address, Some(tokens.path.clone()), true);
    })
    .await
}

/// Waits for a lock as the manual says: it repeats the request, with its `home`, and takes a new key if the claim has ended.
async fn wait(http: Http, name: &str) -> Value {
    let fresh = || json!({"name": name, "key": new_key(), "ttl_ms": http.ttl_ms, "wait_ms": 25_000});
    let mut request = fresh();
    loop {
        let headers = [("content-type", "application/json")];
        let answer = match http.try_send("POST", "/v1/acquire", &headers, request.to_string()).await {
            // If a stopping replica closes a reused connection, HAProxy closes the client's connection too. nginx answers 502
            // instead.
            Err(error) if !error.is_connect() => continue,
            answer => answer.unwrap(),
        };
        match answer.status {
            200 => return answer.json,
            202 => request["home"] = answer.json["home"].clone(),
            410 | 421 => request = fresh(),
            status => assert!(matches!(status, 502 | 503), "{answer:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs nginx and HAProxy"]
async fn portable_claims_outlast_a_rolling_restart() {
    for kind in KINDS {
        // Redis's clock is stopped, so that the waiters do not expire however slow the machine is.
        let redis = Redis::builder().fake_clock().start().unwrap();
        redis.stop_clock().unwrap();
        let mut deployment = Deployment::start(kind, redis.url()).await;
        let (http, client) = (deployment.http.clone(), deployment.client().await);
        let (held, guard) = (http.hold("m").await, client.mutex("own").unwrap().lock().await.unwrap());
        let first = tokio::spawn(wait(http.clone(), "m"));
        deployment.await_claims("m", 1, 1).await;
        let mutex = client.mutex("m").unwrap();
        let second = tokio::spawn(async move { mutex.lock().await });
        deployment.await_claims("m", 1, 2).await;

        let claim = ClaimRef { name: guard.name().clone(), id: guard.id() };
        let renewal = [Refresh { claim, ttl: std::time::Duration::from_secs(600), raise: None }];
        for nth in [0, 1, 0, 1] {
            deployment.stop_replica(nth).await;
            for _ in 0..4 {
                http.renew("m", &held).await.expect(200);
                let answers = client.engine().refresh(&renewal).await;
                assert!(matches!(answers[0], Ok(Standing::Held { .. })), "{kind:?}: {answers:?}");
            }
            deployment.start_replica(nth).await;
        }

        http.release("m", &held).await.expect(204);
        let first = within(first).await.unwrap();
        http.release("m", &first).await.expect(204);
        let second = within(second).await.unwrap().unwrap();
        assert!(second.token().get() > first["token"].as_u64().unwrap(), "{kind:?}");
        second.release().await.unwrap();
        deployment.await_claims("m", 0, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs nginx and HAProxy"]
async fn bound_claims_reach_their_replica_while_the_other_restarts() {
    for kind in KINDS {
        let etcd = Etcd::start().unwrap();
        let mut deployment = Deployment::start(kind, etcd.url()).await;
        let http = deployment.http.clone();
        for (stays, restarts) in [(0, 1), (1, 0)] {
            let name = ["first", "second"][stays];
            let ending = deployment.direct(restarts).hold(&format!("{name}-lost")).await;
            deployment.stop_replica(restarts).await;
            let held = wait(http.clone(), name).await;
            let waiter = tokio::spawn(wait(http.clone(), name));
            deployment.await_claims(name, 1, 1).await;
            http.renew(name, &held).await.expect(200);

            deployment.start_replica(restarts).await;
            eventually(async || (http.get("/v1/info").await.json["home"] != held["home"]).then_some(()))
                .await;
            for _ in 0..4 {
                http.renew(name, &held).await.expect(200);
                let lost = http.renew(&format!("{name}-lost"), &ending).await.expect(421);
                assert_eq!(lost["code"], "wrong-replica");
            }
            http.release(name, &held).await.expect(204);
            assert!(within(waiter).await.unwrap()["token"].as_u64() > held["token"].as_u64(), "{kind:?}");
        }
        let mutex = deployment.client().await.mutex("own").unwrap();
        for _ in 0..4 {
            within(mutex.lock()).await.unwrap().release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs nginx and HAProxy"]
async fn a_hang_up_ends_a_wait_but_not_a_release() {
    for kind in KINDS {
        let redis = Redis::start().unwrap();
        let deployment = Deployment::start(kind, redis.url()).await;
        let held = deployment.http.hold("m").await;
        let request = json!({"name": "m", "key": new_key(), "ttl_ms": 600_000, "wait_ms": 25_000});
        let waiter = deployment.send("/v1/acquire", &request).await;
        deployment.await_claims("m", 1, 1).await;
        drop(waiter);
        // The replica drops the long poll at once, instead of letting it run until it would answer 202.
        for nth in 0..2 {
            let metrics = deployment.direct(nth).await_metrics(&["service_open_requests 0"]).await;
            assert!(!metrics.contains("status=\"202\""), "{kind:?}: {metrics}");
        }
        drop(deployment.send("/v1/release", &json!({"name": "m", "key": held["key"]})).await);
        deployment.await_claims("m", 0, 0).await;
    }
}
