//! The dashboard. The tests in `routes` and `engines` need no browser.

mod access;
mod deployments;
mod engines;
mod page;
mod reservations;
mod routes;
mod screenshot;
mod text;
mod views;

use std::ops::Deref;

use leasehold::remote::wire::BATCH_MAX;
use leasehold_server::Right;
use leasehold_testkit::browser::{Browser, key};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::support::{Http, Service, new_key};
use crate::tokens::TokensFile;

/// A TTL that is longer than any test runs.
const TTL_MS: u64 = 3_000_000;

/// Takes a lock with the fields of `request`, and returns the answer.
async fn hold(http: &Http, name: &str, mut request: Value) -> Value {
    request["name"] = name.into();
    request.as_object_mut().unwrap().entry("ttl_ms").or_insert(TTL_MS.into());
    http.post("/v1/acquire", request).await.expect(200)
}

async fn release(http: &Http, name: &str, held: &Value) {
    http.post("/v1/release", json!({"name": name, "key": held["key"]})).await.expect(204);
}

/// Takes one of `capacity` permits for each name.
async fn hold_many(http: &Http, capacity: u32, names: impl Iterator<Item = String>) {
    let claim = |name| json!({"name": name, "key": new_key(), "capacity": capacity, "weight": 1, "ttl_ms": TTL_MS, "owner": "batch"});
    let claims: Vec<_> = names.map(claim).collect();
    for claims in claims.chunks(BATCH_MAX) {
        let answer = http.post("/v1/batch/join", json!({"claims": claims})).await.expect(200);
        let results = answer["results"].as_array().unwrap();
        assert!(results.iter().all(|result| result["state"] == "held"), "{answer}");
    }
}

/// Clients that wait for mutexes, until they hold them or this is dropped.
#[derive(Default)]
struct Waiters(JoinSet<()>);

impl Waiters {
    fn add(&mut self, http: &Http, name: &str, owner: &str) {
        let mut request =
            json!({"name": name, "owner": owner, "ttl_ms": TTL_MS, "wait_ms": 25_000, "key": new_key()});
        let http = http.clone();
        self.0.spawn(async move {
            loop {
                match http.post("/v1/acquire", request.clone()).await.status {
                    200 => return,
                    // The claim has expired because the machine stalled, so the client starts again with a new key.
                    410 => request["key"] = new_key().into(),
                    _ => {}
                }
            }
        });
    }
}

/// A service with bearer tokens, and a client for each of them.
struct Guarded {
    service: Service,
    tokens: TokensFile,
    /// Has all rights on all names.
    admin: Http,
    /// May read `shop/`.
    reader: Http,
    /// May only lock.
    worker: Http,
}

impl Guarded {
    async fn start() -> Self {
        let tokens = TokensFile::new();
        let secrets = [
            tokens.grant("admin", &[], &[Right::Lock, Right::Admin]),
            tokens.grant("reader", &["shop/"], &[Right::Read]),
            tokens.grant("worker", &[], &[Right::Lock]),
        ];
        let service = Service::with(|config| config.tokens = Some(tokens.path.clone())).await;
        let [admin, reader, worker] = secrets.map(|secret| service.client_with(&secret));
        Self { service, tokens, admin, reader, worker }
    }
}

/// The dashboard in a browser. Its methods block, so its tests need a runtime with worker threads.
struct Page(Browser);

impl Deref for Page {
    type Target = Browser;

    fn deref(&self) -> &Browser {
        &self.0
    }
}

/// A JavaScript expression for the texts of the visible elements that match a selector.
fn texts(selector: &str) -> String {
    let elements = format!("[...document.querySelectorAll({})]", json!(selector));
    format!("{elements}.filter(node => node.checkVisibility()).map(node => node.textContent)")
}

impl Page {
    fn of(service: &Service) -> Self {
        Self::at(&format!("http://{}/", service.address))
    }

    fn at(url: &str) -> Self {
        let page = Self(Browser::start().unwrap());
        page.resize(1280, 800);
        page.open(url);
        page
    }

    fn resize(&self, width: u32, height: u32) {
        let screen = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", screen);
    }

    fn sign_in(&self, bearer: &str) {
        self.wait_for("document.activeElement.id", "bearer");
        self.press(&format!("{bearer}{}", key::ENTER));
    }

    /// Opens the dialog that ends the first hold of this lock, once that has the expected owner.
    #[track_caller]
    fn begin_unlock(&self, name: &str, owner: &str) {
        self.eval(&format!("location.hash = 'lock={name}'"));
        self.shows("#details-name, #holders li:first-child .owner", &[name, owner]);
        self.click("#holders .unlock");
    }

    /// Waits until the visible elements that match a selector have exactly these texts.
    #[track_caller]
    fn shows(&self, selector: &str, expected: &[&str]) {
        self.wait_for(&texts(selector), expected);
    }

    /// Waits until the text of a visible element matches a JavaScript regular expression.
    #[track_caller]
    fn shows_match(&self, selector: &str, pattern: &str) {
        let texts = texts(selector);
        self.wait_for(&format!("{texts}.some(text => /{pattern}/.test(text)) || {texts}"), true);
    }

    /// Waits until the first element that matches is on the screen as a whole, with its whole text.
    #[track_caller]
    fn has_in_view(&self, selector: &str) {
        let check = "node => { const box = node?.getBoundingClientRect(); return !!box && box.height > 0 && box.top >= 0 \
                     && box.bottom <= innerHeight && box.right <= innerWidth && node.scrollWidth <= node.clientWidth }";
        self.wait_for(&format!("({check})(document.querySelector({}))", json!(selector)), true);
    }

    fn has_focus(&self, selector: &str) -> bool {
        self.eval(&format!("document.activeElement.matches({})", json!(selector))) == true
    }

    #[track_caller]
    fn tab_to(&self, selector: &str) {
        let reached = (0..20).any(|_| {
            self.press(key::TAB);
            self.has_focus(selector)
        });
        assert!(reached, "the tab key does not reach {selector}");
        assert_eq!(self.eval("getComputedStyle(document.activeElement).outlineStyle"), "solid");
    }

    /// Checks that the console is empty, and that all requests went to the page's own directory.
    #[track_caller]
    fn assert_clean(&self) {
        assert_eq!(self.console(), [""; 0]);
        let urls = self.eval("performance.getEntriesByType('resource').map(entry => entry.name)");
        let (urls, base) = (urls.as_array().unwrap(), self.eval("new URL('.', location).href"));
        let is_own = |url: &Value| url.as_str().unwrap().starts_with(base.as_str().unwrap());
        assert!(!urls.is_empty() && urls.iter().all(is_own), "{urls:?}");
    }
}
