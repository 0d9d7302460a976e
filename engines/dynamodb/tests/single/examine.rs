//! `examine` on tables that are misconfigured on purpose. The relay fakes the responses that dynalite cannot be configured
//! to give.

use leasehold_testkit::dynamodb::DynamoDb as Server;
use leasehold_testkit::findings::assert_finds;
use serde_json::json;

use crate::relay::Relay;
use crate::support::*;

#[tokio::test]
async fn each_misconfiguration_is_found_after_connecting() {
    use leasehold_core::examine::Severity::{Unknown, Unsafe, Warning};
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    let url = format!("{}&timeout=60s", server.url_of(server.table(), relay.addr()));
    let engine = open_without_time_outs(&url).await;
    assert_finds(&engine, &[]).await;
    let forgetful = open_without_time_outs(&format!("{url}&forget=48h")).await;
    assert_finds(&forgetful, &[("eviction", Warning, "never deleted")]).await;

    for (attribute, expected) in
        [("token", &[("eviction", Unsafe, "reads `token`")][..]), ("forget_after", &[])]
    {
        relay.forward(1);
        let described = json!({ "TimeToLiveStatus": "ENABLED", "AttributeName": attribute });
        relay.reply_with(200, &json!({ "TimeToLiveDescription": described }));
        assert_finds(&engine, expected).await;
    }

    let mut table = server.ask("DescribeTable", &json!({ "TableName": server.table() })).unwrap();
    table["Table"]["Replicas"] = json!([{ "RegionName": "eu-west-1" }]);
    table["Table"]["BillingModeSummary"] = json!({ "BillingMode": "PROVISIONED" });
    table["Table"]["ProvisionedThroughput"] = json!({ "ReadCapacityUnits": 100, "WriteCapacityUnits": 5 });
    relay.reply_with(200, &table);
    relay.refuse_with("AccessDeniedException");
    relay.refuse_with("AccessDeniedException");
    let expected = [
        ("replication", Unsafe, "two regions"),
        ("limits", Warning, "only 5 units"),
        ("clock", Unknown, "no `Date` header"),
        ("eviction", Unknown, "allow dynamodb:DescribeTimeToLive"),
        ("rights", Warning, "allow dynamodb:Scan"),
    ];
    assert_finds(&engine, &expected).await;

    relay.set_date("Mon, 01 Jan 2001 00:00:00 GMT");
    assert_finds(&engine, &[("clock", Warning, "behind")]).await;
}
