//! Hierarchical locks.

use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::poll;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::observe::What;
use leasehold_core::route::{Lane, Route, Router, Tier};
use leasehold_core::{DEPTH_MAX, Engine, ErrorKind, IfFree, Memory, Name, Node, Result};

use super::LONG;
use super::support::{TTL, World};

fn node(world: &World, name: &str) -> Node {
    world.client.hierarchy("w").unwrap().node(name).unwrap()
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T>, words: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains(words), "{error}");
}

#[tokio::test]
async fn a_timeout_or_cancellation_leaves_no_hold_on_the_ancestors() {
    let world = World::new();
    let held = node(&world, "w/eu").lock().await.unwrap();
    let below = node(&world, "w/eu/berlin").at_least(LONG);
    let mut timed = Box::pin(below.lock_within(Duration::from_secs(1)));
    let mut cancelled = Box::pin(below.lock());
    assert!(poll!(&mut timed).is_pending() && poll!(&mut cancelled).is_pending());
    assert_eq!(world.queues().await, [3, 3]);
    world.advance(Duration::from_secs(1));
    assert!(timed.await.if_free().unwrap().is_none());
    drop((cancelled, held));
    world.expect_queues(&[]).await;
}

#[tokio::test]
async fn the_loss_of_any_hold_is_the_loss_of_the_node() {
    for (level, name) in ["w", "w/eu", "w/eu/berlin"].into_iter().enumerate() {
        let world = World::new();
        let guard = node(&world, "w/eu/berlin").lock().await.unwrap();
        let mut lost = Box::pin(guard.lost());
        assert!(poll!(&mut lost).is_pending());
        world.evict(guard.ancestors().get(level).unwrap_or(&guard)).await;
        lost.await;
        assert!(!guard.is_valid() && guard.remaining().is_zero() && guard.renewal_error().is_some());
        let error = guard.release().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Lost);
        assert!(error.to_string().contains(&format!("lock: {name})")), "{error}");
        world.expect_queues(&[]).await;
    }
}

#[tokio::test]
async fn run_cancels_the_work_when_an_ancestor_is_lost() {
    let world = World::new();
    let work = async |lease: leasehold_core::Lease| {
        world.evict(&lease.ancestors()[0]).await;
        std::future::pending::<()>().await;
    };
    assert_eq!(node(&world, "w/eu").run(work).await.unwrap_err().kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn minimum_and_maximum_holds_cover_the_ancestors() {
    let world = World::new();
    node(&world, "w/eu").at_least(TTL).lock().await.unwrap().release().await.unwrap();
    assert!(node(&world, "w").try_lock().await.if_free().unwrap().is_none());
    world.advance(TTL);
    let guard = node(&world, "w/eu").at_most(TTL / 10).lock().await.unwrap();
    world.advance(TTL / 10);
    assert!(!guard.is_valid());
    world.expect_queues(&[]).await;
}

#[tokio::test]
async fn bad_names_are_refused() {
    let world = World::new();
    assert_invalid(world.client.hierarchy("w/"), "remove that slash");
    assert_invalid(world.client.hierarchy(""), "empty");
    let tree = world.client.hierarchy("shop/w").unwrap();
    for outside in ["eu", "shop", "shop/west"] {
        assert_invalid(tree.node(outside), "begins with `shop/w/`");
    }
    for empty in ["shop/w/", "shop/w//eu"] {
        assert_invalid(tree.node(empty), "empty level");
    }
    let deep = |depth| tree.node(&format!("shop/w{}", "/é".repeat(depth)));
    assert_invalid(deep(DEPTH_MAX + 1), "use fewer levels");
    let guard = deep(DEPTH_MAX).unwrap().lock().await.unwrap();
    assert_eq!((guard.ancestors().len(), guard.ancestors()[0].name().as_str()), (DEPTH_MAX, "shop/w"));
}

#[tokio::test]
async fn a_tree_must_have_one_route_with_one_engine() {
    let world = World::on(Routed);
    assert_invalid(world.client.hierarchy("sharded"), "is sharded");
    let tree = world.client.hierarchy("w").unwrap();
    assert_invalid(tree.node("w/other/a"), "`w/other` has the route `w/other`");
    assert_invalid(tree.node("w/far"), "different engines");
}

#[tokio::test]
async fn under_mandatory_fencing_only_the_nodes_own_token_must_be_read() {
    let world = World::on(Routed);
    let unread = || world.count(|what| *what == What::TokenUnread);
    assert_invalid(node(&world, "w/eu/berlin").lock().await, "requires fencing");
    let fenced = node(&world, "w/eu/berlin").fenced();
    fenced.run(async |lease| lease.token()).await.unwrap();
    assert_eq!(unread(), 0);
    let guard = fenced.lock().await.unwrap();
    assert!(fenced.try_lock().await.if_free().unwrap().is_none());
    drop(guard);
    assert_eq!(unread(), 1);
}

/// The memory engine with routes that require fencing.
#[derive(Debug)]
struct Routed(Memory);

impl Router for Routed {
    fn route(&self, name: &Name) -> Result<Arc<Route>> {
        let pattern = if name.as_str() == "w/other" { "w/other" } else { "**" };
        let mut route =
            Route::new(pattern.into(), usize::from(name.as_str() == "w/far"), self.inner().info().clone());
        (route.sharded, route.fencing_required) = (name.as_str() == "sharded", true);
        Ok(Arc::new(route))
    }

    fn connect(&self, name: &Name) -> Pin<Box<dyn Future<Output = Result<Arc<Route>>> + Send>> {
        Box::pin(std::future::ready(self.route(name)))
    }

    fn require(&self, _: &[leasehold_core::Guarantee]) -> Result<()> {
        Ok(())
    }

    fn close(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async {})
    }

    fn lanes(&self) -> Vec<Lane> {
        ["near", "far"].map(|name| Lane { name: name.into(), info: self.inner().info().clone() }).into()
    }

    fn tiers(&self) -> Vec<Tier> {
        Vec::new()
    }

    fn lifelines(&self) -> Vec<BorrowedFd<'_>> {
        Vec::new()
    }
}

impl Wrapper for Routed {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn router(&self) -> Option<&dyn Router> {
        Some(self)
    }
}
