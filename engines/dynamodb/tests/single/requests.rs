//! How many requests each operation takes, and what happens when a response is lost. Most tests run on both dynalite and
//! moto.

use leasehold_core::engine::Refusal;
use leasehold_core::{Engine, Standing};
use leasehold_dynamodb::DynamoDb;
use leasehold_testkit::dynamodb::{DynamoDb as Server, Kind};
use serde_json::json;

use crate::relay::Relay;
use crate::support::*;

/// A server, and an engine whose requests a relay records.
async fn open_with_relay(kind: Kind, open: impl AsyncFn(&str) -> DynamoDb) -> (Server, Relay, DynamoDb) {
    let server = Server::start_kind(kind).unwrap();
    let relay = Relay::before(server.addr());
    let engine = open(&server.url_of(server.table(), relay.addr())).await;
    (server, relay, engine)
}

#[tokio::test]
#[ignore = "long: needs moto"]
async fn uncontended_acquire_renew_and_release_take_one_request_each() {
    for kind in [Kind::Dynalite, Kind::Moto] {
        let (server, relay, engine) = open_with_relay(kind, open_without_time_outs).await;
        assert_eq!(relay.take_operations(), ["DescribeTable"], "once, for all locks");
        let mut last = None;
        // The first turn finds no item, the second finds an item with the last token, and the third uses a new engine, as
        // another process would.
        for turn in 0..3 {
            let other = open_without_time_outs(&server.url_of(server.table(), relay.addr())).await;
            relay.take_operations();
            let (engine, claim) = (if turn == 2 { &other } else { &engine }, claim("m", turn + 1));
            let taken = token(&engine.join_one(&claim).await);
            assert_eq!(relay.take_operations(), ["UpdateItem"], "{kind:?}: to take it");
            assert!(last < Some(taken), "{kind:?}: {taken:?} after {last:?}");
            for _ in 0..3 {
                assert_eq!(token(&engine.look(&claim).await), taken);
                assert_eq!(relay.take_operations(), ["UpdateItem"], "{kind:?}: to renew it");
            }
            engine.release(&claim).await;
            assert_eq!(relay.take_operations(), ["UpdateItem"], "{kind:?}: to release it");
            assert_eq!(queue_len(engine, &claim).await, 0);
            assert_eq!(relay.take_operations(), ["GetItem"], "{kind:?}: to see that it is free");
            last = Some(taken);
        }
    }
}

#[tokio::test]
#[ignore = "long: needs moto"]
async fn a_lock_last_seen_held_is_acquired_in_one_request() {
    for kind in [Kind::Dynalite, Kind::Moto] {
        let (server, relay, engine) = open_with_relay(kind, open_without_time_outs).await;
        let other = open(&server.url()).await;
        let (theirs, tried, ours) = (claim("m", 1), claim("m", 2), claim("m", 3));
        let first = token(&other.join_one(&theirs).await);
        assert_eq!(ahead(&engine.join_one(&tried).await), 1, "{kind:?}");
        engine.release(&tried).await;
        other.release(&theirs).await;
        relay.take_operations();
        assert!(token(&engine.join_one(&ours).await) > first, "{kind:?}");
        assert_eq!(relay.take_operations(), ["UpdateItem"], "{kind:?}");
    }
}

/// A delayed copy of a join finds the queue empty, and carries an old token. So does the delayed copy of its release.
#[tokio::test]
#[ignore = "long: needs moto"]
async fn delayed_requests_never_lower_the_token() {
    for kind in [Kind::Dynalite, Kind::Moto] {
        let (server, relay, engine) = open_with_relay(kind, open).await;
        let other = open(&server.url()).await;
        relay.take_operations();
        token(&engine.join_one(&claim("m", 1)).await);
        engine.release(&claim("m", 1)).await;
        token(&other.join_one(&claim("m", 2)).await);
        other.release(&claim("m", 2)).await;
        let last = token(&other.join_one(&claim("m", 3)).await);
        other.release(&claim("m", 3)).await;
        relay.repeat().await;
        assert!(token(&other.join_one(&claim("m", 4)).await) > last, "{kind:?}");
    }
}

#[tokio::test]
async fn concurrent_joins_of_one_lock_share_one_write() {
    let (_server, relay, engine) = open_with_relay(Kind::Dynalite, open_without_time_outs).await;
    let claims: Vec<_> = (1..=50).map(|id| claim("m", id)).collect();
    relay.take_operations();
    let standings = engine_join(&engine, &claims).await;
    assert_eq!(ahead(&standings[49]), 49);
    assert_eq!(relay.take_operations(), ["GetItem", "UpdateItem"]);
}

#[tokio::test]
async fn refused_tries_only_read_once_the_holders_renewal_is_observed() {
    let (server, relay, engine) = open_with_relay(Kind::Dynalite, open_without_time_outs).await;
    let (other, holder) = (open_without_time_outs(&server.url()).await, claim("m", 1));
    let requests = async |id| {
        relay.take_operations();
        assert_eq!(
            engine.try_claim(&[claim("m", id)]).await.remove(0).unwrap(),
            Standing::Refused(Refusal::Busy)
        );
        relay.take_operations()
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
async fn a_retried_request_that_had_succeeded_is_applied_once() {
    for kind in [Kind::Dynalite, Kind::Moto] {
        let (server, relay, engine) = open_with_relay(kind, open).await;
        // Tokens that are ahead of the clock are consecutive, so they count the grants.
        let token_item = json!({ "N": (1u64 << 52).to_string() });
        let item = json!({ "lock_name": { "S": "m" }, "revision": { "S": "r" }, "token": token_item });
        server.ask("PutItem", &json!({ "TableName": server.table(), "Item": item })).unwrap();
        let (holder, next) = (claim("m", 1), claim("m", 2));
        let before = token(&engine.join_one(claim("m", 3)).await).get();
        engine.release(&claim("m", 3)).await;
        relay.lose_answer_to("UpdateItem");
        let first = token(&engine.join_one(&holder).await);
        assert_eq!(first.get(), before + 1, "{kind:?}: the token was given once");
        relay.lose_answer_to("UpdateItem");
        assert_eq!(ahead(&engine.join_one(&next).await), 1, "{kind:?}");
        assert_eq!(queue_len(&engine, &next).await, 2, "{kind:?}: nobody stands there twice");
        relay.lose_answer_to("UpdateItem");
        assert_eq!(token(&engine.look(&holder).await), first, "{kind:?}: what was renewed is not gone");
        relay.lose_answer_to("UpdateItem");
        engine.release(&holder).await;
        let second = token(&engine.look(&next).await);
        assert_eq!(second.get(), before + 2, "{kind:?}: it was handed over once");

        let fast = claim("fast path", 4);
        relay.lose_answer_to("UpdateItem");
        assert_eq!(token(&engine.join_one(&fast).await), token(&engine.look(&fast).await), "{kind:?}");
        assert_eq!(queue_len(&engine, &fast).await, 1, "{kind:?}");
    }
}
