//! Unusable tables, endpoints, credentials and claims are reported, with a remedy.

use std::net::TcpListener;

use leasehold_core::engine::{Durability, Validity};
use leasehold_core::{Claim, Engine, ErrorKind, Meta, Query};
use leasehold_testkit::dynamodb::DynamoDb as Server;
use leasehold_testkit::requests::listed;
use serde_json::json;
use tokio::net::TcpSocket;

use crate::relay::Relay;
use crate::support::*;

#[tokio::test]
async fn a_missing_table_or_a_wrong_key_is_reported() {
    let server = Server::start().unwrap();
    server.make_table("other", &["id", "sort"]).unwrap();
    for (table, words) in [
        ("missing", "leasehold schema dynamodb --apply"),
        (
            "other",
            "the key of the table `other` is `id` (S, HASH) and `sort` (S, RANGE), and must be `lock_name` (S, HASH)",
        ),
    ] {
        let error = try_open(&server.url_of(table, server.addr())).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
        assert!(error.to_string().contains(words), "{error}");
    }
}

#[tokio::test]
async fn an_unreachable_or_silent_endpoint_is_reported() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    // Bind a port without listening, so that it refuses connections and no other process can take it.
    let refusing = TcpSocket::new_v4().unwrap();
    refusing.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed_port = refusing.local_addr().unwrap();
    for (addr, words) in
        [(closed_port, "cannot be reached"), (silent.local_addr().unwrap(), "does not answer in time")]
    {
        let url = format!("dynamodb://key:secret@locks?endpoint=http://{addr}&timeout=300ms");
        let error = try_open(&url).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(
            error.to_string().contains(words) && error.to_string().contains(&addr.to_string()),
            "{error}"
        );
        assert_eq!(error.to_string().contains("Connection refused"), addr == closed_port, "{error}");
    }
}

#[tokio::test]
async fn another_programs_item_is_refused_and_left_unchanged() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let item = json!({ "lock_name": { "S": "m" }, "claims": { "S": "not a list" } });
    let put = json!({ "TableName": server.table(), "Item": item });
    server.ask("PutItem", &put).unwrap();
    let error = engine.try_join(&claim("m", 1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
    let get = json!({ "TableName": server.table(), "Key": { "lock_name": { "S": "m" } } });
    assert_eq!(server.ask("GetItem", &get).unwrap()["Item"], item);
}

#[tokio::test]
async fn rejected_credentials_are_reported_with_a_remedy() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    let url = server.url_of(server.table(), relay.addr());
    let engine = open(&url).await;
    for (refusal, words) in [
        ("AccessDeniedException", "they need dynamodb:DescribeTable, GetItem, UpdateItem"),
        ("ExpiredTokenException", "have expired; log in again"),
        ("UnrecognizedClientException", "AWS does not know these credentials"),
    ] {
        relay.refuse_with(refusal);
        if refusal == "AccessDeniedException" {
            // Without DescribeTable, the engine checks the table with a GetItem.
            relay.refuse_with(refusal);
        }
        let opening = try_open(&url).await.unwrap_err();
        relay.refuse_with(refusal);
        let joining = engine.try_join(&claim("m", 1)).await.unwrap_err();
        for error in [opening, joining] {
            assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
            assert!(error.to_string().contains(words), "{error}");
        }
    }
}

#[tokio::test]
async fn throttled_requests_are_retried() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    let engine = open(&server.url_of(server.table(), relay.addr())).await;
    relay.take_operations();
    for refusal in
        ["ProvisionedThroughputExceededException", "ThrottlingException", "TransactionConflictException"]
    {
        relay.refuse_with(refusal);
    }
    token(&engine.join_one(&claim("m", 1)).await);
    assert_eq!(relay.take_operations(), ["UpdateItem"; 4]);
}

#[tokio::test]
async fn an_eventually_consistent_global_table_needs_its_region_in_the_url() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    let url = |table: &str| format!("{}&timeout=60s", server.url_of(table, relay.addr()));
    let mut global = server.ask("DescribeTable", &json!({ "TableName": server.table() })).unwrap();
    global["Table"]["Replicas"] = json!([{ "RegionName": "eu-west-1" }]);
    let plain = url(server.table());
    relay.reply_with(200, &global);
    let error = try_open(&plain).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    assert!(error.to_string().contains("the same region in its URL, as in `region="), "{error}");
    assert_eq!(relay.take_operations(), ["DescribeTable"]);

    let arn = format!("arn:aws:dynamodb:eu-central-1:123456789012:table/{}", server.table());
    for (url, consistency) in
        [(format!("{plain}&region=eu-central-1"), "EVENTUAL"), (url(&arn), "EVENTUAL"), (plain, "STRONG")]
    {
        global["Table"]["MultiRegionConsistency"] = consistency.into();
        relay.reply_with(200, &global);
        open(&url).await;
    }
}

