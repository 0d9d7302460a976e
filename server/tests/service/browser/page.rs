//! What the page shows.

use leasehold_testkit::browser::{Browser, key};
use leasehold_testkit::redis::Redis;
use serde_json::json;

use super::{Page, Waiters, hold, hold_many, release, texts};
use crate::support::{Service, eventually};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn table_updates_keep_focus_and_selection() {
    let (service, page) = (Service::start().await, Page::at("about:blank"));
    follow_locks(&service, &page).await;
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn table_updates_keep_focus_and_selection_in_firefox() {
    follow_locks(&Service::start().await, &Page(Browser::firefox().unwrap())).await;
}

async fn follow_locks(service: &Service, page: &Page) {
    let (http, mut waiters) = (&service.http, Waiters::default());
    page.open(&format!("http://{}/", service.address));
    page.shows("#empty, #status", &["Live", "No lock is held."]);
    let example = format!("leasehold run --engine leasehold://{} demo -- sleep 60", service.address);
    page.shows("#example code", &[&example]);
    page.shows_match("#guarantees dd", "One machine's disk");

    let held = hold(http, "report", json!({"owner": "ann"})).await;
    page.shows("#locks :is(.name, .owner, .token), #example", &["report", "ann", &held["token"].to_string()]);
    page.shows_match("#locks .left", r"^4\dm \d+s$");
    let left = texts("#locks .left");
    page.wait_for(&format!("{left}[0] !== {}[0]", page.eval(&left)), true);

    page.tab_to("#locks .name");
    page.eval("getSelection().selectAllChildren(document.querySelector('#locks .token'))");
    let earlier = hold(http, "backup", json!({"mode": "read"})).await;
    hold(http, "workers", json!({"of": 5, "permits": 2})).await;
    waiters.add(http, "report", "bob");
    page.shows("#locks .mode, #locks .waiting", &["exclusive", "1", "shared", "0", "2 of 5", "0"]);
    page.shows(".totals dd", &["3", "3", "1", "1", "0"]);
    release(http, "backup", &earlier).await;
    page.shows("#locks .name", &["report", "workers"]);
    assert!(page.has_focus("[data-key=report] .name"));
    assert_eq!(page.eval("String(getSelection())"), held["token"].to_string());

    release(http, "report", &held).await;
    page.shows("#locks .owner", &["bob", "anonymous"]);
    page.begin_unlock("report", "bob");
    page.click("#unlock-confirm");
    page.shows_match("#unlock-result", "^Revoked");
    page.shows("#holders .state", &["ending"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn filters_narrow_the_list_and_a_link_restores_them() {
    let service = Service::start().await;
    let (http, mut waiters) = (&service.http, Waiters::default());
    hold_many(http, 1, ["a+b &c/1", "a+b &c/2", "b"].map(String::from).into_iter()).await;
    waiters.add(http, "a+b &c/2", "bob");
    let page = Page::of(&service);
    page.shows("#range", &["1–3 of 3"]);
    page.press("/a+b &c/");
    page.shows("#locks .name", &["a+b &c/2", "a+b &c/1"]);
    page.press("x");
    page.shows("#empty", &["No lock under “a+b &c/x” is held."]);
    page.press(&format!("{}{} ", key::BACKSPACE, key::TAB));
    page.shows("#locks .name", &["a+b &c/2"]);
    page.click("#locks .name");
    page.shows("#details .owner", &["batch", "bob"]);

    let link = page.eval("location.href");
    page.open("about:blank");
    page.open(link.as_str().unwrap());
    page.shows("#details .owner", &["batch", "bob"]);
    page.shows("#scope, #range", &[" under “a+b &c/”", "1–1 of 1"]);
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn names_owners_and_payloads_are_not_rendered_as_html() {
    let service = Service::start().await;
    let name = format!("<img src=x onerror=alert(1)>\u{202e}{}", "n".repeat(200));
    let owner = format!("</td><script>alert(2)</script>\u{1b}{}", "oo\n".repeat(300));
    let payload = format!("<a href=javascript:alert(3)>&amp;</a>\n{}", "p".repeat(900));
    hold(&service.http, &name, json!({"owner": owner, "payload": payload})).await;
    let (name, owner) = (name.replace('\u{202e}', "<U+202E>"), owner.replace('\u{1b}', "<U+001B>"));
    let page = Page::of(&service);
    page.shows("#locks .name, #locks .owner", &[&name, &owner.replace('\n', " ")]);
    assert!(page.eval("document.querySelector('#locks tr').offsetHeight").as_u64() < Some(50));
    page.click("#locks .name");
    page.shows("#details .text", &[&name, &owner, &payload]);
    page.click("#holders .unlock");
    page.shows("#unlock .text", &[&name, &owner]);
    assert_eq!(page.eval("document.querySelectorAll('.text *, .long span *, dialog a').length"), 0);
    let boxes = "[...document.querySelectorAll('html, #list, dialog')]";
    assert_eq!(page.eval(&format!("{boxes}.some(node => node.scrollWidth > node.clientWidth)")), false);
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn ten_thousand_locks_are_paged_and_searched() {
    let service = Service::start().await;
    hold_many(&service.http, 1, (0..10_000).map(|index| format!("stock/{index:04}"))).await;
    let page = Page::of(&service);
    let position = "#range, #locks tr:first-child .name";
    page.shows(position, &["1–50 of 10,000", "stock/0000"]);
    assert_eq!(page.eval("document.querySelectorAll('#locks tr').length"), 50);
    page.tab_to("#next");
    page.press(key::ENTER);
    page.shows(position, &["51–100 of 10,000", "stock/0050"]);
    page.press(key::ENTER);
    page.shows(position, &["101–150 of 10,000", "stock/0100"]);
    page.click("#previous");
    page.shows(position, &["51–100 of 10,000", "stock/0050"]);
    page.press("/stock/999");
    page.shows(position, &["1–10 of 10", "stock/9990"]);
    page.shows("#list nav [aria-disabled=true]", &["Previous", "Next"]);
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn contention_is_sampled_before_the_page_opens_and_charted() {
    let redis = Redis::start().unwrap();
    let service = Service::on(&redis.url(), |_| {}).await;
    redis.command(["CONFIG", "RESETSTAT"]).unwrap();
    let (http, mut waiters) = (&service.http, Waiters::default());
    hold(http, "hot", json!({})).await;
    (0..7).for_each(|_| waiters.add(http, "hot", "waiter"));
    let has_scanned = || redis.command(["INFO", "commandstats"]).unwrap().text().contains("cmdstat_scan:");
    eventually(async || has_scanned().then_some(())).await;

    let page = Page::of(&service);
    page.shows_match("#chart-summary", r"^Peak since [\d:]+ 7 waiters on 1 lock, at");
    page.shows("#chart .value", &["0", "2", "4", "6", "8"]);
    page.shows_match("#chart .time", r"^\d\d:\d\d$");
    page.wait_for(
        "[...document.querySelectorAll('#chart .waiters')].some(line => line.getBBox().width > 0)",
        true,
    );
    // The chart shows a gap, because the service has run for less than the chart's ten minutes.
    assert!(page.eval("document.querySelector('#chart .gap').getBBox().width").as_f64() > Some(100.0));
    page.press("/cold");
    page.shows_match("#chart-summary", "^No waiters in any sample");

    // The chart's line is interrupted wherever samples are missing.
    let sample = |age_ms: u32| json!({"age_ms": age_ms, "waiters": 1, "contended": 1});
    let samples = [600_000, 595_000, 300_000, 5000].map(sample);
    let history = json!({"window_ms": 600_000, "interval_ms": 5000, "samples": samples});
    let overview = json!({"history": history, "totals": sample(0), "age_ms": 0, "time": 0});
    let counts = "['#chart .waiters', '#chart .gap'].map(shapes => document.querySelectorAll(shapes).length)";
    let draw =
        format!("import('./dashboard/chart.js').then(chart => (chart.showChart({overview}), {counts}))");
    assert_eq!(page.eval(&draw), json!([3, 2]));
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn warnings_are_shown_and_outages_mark_the_data_as_stale() {
    let (redis, url) = evicting_redis();
    let service = Service::on(&url, |_| {}).await;
    hold(&service.http, "job", json!({})).await;
    let page = Page::of(&service);
    page.shows("#status, #locks .name", &["Live", "job"]);
    let info = service.http.get("/v1/info").await.expect(200);
    assert!(info["engine"]["warnings"][0].is_string(), "{info}");
    page.wait_for(&texts("#warnings .text"), info["engine"]["warnings"].clone());

    redis.pause().unwrap();
    page.shows("#status, #locks .name", &["Engine unreachable", "job"]);
    page.shows_match(".problem", r"The data shown is from \d");
    redis.resume().unwrap();
    page.shows("#status, main > .problem, #locks .name", &["Live", "", "job"]);
    page.eval("location.hash = 'lock=other'");
    page.shows("#details-summary", &["This lock is free."]);
    service.stop().await;
    page.shows("#status, #locks .name", &["Service unreachable", "job"]);
    page.shows_match("#details-summary", "^The state of this lock is unknown");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn the_table_is_sorted_by_waiters_or_by_name() {
    let service = Service::start().await;
    let (http, mut waiters) = (&service.http, Waiters::default());
    hold_many(http, 1, ["a", "b", "c"].map(String::from).into_iter()).await;
    let page = Page::of(&service);
    page.shows("#locks .name", &["a", "b", "c"]);
    page.tab_to("[data-key=c] .name");
    waiters.add(http, "c", "bob");
    page.shows("[aria-sort], #locks .name", &["Waiting", "c", "a", "b"]);
    assert!(page.has_focus("[data-key=c] .name"));
    page.click("#by-name button");
    page.shows("[aria-sort], #locks .name", &["Name", "a", "b", "c"]);
    assert_eq!(page.eval("location.hash"), "#sort=name");
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn holders_and_waiters_fit_a_narrow_screen() {
    let service = Service::start().await;
    hold(&service.http, &"a-long-name/".repeat(8), json!({"owner": "checkout-5:311"})).await;
    let page = Page::of(&service);
    let cut_off = "[...document.querySelectorAll('#locks .owner span, #locks .left, #locks .waiting, html')].filter(node => \
                   !node.checkVisibility() || node.getBoundingClientRect().right > innerWidth \
                   || node.scrollWidth > node.clientWidth).map(node => node.className || node.tagName)";
    for width in [320, 390, 800] {
        page.resize(width, 800);
        page.shows("#locks .owner", &["checkout-5:311"]);
        page.wait_for(cut_off, json!([]));
    }
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn page_shows_warnings_and_guarantees_for_each_route() {
    let ((_redis, cache), directory) = (evicting_redis(), leasehold_testkit::scratch().unwrap());
    let directory = directory.path().display();
    let config = format!(
        "engines = {{ disk = {{ url = 'sqlite:{directory}/service.db' }}, cache = {{ url = '{cache}' }} }}
         routes = [{{ pattern = 'pay/**', engine = 'disk', max_ttl = '1m', fencing = 'required' }},
                   {{ pattern = '**', engine = 'cache' }}]"
    );
    std::fs::write(format!("{directory}/leasehold.toml"), config).unwrap();
    let service = Service::on(&format!("config:{directory}/leasehold.toml"), |_| {}).await;
    let page = Page::of(&service);
    page.shows("#guarantees summary", &["Route pay/**", "Route **"]);
    page.shows_match("#warnings .text", "^cache: .* evicts keys");
    page.click("#guarantees summary");
    for fact in ["One machine's disk", "to 1m$", "^Required$"] {
        page.shows_match("details[open] dd", fact);
    }
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn polling_pauses_in_a_hidden_tab() {
    let service = Service::start().await;
    let page = Page::of(&service);
    page.shows("#status", &["Live"]);
    let set_hidden = |hidden: bool| {
        page.eval(&format!(
            "Object.defineProperty(document, 'hidden', {{value: {hidden}, configurable: true}}) \
             .dispatchEvent(new Event('visibilitychange'))"
        ))
    };
    set_hidden(true);
    hold(&service.http, "job", json!({})).await;
    // A second browser shows that the lock has had time to appear.
    let visible = Page::of(&service);
    visible.shows_match("#locks .since", r"^held for (([3-9]|\d\d)s$|\d+m)");
    page.shows("#status, #locks .name", &["Paused"]);
    set_hidden(false);
    page.shows("#status, #locks .name", &["Live", "job"]);
}

/// Starts a Redis server that evicts keys, and returns a URL with which the engine only warns of that.
fn evicting_redis() -> (Redis, String) {
    let builder = Redis::builder().option("maxmemory", "100mb").option("maxmemory-policy", "allkeys-lru");
    let redis = builder.start().unwrap();
    let url = format!("{}?allow_eviction=true", redis.url());
    (redis, url)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn jobs_appear_with_the_overdue_ones_first() {
    let service = Service::start().await;
    let (http, page) = (&service.http, Page::at(&format!("http://{}/#view=jobs", service.address)));
    page.shows_match("#job-empty", "^No job");
    http.record_job("backup", &[(10, json!({"exit": 0}))]).await;
    http.record_job("report", &[(130, json!("succeeded")), (70, json!({"signal": 9}))]).await;
    let client = leasehold::connect(&format!("leasehold://{}", service.address)).await.unwrap();
    let (guard, _started) = super::engines::begin(&client, "sync").await;
    let shown = ["report", "overdue", "signal 9", "backup", "exit 0", "sync", "running"];
    page.shows("#jobs :is(.name, .overdue, .result)", &shown);
    page.shows_match("#jobs .success", r"^2h \d+m ago$");
    guard.release().await.unwrap();
    page.shows_match("#jobs .result", "no end recorded");
    let calendar = leasehold::job::Calendar::new("@yearly", Some("UTC")).unwrap();
    drop(client.job("yearly").unwrap().schedule(calendar).run(|_| async { Err::<(), _>(()) }).await.unwrap());
    page.shows_match("#jobs .due", r"^next in \d");
    page.assert_clean();
}
