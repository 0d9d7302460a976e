//! What a bearer token allows, and changes to the tokens of a running service.

use std::fs;
use std::time::Duration;

use leasehold_server::Right;
use leasehold_server::tokens::{self, Grant};
use serde_json::{Value, json};

use super::tls::Pair;
use super::{TokensFile, await_log, grant, logged};
use crate::support::{Http, eventually, new_key};

/// The result of a batch of one claim.
async fn batch(http: &Http, verb: &str, name: &str, key: &Value, home: &Value) -> Value {
    let mut claim = match verb {
        "join" => json!({"capacity": 1, "weight": 1, "ttl_ms": http.ttl_ms, "owner": "test"}),
        "refresh" => json!({"ttl_ms": http.ttl_ms}),
        _ => json!({"manner": "evict"}),
    };
    (claim["name"], claim["key"], claim["home"]) = (name.into(), key.clone(), home.clone());
    http.post(&format!("/v1/batch/{verb}"), json!({"claims": [claim]})).await.expect(200)["results"][0].take()
}

async fn await_status(http: &Http, status: u16) {
    eventually(async || (http.get("/v1/info").await.status == status).then_some(())).await;
}

#[tokio::test]
async fn only_a_known_token_in_the_bearer_header_authenticates() {
    let file = TokensFile::new();
    let secret = file.locker("shop");
    let stored: Value = serde_json::from_slice(&fs::read(&file.path).unwrap()).unwrap();
    let service = file.serve(|_| {}).await;
    let path = format!("/v1/info?access_token={secret}");
    let get = async |values: &[String]| {
        let mut headers = vec![("host", "locks.example.test"), ("x-forwarded-for", "192.0.2.1")];
        headers.extend(values.iter().map(|value| ("authorization", value.as_str())));
        service.http.send("GET", &path, &headers, String::new()).await
    };
    assert_eq!(get(&[format!("bearer  {secret}")]).await.expect(200)["principal"], "shop");
    for (values, cause) in [
        (vec![], "the request has no bearer token"),
        (vec![secret.clone()], "header has no bearer token"),
        (vec![format!("Basic {secret}")], "header has no bearer token"),
        (vec![format!("Bearer {secret}"); 2], "several"),
        (vec![format!("Bearer {secret}0")], "unknown or revoked"),
        (
            vec![format!("Bearer {}", stored["tokens"][0]["sha256"].as_str().unwrap())],
            "does not start with `lht_`",
        ),
    ] {
        let answer = get(&values).await;
        assert!(answer.status == 401 && answer.text.contains(cause), "{answer:?}");
        assert!(answer.text.contains("leasehold token create") && !answer.text.contains(&secret));
        assert_eq!(answer.headers["www-authenticate"], "Bearer");
    }
}

#[tokio::test]
async fn locking_needs_the_right_and_the_prefix() {
    let file = TokensFile::new();
    // All three tokens have the same principal name, so only their rights and prefixes can cause a rejection.
    let allowed = file.create(&grant("shop", &["stock/", "shop/"], &[Right::Lock]));
    let no_right = file.create(&grant("shop", &[], &[Right::Read, Right::Admin]));
    let no_prefix = file.create(&grant("shop", &["shop/ab", "Shop/", "hop/"], &[Right::Lock]));
    let service = file.serve(|_| {}).await;
    let (allowed, name) = (service.client_with(&allowed), "shop/a");
    let held = allowed.hold(name).await;
    let (key, home) = (&held["key"], &held["home"]);

    for (secret, cause) in [(&no_right, "lacks the right `lock`"), (&no_prefix, "its names must start with")]
    {
        let http = service.client_with(secret);
        for answer in [
            http.post("/v1/acquire", json!({"name": name})).await,
            http.renew(name, &held).await,
            http.release(name, &held).await,
            http.post("/v1/watch", json!({"name": name, "key": key, "wait_ms": 0})).await,
        ] {
            assert!(answer.status == 403 && answer.text.contains(cause), "{answer:?}");
        }
    }
    for verb in ["join", "refresh", "leave"] {
        let result = batch(&service.client_with(&no_prefix), verb, name, key, home).await;
        assert_eq!(result["error"]["code"], "forbidden", "{verb}");
    }
    allowed.renew(name, &held).await.expect(200);
}

