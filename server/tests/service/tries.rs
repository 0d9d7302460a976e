//! Requests that only try a lock, and waits that end with a final try.

use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use leasehold::{ClaimRef, Client, Engine, EngineInfo, Env, IfFree, Manner, Memory, Reach};
use leasehold_core::engine::Left;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Claim, Leave, Reply, Standing};
use leasehold_testkit::mock::{HttpMock, forward};
use serde_json::{Value, json};

use crate::support::{Service, eventually, new_key, within};

/// A memory engine that records its requests, other than refreshes.
#[derive(Debug)]
struct Recorder {
    engine: Memory,
    info: EngineInfo,
    has_tries: bool,
    requests: Mutex<Vec<&'static str>>,
    holder: Mutex<Option<ClaimRef>>,
}

impl Recorder {
    /// Starts a service on a new engine, in which the lock `m` is held. If a try has the owner `lucky`, the holder releases just
    /// before the engine processes that try.
    async fn serve(portable: bool, has_tries: bool) -> (Arc<Self>, Service) {
        let engine = Memory::new(Env::system());
        let mut info = engine.info().clone();
        (info.reach, info.portable_claims, info.window) = (Reach::Network, portable, 16);
        let recorder =
            Arc::new(Self { engine, info, has_tries, requests: Mutex::default(), holder: Mutex::default() });
        let service = Service::over(recorder.clone(), |_| {}).await;
        service.http.hold("m").await;
        recorder.take_requests();
        (recorder, service)
    }

    fn take_requests(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

impl Wrapper for Recorder {
    fn inner(&self) -> &dyn Engine {
        &self.engine
    }

    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.requests.lock().unwrap().push("join");
        self.engine.join(claims)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.requests.lock().unwrap().push("try");
        let holder = self.holder.lock().unwrap().get_or_insert_with(|| claims[0].key()).clone();
        if &*claims[0].meta.owner == "lucky" {
            drop(self.engine.leave(&[Leave { claim: holder, manner: Manner::Release }]));
        }
        if self.has_tries { self.engine.try_claim(claims) } else { self.engine.join(claims) }
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.requests.lock().unwrap().push("leave");
        self.engine.leave(claims)
    }
}

/// The two forms of a request that gives up: without a key, and with a key and `give_up=true`.
fn giving_up(request: &Value) -> [(&'static str, Value); 2] {
    let mut keyed = request.clone();
    keyed["key"] = new_key().into();
    [("/v1/acquire", request.clone()), ("/v1/acquire?give_up=true", keyed)]
}

#[tokio::test]
async fn a_request_that_gives_up_ends_with_one_try() {
    for portable in [true, false] {
        let (engine, service) = Recorder::serve(portable, true).await;
        for wait_ms in [0, 100] {
            for (path, request) in giving_up(&json!({"name": "m", "wait_ms": wait_ms})) {
                assert_eq!(service.http.post(path, request).await.expect(409)["code"], "busy");
                let requests = engine.take_requests();
                // On a loaded machine, the wait may be over before the first request is sent.
                assert!(requests == ["try"] || wait_ms > 0 && requests == ["join", "try"], "{requests:?}");
                assert_eq!(service.http.show("m").await["waiters"], json!([]));
            }
        }
    }
}

#[tokio::test]
async fn final_try_keeps_a_lock_that_was_just_granted() {
    for portable in [true, false] {
        for (path, request) in giving_up(&json!({"name": "m", "wait_ms": 100, "owner": "lucky"})) {
            let (_, service) = Recorder::serve(portable, true).await;
            let held = service.http.post(path, request).await.expect(200);
            service.http.renew("m", &held).await.expect(200);
        }
    }
}

#[tokio::test]
async fn tries_beyond_the_window_size_all_report_busy() {
    let (_, service) = Recorder::serve(true, true).await;
    for answer in join_all((0..50).map(|_| service.http.post("/v1/acquire", json!({"name": "m"})))).await {
        assert_eq!(answer.expect(409)["code"], "busy");
    }
}

#[tokio::test]
async fn queued_try_is_withdrawn_unless_it_has_a_key() {
    let (engine, service) = Recorder::serve(true, false).await;
    let [(plain, keyless), (option, keyed)] = giving_up(&json!({"name": "m"}));
    service.http.post(plain, keyless).await.expect(409);
    assert_eq!(engine.take_requests(), ["try", "leave"]);
    service.http.post(option, keyed).await.expect(202);
    assert_eq!(engine.take_requests(), ["try"]);
}

async fn is_busy(client: &Client) -> bool {
    within(client.mutex("m").unwrap().try_lock()).await.if_free().unwrap().is_none()
}

#[tokio::test]
async fn try_lock_withdraws_only_from_an_older_service() {
    let (engine, service) = Recorder::serve(true, true).await;
    let address = service.address;
    let older = HttpMock::start_async(move |mut request| async move {
        *request.uri_mut() = request.uri().path().parse().unwrap();
        forward(address, request).await.ok()
    });
    for (address, expected) in [(address, &["try"][..]), (older.addr(), &["join", "leave"])] {
        let client = leasehold::connect(&format!("leasehold://{address}")).await.unwrap();
        assert!(is_busy(&client).await);
        client.shutdown(std::time::Duration::from_secs(60)).await.unwrap();
        assert_eq!(engine.take_requests(), expected);
    }
}

#[tokio::test]
async fn refused_try_is_withdrawn_after_an_unanswered_attempt() {
    let (engine, service) = Recorder::serve(true, true).await;
    let address = service.address;
    let broken = HttpMock::start_async(move |request| async move {
        if request.uri().path() == "/v1/info" { forward(address, request).await.ok() } else { None }
    });
    let client = leasehold::connect(&format!("leasehold://{},{address}", broken.addr())).await.unwrap();
    assert!(is_busy(&client).await);
    eventually(async || engine.take_requests().contains(&"leave").then_some(())).await;
}
