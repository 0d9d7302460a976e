//! Signing in and unlocking.

use leasehold_server::tokens;
use leasehold_testkit::browser::key::{DOWN, ENTER, ESCAPE};
use serde_json::{Value, json};

use super::{Guarded, Page, TTL_MS, Waiters, hold, release};
use crate::support::{Http, Service};

async fn renewal_status(http: &Http, name: &str, held: &Value) -> u16 {
    let renewal = json!({"name": name, "key": held["key"], "token": held["token"], "ttl_ms": TTL_MS});
    http.post("/v1/renew", renewal).await.status
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn reader_sees_only_its_prefix_and_no_unlock_button() {
    let guarded = Guarded::start().await;
    for name in ["bank/1", "shop/1"] {
        hold(&guarded.admin, name, json!({})).await;
    }
    let (page, reader) = (Page::of(&guarded.service), guarded.reader.bearer.as_deref().unwrap());
    page.sign_in("wrong");
    page.shows_match("#sign-in-error", "^The bearer token was refused");
    page.sign_in(guarded.worker.bearer.as_deref().unwrap());
    page.shows_match("#sign-in-error", "lacks the right `read`");
    page.sign_in(reader);
    page.shows("#principal, #locks .name", &["reader (read)", "shop/1"]);
    let stored = "[Object.values(sessionStorage), localStorage.length, document.cookie, location.search]";
    assert_eq!(page.eval(stored), json!([[reader], 0, "", ""]));

    page.open(&format!("http://{}/", guarded.service.address));
    page.shows("#locks .name", &["shop/1"]);
    page.click("#locks .name");
    page.shows("#holders .owner, .unlock", &["admin"]);
    page.press(ESCAPE);
    page.wait_for("location.hash", "");
    page.eval("location.hash = 'prefix=bank/&lock=bank/1'");
    page.shows_match(
        "#details-summary",
        "^The state of this lock is unknown: your bearer token does not cover",
    );
    page.shows("#details h3", &[]);
    page.shows(
        "#empty",
        &["You may not see the locks under “bank/”. Your bearer token covers only “shop/”."],
    );
    page.press(ESCAPE);
    page.wait_for("location.hash", "#prefix=bank%2F");
    page.eval("location.hash = 'lock=shop'");
    page.shows("#members .name", &["shop/1"]);
    page.shows_match("#details-summary", "^The state of this lock is unknown");
    page.press(ESCAPE);
    page.wait_for("location.hash", "");
    page.shows("#locks .name", &["shop/1"]);
    page.click("#sign-out");
    page.shows("#status, #locks .name", &["Signed out"]);
    assert_eq!(page.eval("sessionStorage.length"), 0);

    page.sign_in(reader);
    page.shows("#locks .name", &["shop/1"]);
    tokens::revoke(&guarded.tokens.path, "reader").unwrap();
    page.shows("#status, #locks .name", &["Signed out"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn an_admin_cancels_revokes_and_forces_by_keyboard() {
    let guarded = Guarded::start().await;
    let (admin, mut waiters) = (&guarded.admin, Waiters::default());
    let held = hold(admin, "job", json!({"owner": "ann"})).await;
    waiters.add(admin, "job", "bob");
    let page = Page::of(&guarded.service);
    page.sign_in(admin.bearer.as_deref().unwrap());
    page.shows("#locks .name", &["job"]);
    // The console's only entry is the 401 response from before signing in.
    assert_eq!(page.console().len(), 1);
    page.tab_to("#locks .name");
    page.press(ENTER);
    page.shows("#details .owner", &["ann", "bob"]);
    page.tab_to("#holders .unlock");
    for cancel in [ENTER, ESCAPE] {
        page.press(ENTER);
        page.shows("#unlock-target dd", &["job", "ann", &held["token"].to_string()]);
        page.press(cancel);
        page.shows("#unlock-title", &[]);
        assert!(page.has_focus("#holders .unlock"));
    }
    assert_eq!(renewal_status(admin, "job", &held).await, 200);

    page.press(ENTER);
    page.tab_to("#unlock-confirm");
    page.press(ENTER);
    page.shows_match("#unlock-result", r"^Revoked. The lock passes on in at most \d+m");
    page.press(ENTER);
    page.shows("#holders .owner, #holders .state", &["ann", "ending"]);

    page.press(ENTER);
    page.shows("#unlock-manner, #unlock-confirm", &["Force unlock"]);
    page.tab_to("#unlock-confirm");
    page.press(ENTER);
    page.shows_match(
        "#unlock-result",
        &format!("^Removed.* fence to {} ", held["token"].as_u64().unwrap() + 1),
    );
    page.shows("#details .owner", &["bob"]);
    assert_eq!(renewal_status(admin, "job", &held).await, 410);
    page.press(ENTER);
    page.wait_for("document.activeElement.id", "details-close");
    page.press(ENTER);
    assert!(page.has_focus("#locks .name"));
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn a_late_confirmation_does_not_unlock_the_next_holder() {
    let service = Service::start().await;
    let http = &service.http;
    let first = hold(http, "job", json!({"owner": "ann"})).await;
    let page = Page::at(&format!("http://{}/#lock=job", service.address));
    page.shows("#holders .owner", &["ann"]);
    page.click("#holders .unlock");
    release(http, "job", &first).await;
    page.shows("#details-summary", &["This lock is free."]);
    let second = hold(http, "job", json!({"owner": "bob"})).await;
    page.shows("#holders .owner, #unlock-owner", &["bob", "ann"]);
    page.tab_to("[value=revoke]");
    page.press(DOWN);
    page.shows("#unlock-confirm", &["Force unlock"]);
    page.click("#unlock-confirm");
    let late = "Nothing was changed. This hold had already ended";
    page.shows("#unlock-result", &[&format!("{late}, and the lock has another holder.")]);
    assert_eq!(renewal_status(http, "job", &second).await, 200);

    page.click("#unlock-cancel");
    page.click("#holders .unlock");
    release(http, "job", &second).await;
    page.click("#unlock-confirm");
    page.shows("#unlock-result", &[&format!("{late}.")]);
}