#[tokio::test]
async fn principal_cannot_renew_or_release_another_principals_lock() {
    let file = TokensFile::new();
    let owner = file.locker("owner");
    let other = file.create(&grant("other", &[], &[Right::Read, Right::Lock, Right::Admin]));
    let service = file.serve(|_| {}).await;
    let (owner, other) = (service.client_with(&owner), service.client_with(&other));
    let held = owner.hold("a").await;
    let home = &held["home"];
    let id = batch(&owner, "refresh", "a", &held["key"], home).await["id"].take();

    for key in [&held["key"], &id] {
        let known = json!({"key": key, "home": home, "token": held["token"]});
        other.renew("a", &known).await.expect(410);
        other.post("/v1/acquire", json!({"name": "a", "key": key, "home": home})).await.expect(202);
        other.release("a", &known).await.expect(204);
        assert_eq!(batch(&other, "refresh", "a", key, home).await["state"], "gone");
        assert_eq!(batch(&other, "leave", "a", key, home).await["state"], "gone");
        owner.renew("a", &held).await.expect(200);
    }
}

#[tokio::test]
async fn a_token_limits_the_ttl_and_the_minimum_hold() {
    let file = TokensFile::new();
    let max_ttl = Some(Duration::from_secs(600));
    let secret = file.create(&Grant { max_ttl, ..grant("shop", &[], &[Right::Lock]) });
    let service = file.serve(|_| {}).await;
    let mut http = service.client_with(&secret);
    http.ttl_ms = 600_000;
    let held = http.hold("a").await;
    http.ttl_ms += 1;
    for answer in [
        http.post("/v1/acquire", json!({"name": "b", "ttl_ms": 600_001})).await,
        http.post("/v1/acquire", json!({"name": "b", "at_least_ms": 600_001})).await,
        http.renew("a", &held).await,
    ] {
        assert!(answer.status == 400 && answer.text.contains("at most 600000"), "{answer:?}");
    }
    for verb in ["join", "refresh"] {
        assert_eq!(batch(&http, verb, "b", &new_key().into(), &"".into()).await["error"]["status"], 400);
    }
}

#[tokio::test]
async fn rotation_keeps_holds_and_revocation_needs_no_restart() {
    let file = TokensFile::new();
    let old = file.locker("shop");
    let service = file.serve(|_| {}).await;
    let old = service.client_with(&old);
    let held = old.hold("a").await;

    let new = service.client_with(&file.locker("shop"));
    tokens::revoke(&file.path, &tokens::list(&file.path).unwrap()[0].id).unwrap();
    await_status(&old, 401).await;
    new.renew("a", &held).await.expect(200);

    // Revoking the last token leaves an empty list, which rejects every caller.
    tokens::revoke(&file.path, "shop").unwrap();
    await_status(&new, 401).await;
    service.http.get("/v1/info").await.expect(401);
}

#[tokio::test]
async fn tokens_stay_valid_if_their_file_breaks_or_disappears() {
    let file = TokensFile::new();
    let old = file.locker("shop");
    let service = file.serve(|_| {}).await;
    let old = service.client_with(&old);

    fs::write(&file.path, r#"{"version": 1, "tok"#).unwrap();
    await_log("not a valid tokens file").await;
    old.get("/v1/info").await.expect(200);
    fs::remove_file(&file.path).unwrap();
    await_log("does not exist").await;
    old.get("/v1/info").await.expect(200);

    await_status(&service.client_with(&file.locker("shop")), 200).await;
    old.get("/v1/info").await.expect(401);
}

#[tokio::test]
async fn a_broken_file_is_logged_once() {
    let file = TokensFile::new();
    file.locker("shop");
    let pair = Pair::new(file.directory.path(), "first");
    let _service = file.serve(|config| config.tls = Some(pair.files.clone())).await;
    fs::write(&file.path, r#"{"version": 1, "line\nbreak": 1}"#).unwrap();
    await_log(r"unknown field `line\nbreak`").await;
    // Waits for two changes of the certificate to be noticed. In that time, the tokens file is checked at least once more.
    fs::remove_file(&pair.files.key).unwrap();
    await_log("--tls-key").await;
    Pair::new(file.directory.path(), "first");
    await_log("reloaded the certificate").await;
    assert_eq!(logged("unknown field"), 1);
}
