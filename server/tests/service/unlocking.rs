//! `/v1/unlock` and `/v1/remove`.

use std::sync::Mutex;
use std::sync::atomic::Ordering;

use leasehold_server::{Config, Right};
use serde_json::{Value, json};

use crate::spy::Spy;
use crate::support::{Service, eventually};
use crate::tokens::{ALL_RIGHTS, TokensFile};

/// The warnings of all tests in this module, each of which has its own lock names.
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn keep_warnings(config: &mut Config) {
    config.log = |level, line| {
        if level == log::Level::Warn {
            WARNINGS.lock().unwrap().push(line.into());
        }
    };
}

fn warnings(name: &str) -> Vec<String> {
    WARNINGS.lock().unwrap().iter().filter(|line| line.contains(&format!("name={name:?}"))).cloned().collect()
}

#[tokio::test]
async fn unlocking_revokes_the_hold_and_keeps_others_out() {
    let service = Service::with(keep_warnings).await;
    let (http, name) = (&service.http, "../a b+%2F");
    let request = json!({"name": name, "ttl_ms": 600_000, "owner": "x\" outcome=y\n\u{1b}[2J\u{202e}"});
    let held = http.post("/v1/acquire", request).await.expect(200);
    let hold = json!({"name": name, "token": held["token"]});
    let unlocked = http.post("/v1/unlock", hold.clone()).await.expect(200);
    assert_eq!((&unlocked["manner"], &unlocked["raise_to"]), (&json!("revoke"), &Value::Null));

    let state = http.post("/v1/check", hold).await.expect(200);
    assert_eq!((&state["held"], &state["revoked"]), (&json!(true), &json!(true)));
    assert!(unlocked["ttl_left_ms"].as_u64().unwrap() >= state["ttl_left_ms"].as_u64().unwrap());
    assert_eq!(unlocked["free_in_ms"], unlocked["ttl_left_ms"]);
    http.renew(name, &held).await.expect(410);
    http.post("/v1/acquire", json!({"name": name})).await.expect(409);

    let lock = http.show(name).await;
    let (id, token) = (lock["holders"][0]["id"].as_str().unwrap(), &held["token"]);
    let owner = r#""x\" outcome=y\n\u{1b}[2J\u{202e}""#;
    let line = format!(
        r#"unlock: principal="anonymous" name="{name}" id={id} token={token} owner={owner} manner=revoke outcome=applied"#
    );
    assert_eq!(warnings(name), [line]);
}

#[tokio::test]
async fn a_forced_unlock_frees_the_lock_and_spares_the_next_holder() {
    let service = Service::with(keep_warnings).await;
    let http = &service.http;
    let token = http.hold("forced").await["token"].as_u64().unwrap();
    let request = json!({"name": "forced", "token": token, "force": true});
    let unlocked = http.post("/v1/unlock", request.clone()).await.expect(200);
    assert_eq!((&unlocked["manner"], &unlocked["free_in_ms"]), (&json!("evict"), &json!(0)));
    assert_eq!(unlocked["raise_to"], token + 1);
    assert!(unlocked["ttl_left_ms"].as_u64().unwrap() > 0);
    assert_eq!(http.post("/v1/unlock", request.clone()).await.expect(410)["outcome"], "not-applied");

    let next = http.hold("forced").await;
    assert!(next["token"].as_u64().unwrap() > token);
    assert_eq!(http.post("/v1/unlock", request).await.expect(409)["outcome"], "not-applied");
    http.renew("forced", &next).await.expect(200);
    let lines = warnings("forced");
    assert!(lines.len() == 1 && lines[0].ends_with("manner=evict outcome=applied"), "{lines:?}");
}

#[tokio::test]
async fn unlocking_one_reader_leaves_the_others() {
    let service = Service::start().await;
    let http = &service.http;
    let read = async || {
        http.post("/v1/acquire", json!({"name": "rw", "mode": "read", "ttl_ms": 600_000})).await.expect(200)
    };
    let (first, second) = (read().await, read().await);
    http.post("/v1/unlock", json!({"name": "rw", "token": second["token"], "force": true})).await.expect(200);
    http.renew("rw", &first).await.expect(200);
    http.renew("rw", &second).await.expect(410);
}

