//! The page on replicas that share PostgreSQL, behind a proxy, and on engines that fail or list only some locks.

use std::fs;
use std::sync::atomic::Ordering;

use leasehold_testkit::balancer::{Balancer, Kind};
use leasehold_testkit::postgres::Postgres;
use serde_json::json;

use super::engines::connect;
use super::reservations::HOUR;
use super::{Page, Waiters, hold};
use crate::spy::Spy;
use crate::support::Service;
use crate::tokens::{ALL_RIGHTS, TokensFile};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn one_replica_shows_and_ends_what_another_has_granted_on_postgres() {
    let (postgres, mut waiters) = (Postgres::start().unwrap(), Waiters::default());
    let (own, other) =
        (Service::on(&postgres.url(), |_| {}).await, Service::on(&postgres.url(), |_| {}).await);
    hold(&own.http, "here", json!({"owner": "ann"})).await;
    hold(&other.http, "there", json!({"owner": "bob"})).await;
    other.http.record_job("backup", &[(1, json!({"exit": 1}))]).await;
    let mutex = connect(&format!("leasehold://{}", other.address), "eve").await.mutex("db").unwrap();
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    let work = mutex.work_under(token, HOUR).await.unwrap();
    waiters.add(&other.http, "db", "dan");
    let page = Page::of(&own);
    page.shows(".totals dd, #engine-name", &["3", "3", "1", "1", "1", "postgres"]);
    page.shows("#locks :is(.owner, .use)", &["eve", "in use by eve", "ann", "bob"]);
    page.shows_match("[data-key=here] .since", "^held for");
    page.shows_match("[data-key=there] .since", "^requested");

    page.begin_unlock("db", "eve");
    page.click("#unlock-confirm");
    page.shows("#holders :is(.state, .use)", &["ending", "once eve has stopped"]);
    drop(work);
    page.shows("#holders .owner", &["dan"]);
    page.assert_clean();
}

/// Starts nginx with the shipped configuration, its lines for TLS, and the path prefix `/tools/locks`.
fn proxy_with_tls() -> Balancer {
    let proxy = Balancer::start(Kind::Nginx).unwrap();
    let (folder, pair) = (proxy.folder(), rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap());
    fs::write(folder.join("chain.pem"), pair.cert.pem()).unwrap();
    fs::write(folder.join("key.pem"), pair.signing_key.serialize_pem()).unwrap();
    let listen = format!("listen {}", proxy.addr());
    let config = fs::read_to_string(folder.join("nginx.conf"))
        .unwrap()
        .replace(&listen, &format!("rewrite ^/tools/locks(/.*) $1 last; return 404; {listen} ssl"))
        .replace("# ssl_", "ssl_")
        .replace("/etc/leasehold", folder.to_str().unwrap());
    fs::write(folder.join("nginx.conf"), config).unwrap();
    proxy.restart().unwrap();
    proxy
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn the_page_and_its_example_work_behind_a_proxy_with_tls_and_a_path_prefix() {
    let (postgres, proxy, tokens) = (Postgres::start().unwrap(), proxy_with_tls(), TokensFile::new());
    let (secret, mut replicas) = (tokens.grant("admin", &["shop/"], ALL_RIGHTS), Vec::new());
    for address in proxy.replicas() {
        let configure = |config: &mut leasehold_server::Config| {
            (config.listen, config.tokens, config.behind_proxy) = (address, Some(tokens.path.clone()), true);
        };
        replicas.push(Service::on(&postgres.url(), configure).await);
    }
    let page = Page::at("about:blank");
    page.devtools("Security.setIgnoreCertificateErrors", json!({"ignore": true}));
    page.open(&format!("https://{}/tools/locks/", proxy.addr()));
    page.sign_in(&secret);
    let url = format!("leaseholds://{}/tools/locks", proxy.addr());
    page.shows(
        "#example code",
        &[&format!("leasehold run --engine '{url}?token_file=FILE' shop/demo -- sleep 60")],
    );
    // The console has the 401 response from before signing in.
    assert!(page.console().iter().any(|entry| entry.contains("401")));

    let url = format!("{url}?token={secret}&ca={}/chain.pem", proxy.folder().display());
    connect(&url, "ann").await.mutex("shop/demo").unwrap().reserve(HOUR).await.unwrap().unwrap();
    page.shows("#locks .name", &["shop/demo"]);
    page.assert_clean();
    replicas.remove(0).stop().await;
    page.begin_unlock("shop/demo", "ann");
    page.click("#unlock-confirm");
    page.shows(
        "#status, #details-summary, #unlock-result",
        &["Live", "This lock is free.", "Ended. The lock is free."],
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn an_unreachable_postgres_leaves_locks_unknown_until_it_is_back() {
    let postgres = Postgres::start().unwrap();
    let service = Service::on(&postgres.url(), |_| {}).await;
    hold(&service.http, "job", json!({"owner": "ann"})).await;
    let page = Page::of(&service);
    page.begin_unlock("job", "ann");
    postgres.stop().unwrap();
    page.shows("#status, #locks .name", &["Engine unreachable", "job"]);
    page.click("#unlock-confirm");
    page.shows_match("#unlock-result.error", "^(Nothing was changed|The outcome is unknown): ");

    page.open("about:blank");
    page.open(&format!("http://{}/#lock=job", service.address));
    page.shows("#status, #empty, #example", &["Engine unreachable"]);
    page.shows_match("#details-summary", "^The state of this lock is unknown");
    postgres.restart().unwrap();
    page.shows("#status, #holders :is(.owner, .state)", &["Live", "ann"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn a_truncated_listing_is_announced_and_details_are_read_from_the_engine() {
    let (spy, _directory) = Spy::start().await;
    spy.is_resharding.store(true, Ordering::SeqCst);
    let service = Service::over(spy.clone(), |_| {}).await;
    let page = Page::of(&service);
    page.shows("#empty, #example", &["No scanned lock is held."]);
    page.shows_match("#truncated", "^Locks may be missing");

    let mutex = connect(&format!("leasehold://{}", service.address), "ann").await.mutex("db").unwrap();
    let token = mutex.reserve(HOUR).await.unwrap().unwrap();
    let _work = mutex.work_under(token, HOUR).await.unwrap();
    page.shows("#locks .use", &["in use by ann"]);
    let reads_of_workers = || spy.reads().iter().filter(|name| *name == "db#leasehold-work").count();
    let before = reads_of_workers();
    page.click("#locks .name");
    page.shows("#holders .use", &["in use by ann"]);
    assert!(reads_of_workers() > before);

    spy.is_resharding.store(false, Ordering::SeqCst);
    page.shows("#truncated, #locks .name", &["db"]);
    page.assert_clean();
}
