//! Clients whose files disagree.

use leasehold::ErrorKind::Refused;
use leasehold::IfFree;
use leasehold_testkit::events::until;

use super::{Site, assert_fails, is_free, route, shut_down, stock};

#[tokio::test]
async fn a_newcomer_is_refused_only_on_the_routes_that_disagree() {
    let site = Site::sqlite(&["a", "b"]);
    let running = site.client(&(route("jobs/**", "a") + &route("carts/**", "b"))).await;
    let job = running.mutex("jobs/1").unwrap().lock().await.unwrap();
    assert!(is_free(&running, "carts/1").await);

    let newcomer = site.client(&(route("jobs/**", "b") + &route("carts/**", "b"))).await;
    assert_fails(&newcomer, "jobs/1", Refused, &["jobs/**"]).await;
    assert!(is_free(&newcomer, "carts/1").await);
    assert!(job.is_valid() && is_free(&running, "jobs/2").await);

    shut_down(running).await;
    let jobs = newcomer.mutex("jobs/1").unwrap();
    until("the newcomer is admitted", async || matches!(jobs.try_lock().await.if_free(), Ok(Some(_)))).await;
}

#[tokio::test]
async fn a_refused_client_does_not_lock_out_clients_with_the_running_routes() {
    let site = Site::sqlite(&["a", "b"]);
    let (right, wrong) = (route("jobs/**", "a") + &route("**", "b"), route("**", "b"));
    let running = site.client(&right).await;
    assert!(is_free(&running, "jobs/1").await && is_free(&running, "carts/1").await);
    let refused = site.client(&wrong).await;
    assert_fails(&refused, "jobs/1", Refused, &["routes disagree"]).await;
    assert!(is_free(&site.client(&right).await, "jobs/1").await);
    assert_fails(&refused, "jobs/1", Refused, &["routes disagree"]).await;
}

#[tokio::test]
async fn only_neighbouring_phases_run_side_by_side() {
    let site = Site::sqlite(&["a", "b"]);
    let in_phase =
        async |phase| site.client(&(stock(&["a"], Some((phase, &["b"]))) + &route("**", "b"))).await;
    let old = in_phase("old").await;
    // A lock waits for the announcement only on its own engine.
    assert!(is_free(&old, "other").await);
    let _held = old.mutex("stock/1").unwrap().lock().await.unwrap();
    assert!(!is_free(&in_phase("both").await, "stock/1").await);
    let new = in_phase("new").await;
    assert_fails(&new, "stock/1", Refused, &["routes disagree", "stock/**"]).await;
    shut_down(new).await;
    // The refused client has not cut over.
    assert!(is_free(&in_phase("old").await, "stock/2").await);
}

#[tokio::test]
async fn a_file_from_before_the_cut_over_is_refused() {
    let site = Site::sqlite(&["a", "b"]);
    let new = site.client(&stock(&["a"], Some(("new", &["b"])))).await;
    assert!(is_free(&new, "stock/1").await);
    shut_down(new).await;
    for routes in [stock(&["a"], None), stock(&["a"], Some(("old", &["b"])))] {
        assert_fails(&site.client(&routes).await, "stock/1", Refused, &["has moved from a to b"]).await;
    }
}

#[cfg(feature = "dynamodb")]
#[test]
#[ignore = "long: waits for an announcement to expire"]
fn a_dead_client_does_not_refuse_short_lived_ones_on_dynamodb() {
    let server = leasehold_testkit::dynamodb::DynamoDb::start().unwrap();
    let mut site = Site::sqlite(&["b"]);
    site.engines.push(("a", server.url()));
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // A runtime that is never driven again sends nothing, like a process that was killed.
    let dead = runtime();
    let _client = dead.block_on(async {
        let client = site.client(&route("**", "a")).await;
        assert!(is_free(&client, "jobs/1").await);
        client
    });
    runtime().block_on(async {
        let client = site.client(&(route("jobs/**", "b") + &route("**", "a"))).await;
        for name in ["other", "jobs/1"] {
            client.connect_route(&leasehold::Name::new(name).unwrap()).await.unwrap();
        }
    });
}