#[tokio::test]
async fn a_claim_is_removed_by_its_id() {
    let service = Service::with(keep_warnings).await;
    let http = &service.http;
    let held = http.hold("removed").await;
    let id = http.show("removed").await["holders"][0]["id"].take();
    http.post("/v1/remove", json!({"name": "removed", "id": id})).await.expect(204);
    assert_eq!(http.show("removed").await["holders"][0]["revoked"], true);
    for _ in 0..2 {
        http.post("/v1/remove", json!({"name": "removed", "id": id, "force": true})).await.expect(204);
        assert_eq!(http.show("removed").await["holders"], json!([]));
    }
    let line = |rest: &str| {
        format!(
            r#"remove: principal="anonymous" name="removed" id={} {rest} outcome=applied"#,
            id.as_str().unwrap()
        )
    };
    let holder = format!(r#"token={} owner="anonymous""#, held["token"]);
    let rests = [
        format!("{holder} manner=revoke"),
        format!("{holder} manner=evict"),
        "token=none owner=none manner=evict".into(),
    ];
    assert_eq!(warnings("removed"), rests.map(|rest| line(&rest)));
    for id in ["", "xyz", &format!("+{}", "0".repeat(31))] {
        http.post("/v1/remove", json!({"name": "removed", "id": id})).await.expect(400);
    }
}

#[tokio::test]
async fn only_an_admin_of_the_name_may_end_a_claim() {
    let tokens = TokensFile::new();
    let user = tokens.grant("user", &[], &[Right::Read, Right::Lock]);
    let other = tokens.grant("other", &["bank/"], ALL_RIGHTS);
    let admin = tokens.grant("ops", &["shop/"], &[Right::Admin]);
    let service = Service::with(|config| {
        keep_warnings(config);
        config.tokens = Some(tokens.path.clone());
    })
    .await;
    let [user, other, admin] = [user, other, admin].map(|secret| service.client_with(&secret));
    let held = user.hold("shop/1").await;
    let unlock = json!({"name": "shop/1", "token": held["token"], "force": true});
    let remove =
        json!({"name": "shop/1", "id": user.show("shop/1").await["holders"][0]["id"], "force": true});
    for (http, status) in [(&service.http, 401), (&user, 403), (&other, 403)] {
        http.post("/v1/unlock", unlock.clone()).await.expect(status);
        http.post("/v1/remove", remove.clone()).await.expect(status);
    }
    user.renew("shop/1", &held).await.expect(200);
    assert_eq!(admin.post("/v1/unlock", unlock).await.expect(200)["owner"], "user");
    assert!(warnings("shop/1")[0].starts_with(r#"unlock: principal="ops" "#));
}

#[tokio::test]
async fn unanswered_unlock_is_logged_after_its_caller_disconnects() {
    let (spy, _directory) = Spy::start().await;
    let service = Service::over(spy.clone(), keep_warnings).await;
    let token = service.http.hold("hung").await["token"].take();
    let id = service.http.show("hung").await["holders"][0]["id"].take();
    spy.hang_leaves.store(true, Ordering::SeqCst);
    let requests =
        [("unlock", json!({"name": "hung", "token": token})), ("remove", json!({"name": "hung", "id": id}))];
    for (n, (verb, request)) in requests.into_iter().enumerate() {
        let http = service.http.clone();
        let caller = tokio::spawn(async move { http.post(&format!("/v1/{verb}"), request).await });
        eventually(async || (spy.leaves.load(Ordering::SeqCst) > n).then_some(())).await;
        caller.abort();
        let line = eventually(async || warnings("hung").get(n).cloned()).await;
        assert!(line.starts_with(verb) && line.ends_with("manner=revoke outcome=unknown"), "{line}");
    }
}
