//! How long a queue may be, and when a dead claim expires.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::engine::Refusal;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, Engine, Env, Meta, Standing};
use leasehold_dynamodb::{Config, DynamoDb};
use leasehold_testkit::dynamodb::DynamoDb as Server;
use leasehold_testkit::time::{self, SkewedClock};
use serde_json::json;

use crate::relay::Relay;
use crate::support::*;

#[tokio::test]
async fn a_queue_that_would_not_fit_into_an_item_is_full() {
    let server = Server::start().unwrap();
    let engine = open_without_timers(&server.url()).await;
    let payload: Arc<str> = "x".repeat(1024).into();
    let full =
        |id| Claim { meta: Meta { payload: Some(payload.clone()), ..claim("m", id).meta }, ..claim("m", id) };
    let claims: Vec<_> = (1..=400).map(full).collect();
    let mut standings = Vec::new();
    for batch in claims.chunks(engine.info().batch_max) {
        standings.extend(engine.join(batch).await.into_iter().map(Result::unwrap));
    }
    let fit = standings.iter().take_while(|s| !matches!(s, Standing::Refused(_))).count();
    assert!((300..400).contains(&fit), "{fit} claims with the longest payload fit into 400 KB");
    assert_eq!(standings[399], Standing::Refused(Refusal::QueueFull { max: u32::try_from(fit).unwrap() }));
    // A full queue still works: the holder releases, the next claim gets its token, and that makes room for one more.
    engine.release(&claims[0]).await;
    token(&engine.look(&claims[1]).await);
    assert_eq!(ahead(&engine.join_one(&full(1000)).await), u32::try_from(fit).unwrap() - 1);
}

/// This is the state after all clients in a full queue have crashed.
#[tokio::test]
async fn a_full_item_has_room_once_its_claims_expire() {
    let server = Server::start().unwrap();
    let engine = open_without_timers(&server.url()).await;
    let payload: Arc<str> = "x".repeat(1024).into();
    let dead = |id| Claim {
        meta: Meta { payload: Some(payload.clone()), ..claim("m", id).meta },
        ttl: SHORT,
        ..claim("m", id)
    };
    let (claims, next) = ((1..=400).map(dead).collect::<Vec<_>>(), dead(1000));
    for batch in claims.chunks(engine.info().batch_max) {
        engine.join(batch).await;
    }
    let clock = Arc::new(SkewedClock::with_wall_offset(0));
    let config = Config::from_url(EngineUrl::parse(&server.url()).unwrap()).unwrap();
    let newcomer = DynamoDb::open(config, time::env(&clock)).await.unwrap();
    assert!(matches!(newcomer.join_one(&next).await, Standing::Refused(Refusal::QueueFull { .. })));
    // A waiter in a long queue lives 50 ms longer for each claim.
    clock.skip(SHORT + Duration::from_millis(50) * 400);
    token(&newcomer.join_one(&next).await);
}

/// A new client must observe a claim unchanged for its whole TTL, however long ago the claim was last renewed.
#[tokio::test]
async fn a_new_client_observes_a_dead_holder_for_a_whole_ttl() {
    let server = Server::start().unwrap();
    let holder = Claim { ttl: SHORT, ..claim("m", 1) };
    token(&open(&server.url()).await.join_one(&holder).await);
    let clock = Env::system().clock;
    // The holder's TTL passes twice over, but no client is observing it.
    clock.sleep_until(clock.now() + SHORT * 2).await;
    let (engine, next) = (open(&server.url()).await, claim("m", 2));
    let came = clock.now();
    let Standing::Queued { look_again, .. } = engine.join_one(&next).await else {
        panic!("nobody is known to be dead")
    };
    assert!(look_again <= SHORT && look_again > SHORT / 2, "{look_again:?}");
    while let Standing::Queued { look_again, .. } = engine.look(&next).await {
        clock.sleep_until(clock.now() + look_again.max(Duration::from_millis(1))).await;
    }
    assert!(clock.now() >= came + SHORT);
    assert_eq!(engine.look(&holder).await, Standing::Gone);
}

#[tokio::test]
async fn a_token_that_is_ahead_of_the_clock_outlives_the_queue() {
    let (server, ahead) = (Server::start().unwrap(), 1 << 52);
    let item =
        json!({ "lock_name": { "S": "m" }, "revision": { "S": "r" }, "token": { "N": ahead.to_string() } });
    server.ask("PutItem", &json!({ "TableName": server.table(), "Item": item })).unwrap();
    for turn in 1..=3 {
        let (engine, claim) = (open(&server.url()).await, claim("m", turn));
        assert_eq!(u128::from(token(&engine.join_one(&claim).await).get()), ahead + turn);
        engine.release(&claim).await;
        assert_eq!(queue_len(&engine, &claim).await, 0);
    }
}

