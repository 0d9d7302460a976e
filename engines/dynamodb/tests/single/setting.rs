//! The lock space's setting.

use leasehold_core::Engine;
use leasehold_core::engine::{SETTING_BYTES_MAX, Swap};
use leasehold_testkit::dynamodb::DynamoDb as Server;
use leasehold_testkit::requests::listed;

use crate::relay::Relay;
use crate::world::*;

async fn swap(engine: &impl Engine, expected: Option<&str>, new: &str) -> String {
    let change = Swap { expected: expected.map(Into::into), new: new.into() };
    engine.setting(Some(change)).await.unwrap().unwrap()
}

/// Races two engines for the first value, and returns the last one stored.
async fn compare_and_set(one: &impl Engine, two: &impl Engine) -> String {
    assert_eq!(one.setting(None).await.unwrap(), None);
    let absent = Swap { expected: Some("a".into()), new: "b".into() };
    assert_eq!(one.setting(Some(absent)).await.unwrap(), None);
    let (first, second) = tokio::join!(swap(one, None, "a"), swap(two, None, "b"));
    assert_eq!(first, second);
    for other in [format!("{first} "), first.to_uppercase()] {
        assert_eq!(swap(two, Some(&other), "c").await, first);
    }
    let longest = "'\\\"\n🔒".repeat(SETTING_BYTES_MAX / 8);
    assert_eq!(swap(two, Some(&first), &longest).await, longest);
    assert_eq!(one.setting(None).await.unwrap().as_ref(), Some(&longest));
    assert_eq!(listed(one, 1).await, [""; 0]);
    longest
}

#[tokio::test]
async fn the_setting_is_one_item_that_no_listing_shows() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    server.make_table("theirs", &["lock_key", "sort_key"]).unwrap();
    for (table, option) in [(server.table(), "forget=48h"), ("theirs", "layout=aws")] {
        let url = format!("{}&{option}", server.url_of(table, relay.addr()));
        let (one, two) = (open_without_time_outs(&url).await, open_without_time_outs(&url).await);
        let value = compare_and_set(&one, &two).await;
        relay.asked();
        one.setting(None).await.unwrap();
        assert_eq!(relay.asked(), ["GetItem"]);
        relay.refuse_with("AccessDeniedException");
        one.setting(None).await.unwrap_err();

        let engine = open(&format!("{url}&timeout=30s")).await;
        relay.lose_answer_to("UpdateItem");
        assert_eq!(swap(&engine, Some(&value), "last").await, "last");
        let items = server.ask("Scan", &serde_json::json!({ "TableName": table })).unwrap();
        assert_eq!((items["Count"].as_u64(), items["Items"][0].get("forget_after")), (Some(1), None));
    }
}