#[tokio::test]
async fn unsafe_or_unknown_replication_causes_a_warning() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    let url = format!("{}&timeout=60s", server.url_of(server.table(), relay.addr()));
    assert_eq!(open_without_time_outs(&url).await.info().warnings, [""; 0]);
    let described = server.ask("DescribeTable", &json!({ "TableName": server.table() })).unwrap();
    for (key, value) in
        [("Replicas", json!([{ "RegionName": "eu-west-1" }])), ("GlobalTableVersion", json!("2017.11.29"))]
    {
        let mut global = described.clone();
        global["Table"][key] = value;
        relay.reply_with(200, &global);
        let pinned = format!("{url}&region=eu-central-1&takeover_margin=off");
        let info = open_without_time_outs(&pinned).await.info().clone();
        assert_eq!(
            (info.durability, info.validity),
            (Durability::AsyncReplicated, Validity::Estimated),
            "{key}"
        );
        assert!(info.warnings[0].contains("two regions may hold a lock"), "{info:?}");
    }

    relay.refuse_with("AccessDeniedException");
    let engine = open_without_time_outs(&url).await;
    let warning = &engine.info().warnings[0];
    assert!(warning.contains("global table") && warning.contains("so it says"), "{warning}");
    token(&engine.join_one(&claim("m", 1)).await);
    // A table with another key is still refused.
    server.make_table("other", &["id"]).unwrap();
    relay.refuse_with("AccessDeniedException");
    try_open(&server.url_of("other", relay.addr())).await.unwrap_err();
}

#[tokio::test]
async fn an_incomplete_response_never_shows_a_lock_as_free() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    let engine = open_without_time_outs(&server.url_of(server.table(), relay.addr())).await;
    let holder = claim("m", 1);
    token(&engine.join_one(&holder).await);
    let all = || engine.inspect(Query { limit: 10, ..Query::default() }, None);
    for page in ["{}", r#"{"Items":[],"Count":1}"#, r#"{"Items":[],"LastEvaluatedKey":"a"}"#, r#"{"Items":["#]
    {
        relay.reply_with(200, &page);
        all().await.expect_err(page);
    }
    relay.reply_with(200, &"null");
    engine.inspect(Query::exactly(&holder.name), None).await.unwrap_err();

    // DynamoDB filters a page after reading it, so an empty page may have a successor.
    let empty = json!({ "Items": [], "Count": 0, "LastEvaluatedKey": { "lock_name": { "S": "a" } } });
    let item = server.ask("Scan", &json!({ "TableName": server.table() })).unwrap();
    relay.reply_with(200, &empty);
    relay.reply_with(200, &item);
    assert_eq!(all().await.unwrap().queues.len(), 1);
    relay.reply_with(200, &empty);
    relay.refuse_with("AccessDeniedException");
    assert_eq!(all().await.unwrap_err().kind(), ErrorKind::Denied);
}

#[tokio::test]
async fn an_oversized_owner_is_refused_before_any_request() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    let url = server.url_of(server.table(), relay.addr());
    // With `layout=aws` the holder's owner is stored three times.
    for (options, kilobytes) in [("", 400), ("&layout=aws", 140)] {
        let engine = open_without_time_outs(&format!("{url}{options}")).await;
        let meta = Meta { owner: "x".repeat(kilobytes * 1024).into(), payload: None };
        let huge = Claim { meta, ..claim("m", 1) };
        relay.take_operations();
        let error = engine.try_join(&huge).await.unwrap_err();
        assert_eq!((error.kind(), relay.take_operations().len()), (ErrorKind::InvalidInput, 0), "{error}");
        assert!(error.to_string().contains("use a shorter owner"), "{error}");
        let fits = claim("m", 2);
        token(&engine.join(&[huge, fits.clone()]).await.remove(1).unwrap());
        engine.release(&fits).await;
    }
}

/// A listing must use the same rule as locking does to decide whether a foreign item is held.
#[tokio::test]
async fn a_listing_shows_every_foreign_item_that_is_not_released() {
    let server = Server::start().unwrap();
    for (name, released) in [("a", None), ("b", Some("0")), ("c", Some("1"))] {
        let mut item = json!({
            "lock_name": { "S": name }, "recordVersionNumber": { "S": "v" }, "leaseDuration": { "S": "3600000" },
        });
        if let Some(released) = released {
            item["isReleased"] = json!({ "S": released });
        }
        server.ask("PutItem", &json!({ "TableName": server.table(), "Item": item })).unwrap();
    }
    let engine = open_without_time_outs(&format!("{}&layout=aws", server.url())).await;
    assert_eq!(listed(&engine, 10).await, ["a", "b"]);
}
