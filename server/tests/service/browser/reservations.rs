//! Reservations and minimum holds, and the dialog that ends them.

use std::time::Duration;

use leasehold::{Client, Env};

use super::engines::connect;
use super::{Page, Waiters};
use crate::support::Service;

pub(super) const HOUR: Duration = Duration::from_secs(3600);
const USE: &str = "#locks :is(.state, .use)";

async fn client(service: &Service, owner: &str) -> Client {
    connect(&format!("leasehold://{}", service.address), owner).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn a_reservation_names_its_worker_until_that_has_stopped() {
    let (service, mut waiters) = (Service::start().await, Waiters::default());
    let (ann, worker) = (client(&service, "ann").await, client(&service, "web-1:42").await);
    let token = ann.mutex("db").unwrap().payload("migration 7").reserve(2 * HOUR).await.unwrap().unwrap();
    let page = Page::of(&service);
    page.shows("#locks :is(.reason, .use)", &["migration 7", "idle"]);
    let work = worker.mutex("db").unwrap().work_under(token, HOUR).await.unwrap();
    page.shows("#locks .use", &["in use by web-1:42"]);
    page.shows_match("#locks .state", r"^reserved until .*\d\d:\d\d$");
    waiters.add(&service.http, "db", "bob");

    page.begin_unlock("db", "ann");
    page.shows("#unlock-confirm, #unlock-manner", &["End reservation"]);
    page.shows_match("#unlock-reason", "Ending it stops the command of web-1:42,");
    page.click("#unlock-confirm");
    page.shows("#unlock-result", &["Ended. The lock is freed once web-1:42 has stopped."]);
    page.shows(USE, &["ending", "once web-1:42 has stopped"]);
    // This is the worker's TTL, and not the rest of the two hours.
    page.shows_match("#locks .left", r"^\d+m \d+s$");
    page.click("#unlock-cancel");
    page.click("#holders .unlock");
    page.shows("#unlock-confirm, #unlock-manner", &["Force unlock"]);
    drop(work);
    page.shows("#locks :is(.owner, .state, .use)", &["bob"]);
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn an_end_is_shown_as_it_was_set_unless_a_worker_moves_it() {
    let service = Service::start().await;
    let (ann, page) = (client(&service, "ann").await, Page::of(&service));
    let [staging, test] = ["staging", "test"].map(|name| ann.mutex(name).unwrap());
    let now = || Duration::from_micros(Env::system().clock.wall_micros());
    let end = Duration::from_secs((now() + 72 * HOUR).as_secs() / 60 * 60);
    let token = staging.reserve(HOUR).await.unwrap().unwrap();
    staging.extend_reservation(token, end.saturating_sub(now())).await.unwrap();
    let minute = page.eval(&format!("new Date({}).toLocaleString('sv').slice(0, -3)", end.as_millis()));
    let label = format!("reserved until {}", minute.as_str().unwrap());
    page.shows(USE, &[&label, "idle"]);
    for width in [1280, 800, 360] {
        page.resize(width, 1200);
        page.has_in_view("#locks .when");
        page.has_in_view("#locks .state");
    }

    // The worker's TTL is longer than this reservation.
    let token = test.reserve(HOUR / 12).await.unwrap().unwrap();
    let _work = test.work_under(token, HOUR).await.unwrap();
    page.shows(USE, &[&label, "idle", "reserved", "in use by ann"]);
    page.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn the_dialog_says_what_becomes_of_a_lock_that_nothing_renews() {
    let (service, mut waiters) = (Service::start().await, Waiters::default());
    let ann = client(&service, "ann").await;
    for name in ["alone", "wanted"] {
        ann.mutex(name).unwrap().reserve(HOUR).await.unwrap().unwrap();
    }
    ann.mutex("cron").unwrap().at_least(HOUR).lock().await.unwrap().release().await.unwrap();
    waiters.add(&service.http, "wanted", "bob");
    let page = Page::of(&service);
    page.shows("#total-waiters", &["1"]);
    page.shows_match("#locks .state", r"^minimum hold until .*\d\d:\d\d$");
    for (name, action, result, summary) in [
        ("alone", "End reservation", "^Ended. The lock is free.$", "This lock is free."),
        (
            "wanted",
            "End reservation",
            "^Ended. The lock is (now held by bob|passing on).$",
            "1 holder, 0 waiters",
        ),
        ("cron", "End minimum hold", "^Removed", "This lock is free."),
    ] {
        page.begin_unlock(name, "ann");
        page.shows("#unlock-confirm, #unlock-manner", &[action]);
        page.shows_match("#unlock-reason", r"until .*\d\d:\d\d");
        page.click("#unlock-confirm");
        page.shows_match("#unlock-result", result);
        page.shows("#details-summary", &[summary]);
    }
    page.assert_clean();
}
