//! Pools and jobs on the page, and finding one's way among many of them.

use leasehold::job::End;
use leasehold_testkit::browser::key;
use serde_json::json;

use super::engines::{begin, connect};
use super::{Page, Waiters, hold, hold_many, release};
use crate::support::Service;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn jobs_have_a_view_with_search_pages_and_runs() {
    let service = Service::start().await;
    let (http, client) = (&service.http, connect(&format!("leasehold://{}", service.address), "web-7").await);
    for nth in 100..220 {
        http.record_job(&format!("billing/{nth}"), &[(1, json!("succeeded"))]).await;
    }
    http.record_job("<b>report</b>", &[(130, json!("succeeded")), (70, json!({"signal": 9}))]).await;
    for end in [End::Failed, End::Succeeded] {
        let (guard, started) = begin(&client, "shop/retried").await;
        started.exception(Some("ValueError")).finish(end).await.unwrap();
        guard.release().await.unwrap();
    }
    let page = Page::of(&service);
    page.resize(360, 700);
    page.shows("#total-trouble", &["1"]);
    page.click("#job-total a");
    page.shows(
        "#jobs :is(.name, .overdue, .result, .owner)",
        &["<b>report</b>", "overdue", "web-1:42", "signal 9"],
    );
    page.has_in_view("#jobs .owner");
    page.click("#trouble");
    page.shows("#job-range", &["1–50 of 122"]);
    for range in ["51–100 of 122", "101–122 of 122"] {
        page.click("#job-next");
        page.shows("#job-range", &[range]);
    }
    page.click("[data-key='shop/retried'] .name");
    page.shows("#runs .result", &["succeeded", "failed: ValueError"]);

    let link = page.eval("location.href");
    page.open("about:blank");
    page.open(link.as_str().unwrap());
    page.shows("#job-range, #runs .result", &["101–122 of 122", "succeeded", "failed: ValueError"]);
    page.eval("history.back()");
    page.shows("#job-range, #runs .result", &["101–122 of 122"]);
    page.click("#search");
    page.press("RETRIED");
    page.shows("#job-range, #jobs .failures", &["1–1 of 1", "1 of 2 runs failed"]);
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn a_pool_shows_its_members_and_its_callers() {
    let service = Service::start().await;
    let url = format!("leasehold://{}", service.address);
    hold_many(&service.http, 1, (0..8).map(|member| format!("gpu/{member}"))).await;
    let page = Page::at(&format!("http://{}/#lock=gpu", service.address));
    page.shows("#details-summary, #details h3", &["This lock is free.", "Locks under this name"]);
    page.shows_match("#members .name", "^gpu.7$");
    let pool = connect(&url, "caller").await.pool("gpu", 0..8).unwrap();
    let _caller = tokio::spawn(async move { drop(pool.lock().await) });
    page.shows(
        "#total-waiters, #details-summary, #callers .owner",
        &["1", "8 members in use, 1 waiter", "caller"],
    );
    page.click("#members .name");
    page.shows(
        "#details-name, #details-summary, #details-pool .name",
        &["gpu/0", "1 holder, 0 waiters", "gpu"],
    );
    assert!(page.has_focus("#details-close"));
    page.shows_match("#holders .held-for", r"^\d");
    page.click("#details-close");
    page.wait_for("location.hash", "");
    page.shows("#locks tr:first-child :is(.name, .mode, .waiting)", &["gpu", "pool", "1"]);
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn a_job_is_found_by_any_host_and_a_new_run_is_not_called_failed() {
    let service = Service::start().await;
    let url = format!("leasehold://{}", service.address);
    service.http.record_job("other", &[(1, json!("succeeded"))]).await;
    let (alpha, beta) = (connect(&url, "alpha").await, connect(&url, "beta").await);
    for client in [&alpha, &beta] {
        let (guard, started) = begin(client, "sync").await;
        started.finish(End::Failed).await.unwrap();
        guard.release().await.unwrap();
    }
    let page = Page::at(&format!("http://{}/#view=jobs&search=ALPHA", service.address));
    let row = "#jobs :is(.name, .badge, .owner, .result)";
    page.shows(row, &["sync", "failed", "beta", "failed"]);
    let _running = begin(&beta, "sync").await;
    page.shows(row, &["sync", "beta", "running", "earlier runs failed"]);

    page.tab_to("#jobs .name");
    page.press(key::ENTER);
    page.shows("#details-summary", &["earlier runs failed, 3 recorded runs"]);
    page.tab_to("#job-lock");
    page.press(key::ENTER);
    page.shows("#holders .owner", &["beta"]);
    assert!(page.has_focus("#details-close"));
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn no_row_contradicts_a_filter_while_the_service_is_down() {
    let service = Service::start().await;
    hold(&service.http, "db", json!({})).await;
    service.http.record_job("backup", &[(1, json!("succeeded"))]).await;
    let page = Page::of(&service);
    let rows = ".list :is(.name, .no-rows, nav span)";
    page.shows(rows, &["1–1 of 1", "db"]);
    service.stop().await;
    for (table, name) in [("locks", "db"), ("jobs", "backup")] {
        page.click(&format!("#tab-{table}"));
        page.shows(rows, &["1–1 of 1", name]);
        page.press("/x");
        page.shows(
            rows,
            &[&format!("The {table} for this filter are unknown, because the data is not current.")],
        );
        page.press(key::BACKSPACE);
        page.shows(rows, &["1–1 of 1", name]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn a_silent_service_is_announced_wherever_the_page_is_scrolled() {
    let service = Service::start().await;
    hold_many(&service.http, 60, std::iter::repeat_n("a".into(), 60)).await;
    hold_many(&service.http, 1, (0..60).map(|nth| format!("b/{nth}"))).await;
    let page = Page::at(&format!("http://{}/#lock=a", service.address));
    page.shows("#details-summary", &["60 holders, 0 waiters"]);
    page.eval("void (fetch = () => new Promise(() => {}))");
    page.eval("document.querySelector('#holders li:last-child').scrollIntoView()");
    page.shows_match("#details .problem", "^This data is stale");
    page.has_in_view("#details .problem");
    page.click("#details-close");
    page.wait_for("location.hash", "");
    page.eval("scrollTo(0, 1000)");
    page.has_in_view("main > .problem");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn the_row_under_the_pointer_stays_and_shows_the_end_of_its_name() {
    let service = Service::start().await;
    let (http, mut waiters) = (&service.http, Waiters::default());
    let name = |end| format!("{}/{end}", "long".repeat(40));
    let first = hold(http, &name("a"), json!({})).await;
    hold_many(http, 1, ["b", "c"].map(name).into_iter()).await;
    let page = Page::of(&service);
    page.shows("#total-locks", &["3"]);
    page.has_in_view("#locks .name .tail");
    page.click("#locks tr:first-child .token");
    waiters.add(http, &name("c"), "bob");
    release(http, &name("a"), &first).await;
    page.shows("#total-locks, #total-waiters", &["2", "1"]);
    page.shows("#locks tr.gone:first-child .name", &[&name("a")]);
    page.click("h1");
    page.shows("#locks .name", &[&name("c"), &name("b")]);
    page.assert_clean();
}