#[tokio::test]
async fn tokens_rise_after_an_item_is_restored() {
    let server = Server::start().unwrap();
    let key = json!({ "TableName": server.table(), "Key": { "lock_name": { "S": "m" } } });
    let mut last = None;
    for layout in ["", "&layout=aws"] {
        let engine = open(&format!("{}{layout}", server.url())).await;
        // One claim takes the fast path, and two are written after a read.
        for claims in [&[claim("m", 1)][..], &[claim("m", 1), claim("m", 2)]] {
            let mut lock = async || {
                let granted = token(&engine.join(claims).await.remove(0).unwrap());
                assert!(last.replace(granted) < Some(granted), "{layout} {}", claims.len());
                for claim in claims.iter().rev() {
                    engine.release(claim).await;
                }
            };
            lock().await;
            let backup = server.ask("GetItem", &key).unwrap()["Item"].take();
            lock().await;
            server.ask("PutItem", &json!({ "TableName": server.table(), "Item": backup })).unwrap();
            lock().await;
        }
    }
}

/// Otherwise DynamoDB could delete the item of a held lock, because a holder without `forget` never postpones the deletion
/// time.
#[tokio::test]
async fn a_client_without_forget_removes_the_deletion_time() {
    let server = Server::start().unwrap();
    let forgetful = open(&format!("{}&forget=48h", server.url())).await;
    let engine = open(&server.url()).await;
    let [earlier, holder, waiter] = [1, 2, 3].map(|id| claim("m", id));
    let has_date = || {
        let key = json!({ "lock_name": { "S": "m" } });
        let found = server.ask("GetItem", &json!({ "TableName": server.table(), "Key": key })).unwrap();
        found["Item"].get("forget_after").is_some()
    };
    forgetful.join_one(&earlier).await;
    forgetful.release(&earlier).await;
    assert!(has_date());
    token(&engine.join_one(&holder).await);
    assert!(!has_date(), "when it takes the lock");
    assert_eq!(ahead(&forgetful.join_one(&waiter).await), 1);
    assert!(has_date());
    token(&engine.look(&holder).await);
    assert!(!has_date(), "when it renews");
}

/// Confirms the manual's warning that deleting an item breaks exclusion.
#[tokio::test]
async fn deleting_an_item_loses_its_holder() {
    let server = Server::start().unwrap();
    let (ours, theirs) = (open(&server.url()).await, open(&server.url()).await);
    let [earlier, holder, other] = [1, 2, 3].map(|id| claim("m", id));
    ours.join_one(&earlier).await;
    ours.release(&earlier).await;
    token(&ours.join_one(&holder).await);
    let key = json!({ "lock_name": { "S": "m" } });
    server.ask("DeleteItem", &json!({ "TableName": server.table(), "Key": key })).unwrap();
    let second = token(&theirs.join_one(&other).await);
    assert_eq!(ours.look(&holder).await, Standing::Gone, "at its next renewal the first one hears of it");
    assert_eq!(token(&theirs.look(&other).await), second);
}

#[tokio::test]
async fn a_new_item_starts_its_tokens_at_the_servers_clock() {
    let server = Server::start().unwrap();
    let (relay, mut last) = (Relay::before(server.addr()), None);
    let url = format!("{}&timeout=60s", server.url_of(server.table(), relay.addr()));
    // One claim takes the fast path, and two are written after a read. The clients' clocks are years off, in both directions.
    for (minute, (claims, years)) in
        [(1, 0), (2, 0), (1, 20), (1, -20), (2, 20), (2, -20)].into_iter().enumerate()
    {
        relay.set_date(&format!("Thu, 01 Jan 2026 00:0{minute}:00 GMT"));
        let clock = Arc::new(SkewedClock::with_wall_offset(years * 365 * 24 * 3600));
        let config = Config::from_url(EngineUrl::parse(&url).unwrap()).unwrap();
        let engine = DynamoDb::open(config, time::env(&clock)).await.unwrap();
        let standing = engine.join(&[claim("m", 1), claim("m", 2)][..claims]).await.remove(0).unwrap();
        assert!(last.replace(token(&standing)) < Some(token(&standing)), "{minute}");
        let key = json!({ "lock_name": { "S": "m" } });
        server.ask("DeleteItem", &json!({ "TableName": server.table(), "Key": key })).unwrap();
    }
}
