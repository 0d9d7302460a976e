//! Where names go, and the rules of a route.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use leasehold::observe::{Event, Observer, What};
use leasehold::{ErrorKind, IfFree, Query};
use leasehold_testkit::redis::Redis;

use super::{Site, assert_fails, is_free, route};

#[tokio::test]
async fn a_route_that_needs_correctness_is_refused_on_redis_before_any_grant() {
    let redis = Redis::start().unwrap();
    let site = Site::new([("fast", redis.url())]);
    let routes = route("payments/**", "fast") + "require = ['correctness']\n" + &route("carts/**", "fast");
    let client = site.client(&routes).await;
    // The second attempt finds the engine connected.
    for _ in 0..2 {
        assert_fails(&client, "payments/7", ErrorKind::Unsupported, &["payments/**", "correctness"]).await;
        assert!(site.locks_in("fast").await.is_empty());
        assert!(is_free(&client, "carts/7").await);
    }
}

#[tokio::test]
async fn a_name_without_a_route_is_an_error() {
    let site = Site::sqlite(&["a"]);
    let client = site.client(&route("jobs/**", "a")).await;
    assert_fails(&client, "job/1", ErrorKind::InvalidInput, &["no route", "job/1"]).await;
}

#[tokio::test]
async fn all_takes_locks_across_routes_or_none() {
    let site = Site::sqlite(&["a", "b"]);
    let routes = route("carts/**", "a") + &route("stock/**", "b");
    let (one, two) = (site.client(&routes).await, site.client(&routes).await);
    let both = one.all(["stock/1", "carts/1"]).unwrap();

    let taken = two.mutex("stock/1").unwrap().lock().await.unwrap();
    assert!(both.try_lock().await.if_free().unwrap().is_none());
    two.mutex("carts/1").unwrap().lock().await.unwrap().release().await.unwrap();
    taken.release().await.unwrap();

    let guards = both.lock().await.unwrap();
    assert_eq!(site.locks_in("a").await, ["carts/1"]);
    assert_eq!(site.locks_in("b").await, ["stock/1"]);
    let page = two.inspect(Query { limit: 10, ..Query::default() }).await.unwrap();
    let listed: Vec<_> = page.queues.iter().map(|queue| queue.name.as_str()).collect();
    assert_eq!(listed, ["carts/1", "stock/1"]);
    guards.release().await.unwrap();
    assert!(is_free(&two, "carts/1").await && is_free(&two, "stock/1").await);
}

#[tokio::test]
async fn a_route_sets_and_limits_the_ttl() {
    let site = Site::sqlite(&["a"]);
    let client = site.client(&(route("jobs/**", "a") + "ttl = '1h'\nmax_ttl = '2h'\n")).await;
    let mutex = client.mutex("jobs/1").unwrap();
    assert!(mutex.lock().await.unwrap().remaining() > Duration::from_secs(1800));
    let error = mutex.ttl(Duration::from_secs(3 * 3600)).lock().await.unwrap_err();
    assert!(error.kind() == ErrorKind::InvalidInput && error.to_string().contains("max_ttl"), "{error}");
}

/// The locks whose token was not read.
#[derive(Debug, Default)]
struct Unread(Mutex<Vec<String>>);

impl Observer for Unread {
    fn observe(&self, event: &Event<'_>) {
        if event.what == What::TokenUnread {
            self.0.lock().unwrap().push(event.name.to_string());
        }
    }
}

#[tokio::test]
async fn mandatory_fencing_refuses_a_plain_lock_and_reports_an_unread_token() {
    let site = Site::sqlite(&["a"]);
    let url = site.file(&(route("payments/**", "a") + "fencing = 'required'\n" + &route("**", "a")));
    let unread = Arc::new(Unread::default());
    let client = leasehold::connect(&url).observer(unread.clone()).await.unwrap();
    assert_fails(&client, "payments/1", ErrorKind::InvalidInput, &["payments/**", ".fenced()"]).await;
    let error = client.all(["carts/1", "payments/1"]).unwrap().lock().await.unwrap_err();
    assert!(error.to_string().contains("requires fencing"), "{error}");
    let error = client.semaphore("payments/1", 2).unwrap().fenced().acquire().await.unwrap_err();
    assert!(error.to_string().contains("cannot check a semaphore"), "{error}");
    assert!(is_free(&client, "carts/1").await);

    let fenced = async |name| client.mutex(name).unwrap().fenced().lock().await.unwrap();
    let read = fenced("payments/read").await;
    assert!(read.token().get() > 0);
    read.release().await.unwrap();
    fenced("payments/released").await.release().await.unwrap();
    drop(fenced("payments/dropped").await);
    assert_eq!(*unread.0.lock().unwrap(), ["payments/released", "payments/dropped"]);
}

#[tokio::test]
async fn a_name_with_a_region_has_one_home_and_a_per_region_name_one_in_each_region() {
    let site = Site::sqlite(&["east", "west"]);
    let routes = "
        [[routes]]
        pattern = 'inventory/{region}/**'
        regions = { eu = 'east', us = 'west' }
        [[routes]]
        pattern = 'carts/**'
        per_region = true
        regions = { eu = 'east', us = 'west' }
    ";
    let eu = site.client(&format!("region = 'eu'\n{routes}")).await;
    let us = site.client(&format!("region = 'us'\n{routes}")).await;

    let _stock = eu.mutex("inventory/us/1").unwrap().lock().await.unwrap();
    assert!(!is_free(&us, "inventory/us/1").await);
    let _eu_cart = eu.mutex("carts/1").unwrap().lock().await.unwrap();
    let _us_cart = us.mutex("carts/1").unwrap().try_lock().await.unwrap();
    assert_eq!(site.locks_in("east").await, ["carts/1"]);
    assert_eq!(site.locks_in("west").await, ["carts/1", "inventory/us/1"]);
    assert_fails(&eu, "inventory/asia/1", ErrorKind::InvalidInput, &["asia", "eu, us"]).await;
}

#[derive(Debug)]
struct Warnings(mpsc::Sender<String>);

impl Observer for Warnings {
    fn observe(&self, _: &Event<'_>) {}

    fn observe_warning(&self, warning: &str) {
        self.0.send(warning.into()).unwrap();
    }
}

#[tokio::test]
async fn observers_get_a_routes_warning_once_and_a_shutdown_sees_its_locks() {
    let mut site = Site::sqlite(&["a"]);
    site.engines[0].1.push_str("#x");
    let (sender, warnings) = mpsc::channel();
    let client =
        leasehold::connect(&site.file(&route("**", "a"))).add_observer(Warnings(sender)).await.unwrap();
    let guards = client.all(["x", "y"]).unwrap().lock().await.unwrap();
    assert_eq!(warnings.try_iter().filter(|text| text.contains("exclusion at risk")).count(), 1);
    assert_eq!(client.shutdown_when_idle(Duration::ZERO).await.unwrap_err().kind(), ErrorKind::Busy);
    guards.release().await.unwrap();
}
