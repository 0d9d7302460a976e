//! How many requests what takes; and what becomes of those whose answers are lost. Both servers.

use leasehold_core::engine::Refusal;
use leasehold_core::{Engine, Standing};
use leasehold_dynamodb::DynamoDb;
use leasehold_testkit::dynamodb::{DynamoDb as Server, Kind};

use crate::relay::Relay;
use crate::support::*;

/// A server, and an engine whose requests are taken note of.
async fn by_relay(kind: Kind, open: impl AsyncFn(&str) -> DynamoDb) -> (Server, Relay, DynamoDb) {
    let server = Server::start_kind(kind).unwrap();
    let relay = Relay::before(server.addr());
    let engine = open(&server.url_of(server.table(), relay.addr())).await;
    (server, relay, engine)
}

#[tokio::test]
#[ignore = "long: needs moto"]
async fn a_lock_that_nobody_else_wants_is_one_request_to_take_to_renew_and_to_release() {
    for kind in [Kind::Dynalite, Kind::Moto] {
        let (server, relay, engine) = by_relay(kind, open_without_time_outs).await;
        assert_eq!(relay.asked(), ["DescribeTable"], "once, for all locks");
        let mut last = None;
        // First when there is no item, then when it is there with the last token; then as another process.
        for turn in 0..3 {
            let other = open_without_time_outs(&server.url_of(server.table(), relay.addr())).await;
            relay.asked();
            let (engine, claim) = (if turn == 2 { &other } else { &engine }, claim("m", turn + 1));
            let taken = token(&engine.join_one(&claim).await);
            assert_eq!(relay.asked(), ["UpdateItem"], "{kind:?}: to take it");
            assert!(last < Some(taken), "{kind:?}: {taken:?} after {last:?}");
            for _ in 0..3 {
                assert_eq!(token(&engine.look(&claim).await), taken);
                assert_eq!(relay.asked(), ["UpdateItem"], "{kind:?}: to renew it");
            }
            engine.release(&claim).await;
            assert_eq!(relay.asked(), ["UpdateItem"], "{kind:?}: to release it");
            assert_eq!(standing_in(engine, &claim).await, 0);
            assert_eq!(relay.asked(), ["GetItem"], "{kind:?}: to see that it is free");
            last = Some(taken);
        }
    }
}

#[tokio::test]
#[ignore = "long: needs moto"]
async fn nor_does_it_take_more_where_somebody_else_was_last_seen_to_hold() {
    for kind in [Kind::Dynalite, Kind::Moto] {
        let (server, relay, engine) = by_relay(kind, open_without_time_outs).await;
        let other = open(&server.url()).await;
        let (theirs, tried, ours) = (claim("m", 1), claim("m", 2), claim("m", 3));
        let first = token(&other.join_one(&theirs).await);
        assert_eq!(ahead(&engine.join_one(&tried).await), 1, "{kind:?}");
        engine.release(&tried).await;
        other.release(&theirs).await;
        relay.asked();
        assert!(token(&engine.join_one(&ours).await) > first, "{kind:?}");
        assert_eq!(relay.asked(), ["UpdateItem"], "{kind:?}");
    }
}

/// The join that is done late finds nobody and brings its revision back, for which the release that is done late waits.
#[tokio::test]
#[ignore = "long: needs moto"]
async fn requests_that_are_done_late_set_no_token_back() {
    for kind in [Kind::Dynalite, Kind::Moto] {
        let (server, relay, engine) = by_relay(kind, open).await;
        let other = open(&server.url()).await;
        relay.asked();
        token(&engine.join_one(&claim("m", 1)).await);
        engine.release(&claim("m", 1)).await;
        token(&other.join_one(&claim("m", 2)).await);
        other.release(&claim("m", 2)).await;
        let last = token(&other.join_one(&claim("m", 3)).await);
        other.release(&claim("m", 3)).await;
        relay.repeat().await;
        // Nobody knows of the first one any more, so it stands there until it is dead.
        engine.release(&claim("m", 1)).await;
        assert!(token(&other.join_one(&claim("m", 4)).await) > last, "{kind:?}");
    }
}

#[tokio::test]
async fn what_comes_together_for_one_lock_is_one_write() {
    let (_server, relay, engine) = by_relay(Kind::Dynalite, open_without_time_outs).await;
    let claims: Vec<_> = (1..=50).map(|id| claim("m", id)).collect();
    relay.asked();
    let standings = engine_join(&engine, &claims).await;
    assert_eq!(ahead(&standings[49]), 49);
    assert_eq!(relay.asked(), ["GetItem", "UpdateItem"]);
}

#[tokio::test]
async fn refused_tries_only_read_once_the_holders_renewal_is_observed() {
    let (server, relay, engine) = by_relay(Kind::Dynalite, open_without_time_outs).await;
    let (other, holder) = (open_without_time_outs(&server.url()).await, claim("m", 1));
    let requests = async |id| {
        relay.asked();
        assert_eq!(
            engine.try_claim(&[claim("m", id)]).await.remove(0).unwrap(),
            Standing::Refused(Refusal::Busy)
        );
        relay.asked()
    };
    token(&other.join_one(&holder).await);
    requests(2).await;
    assert_eq!(requests(3).await, ["GetItem"]);
    token(&other.look(&holder).await);
    assert_eq!(requests(4).await, ["GetItem", "UpdateItem"]);
    assert_eq!(requests(5).await, ["GetItem"]);
}

async fn engine_join(engine: &impl One, claims: &[leasehold_core::Claim]) -> Vec<Standing> {
    engine.join(claims).await.into_iter().map(Result::unwrap).collect()
}

#[tokio::test]
#[ignore = "long: needs moto"]
async fn a_request_that_is_repeated_and_had_succeeded_is_recognised() {
    for kind in [Kind::Dynalite, Kind::Moto] {
        let (_server, relay, engine) = by_relay(kind, open).await;
        let (holder, next) = (claim("m", 1), claim("m", 2));
        relay.lose_answer_to("UpdateItem");
        let first = token(&engine.join_one(&holder).await);
        assert_eq!(first.get(), 1, "{kind:?}: the token was given once");
        relay.lose_answer_to("UpdateItem");
        assert_eq!(ahead(&engine.join_one(&next).await), 1, "{kind:?}");
        assert_eq!(standing_in(&engine, &next).await, 2, "{kind:?}: nobody stands there twice");
        relay.lose_answer_to("UpdateItem");
        assert_eq!(token(&engine.look(&holder).await), first, "{kind:?}: what was renewed is not gone");
        relay.lose_answer_to("UpdateItem");
        engine.release(&holder).await;
        let second = token(&engine.look(&next).await);
        assert_eq!(second.get(), 2, "{kind:?}: it was handed over once");
    }
}
