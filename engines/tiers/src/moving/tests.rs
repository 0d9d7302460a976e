//! Moves over memory engines.

use std::sync::Arc;

use leasehold_core::{Client, Engine, Name, Query};

use crate::Phase;
use crate::tests::{Servers, moving, route, token};

#[tokio::test]
async fn tokens_rise_over_a_move_and_back_and_other_routes_keep_theirs() {
    let servers = Arc::<Servers>::default();
    let neighbour = || route("x/kept", "b");
    let kept = servers.token([neighbour()], "x/kept").await.unwrap();
    let mut last = 0;
    for (from, to) in [("a", "b"), ("b", "a"), ("a", "b"), ("b", "a,b,c"), ("a,b,c", "a,c")] {
        let phases = [Phase::Old, Phase::Both, Phase::New].map(|phase| moving("x/**", from, phase, to));
        for step in phases.into_iter().chain([route("x/**", to)]) {
            let next = servers.token([neighbour(), step], "x/1").await.unwrap();
            assert!(next > last, "{from} to {to}: {next} after {last}");
            last = next;
        }
    }
    let raw = token(&Client::new(servers.get("b")).unwrap(), "x/kept").await.unwrap();
    assert!(raw > kept);
    assert!(servers.token([neighbour()], "x/kept").await.unwrap() < raw + 100);
}

#[tokio::test]
async fn a_split_route_keeps_its_offset() {
    let servers = Arc::<Servers>::default();
    let moved = servers.token([moving("x/**", "a", Phase::New, "b")], "x/y/1").await.unwrap();
    assert!(servers.token([route("x/y/**", "b"), route("x/**", "b")], "x/y/1").await.unwrap() > moved);
}

#[tokio::test]
async fn a_skipped_cut_over_and_a_retired_engine_are_refused() {
    let servers = Arc::<Servers>::default();
    servers.token([moving("x/**", "a", Phase::Both, "b")], "x/1").await.unwrap();
    let skipped = servers.token([route("x/**", "b")], "x/1").await.unwrap_err();
    assert!(skipped.to_string().contains("never cut over"), "{skipped}");
    // Before the cut-over the move can be abandoned.
    servers.token([route("x/**", "a")], "x/1").await.unwrap();
    servers.token([moving("x/**", "a", Phase::New, "b")], "x/1").await.unwrap();
    for stale in [route("x/**", "a"), moving("x/**", "a", Phase::Old, "b")] {
        let error = servers.token([stale], "x/1").await.unwrap_err();
        assert!(error.to_string().contains("has moved from a to b"), "{error}");
    }
}

#[tokio::test]
async fn connecting_does_not_cut_over_and_a_client_that_only_inspects_sees_it_later() {
    let (servers, name) = (Arc::<Servers>::default(), Name::new("x/1").unwrap());
    let [inspector, holder] = [(); 2].map(|()| servers.client([moving("x/**", "a", Phase::New, "b")]));
    inspector.connect_route(&name).await.unwrap();
    assert_eq!(servers.get("b").setting(None).await.unwrap(), None);
    let guard = holder.mutex("x/1").unwrap().lock().await.unwrap();
    let queue = inspector.inspect(Query::exactly(&name)).await.unwrap().queue(&name).unwrap();
    assert_eq!(queue.claims[0].token, Some(guard.token()));
}

#[tokio::test]
async fn names_that_stay_behind_keep_their_offset_when_their_old_route_moves_on() {
    let servers = Arc::<Servers>::default();
    let before = servers.token([moving("x/**", "a", Phase::New, "b")], "x/vip/1").await.unwrap();
    let routes = || [route("x/vip/**", "b"), moving("x/**", "b", Phase::New, "c")];
    servers.token(routes(), "x/1").await.unwrap();
    assert!(servers.token(routes(), "x/vip/1").await.unwrap() > before);
}

#[tokio::test]
async fn an_idle_route_cannot_skip_its_cut_over_and_is_admitted_after_it() {
    let servers = Arc::<Servers>::default();
    let busy = servers.client([moving("idle/**", "a", Phase::New, "b"), route("**", "a")]);
    token(&busy, "other").await.unwrap();
    // The move is marked in the background, which needs no timer on memory engines.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    let finished = servers.client([route("idle/**", "b"), route("**", "a")]);
    let error = token(&finished, "idle/1").await.unwrap_err();
    assert!(error.to_string().contains("never cut over"), "{error}");
    let first = token(&busy, "idle/1").await.unwrap();
    assert!(token(&finished, "idle/1").await.unwrap() > first);
}

#[tokio::test]
async fn a_file_from_an_earlier_move_is_refused() {
    let servers = Arc::<Servers>::default();
    for (from, to) in [("a", "b"), ("b", "c")] {
        servers.token([moving("x/**", from, Phase::New, to)], "x/1").await.unwrap();
    }
    for phase in [Phase::Both, Phase::New] {
        let error = servers.token([moving("x/**", "a", phase, "b")], "x/1").await.unwrap_err();
        assert!(error.to_string().contains("out of date"), "{error}");
    }
}
