//! The lock space's setting.

use leasehold_core::Engine;
use leasehold_testkit::dynamodb::DynamoDb as Server;
use leasehold_testkit::setting::{compare_and_set, swap};

use crate::relay::Relay;
use crate::support::*;

#[tokio::test]
async fn the_setting_is_one_item_that_no_listing_shows() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    server.make_table("theirs", &["lock_key", "sort_key"]).unwrap();
    for (table, option) in [(server.table(), "forget=48h"), ("theirs", "layout=aws")] {
        let url = format!("{}&{option}", server.url_of(table, relay.addr()));
        let (one, two) = (open_without_time_outs(&url).await, open_without_time_outs(&url).await);
        let value = compare_and_set(&one, &two).await;
        relay.take_operations();
        one.setting(None).await.unwrap();
        assert_eq!(relay.take_operations(), ["GetItem"]);
        relay.refuse_with("AccessDeniedException");
        one.setting(None).await.unwrap_err();

        let engine = open(&format!("{url}&timeout=30s")).await;
        relay.lose_answer_to("UpdateItem");
        assert_eq!(engine.setting(swap(Some(&value), "last")).await.unwrap().as_deref(), Some("last"));
        let items = server.ask("Scan", &serde_json::json!({ "TableName": table })).unwrap();
        assert_eq!((items["Count"].as_u64(), items["Items"][0].get("forget_after")), (Some(1), None));
    }
}
