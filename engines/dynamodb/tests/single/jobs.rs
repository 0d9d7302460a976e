//! Job records.

use leasehold_core::{Engine, Name};
use leasehold_testkit::dynamodb::DynamoDb as Server;
use leasehold_testkit::jobs::{belong_to_the_lock_space, create};

use crate::relay::Relay;
use crate::support::*;

#[tokio::test]
async fn records_need_only_the_documented_requests_and_never_expire() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    server.make_table("theirs", &["lock_key", "sort_key"]).unwrap();
    let ours =
        open_without_time_outs(&format!("{}&forget=48h", server.url_of(server.table(), relay.addr()))).await;
    let theirs =
        open_without_time_outs(&format!("{}&layout=aws", server.url_of("theirs", relay.addr()))).await;
    belong_to_the_lock_space(&theirs, &ours).await;
    for engine in [&ours, &theirs] {
        relay.take_operations();
        create(engine, "job", "ran").await;
        let (store, name) = (engine.jobs().unwrap(), Name::new("job").unwrap());
        assert!(store.swap(&name, Some("ran"), None).await.unwrap());
        assert_eq!(store.read(&name).await.unwrap(), None);
        assert_eq!(relay.take_operations(), ["UpdateItem", "UpdateItem", "GetItem"]);
    }
    let items = server.ask("Scan", &serde_json::json!({ "TableName": server.table() })).unwrap();
    assert!(
        items["Items"].as_array().unwrap().iter().all(|item| item.get("forget_after").is_none()),
        "{items}"
    );
}
