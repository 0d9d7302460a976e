//! `layout=aws`: leasehold and python-dynamodb-lock exclude each other, and so do leasehold and the requests that AWS's
//! lock client sends.

use std::io;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, Engine, Env, ErrorKind, IfFree, Query, Standing};
use leasehold_dynamodb::{Config, DynamoDb, schema};
use leasehold_testkit::dynamodb::DynamoDb as Server;
use leasehold_testkit::time::{self, SkewedClock};
use leasehold_testkit::{Worker, python, scratch};
use serde_json::{Value, json};

use crate::relay::Relay;
use crate::support::*;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/single/aws.py");
const PYTHON_TABLE: &str = "python";

/// A server with a table as python-dynamodb-lock creates it, and leasehold's URL for that table.
fn server() -> (Server, String) {
    server_with(PYTHON_TABLE, &["lock_key", "sort_key"])
}

fn server_with(table: &str, keys: &[&str]) -> (Server, String) {
    let server = Server::start().unwrap();
    server.make_table(table, keys).unwrap();
    let url = format!("{}&layout=aws&poll=20ms", server.url_of(table, server.addr()));
    (server, url)
}

/// Starts a process that runs python-dynamodb-lock, with a lease of `lease` seconds.
fn theirs(server: &Server, lease: f64) -> Worker {
    let endpoint = format!("http://{}", server.addr());
    let mut python = Command::new(python().unwrap());
    Worker::spawn(python.args([SCRIPT, &endpoint, PYTHON_TABLE, &lease.to_string()])).unwrap()
}

async fn command(worker: &mut Worker, line: &str) -> String {
    worker.say(line).unwrap();
    worker.line().await.unwrap()
}

fn item_of(server: &Server, name: &str) -> Value {
    let key = json!({ "lock_key": { "S": name }, "sort_key": { "S": "-" } });
    let request = json!({ "TableName": PYTHON_TABLE, "Key": key, "ConsistentRead": true });
    server.ask("GetItem", &request).unwrap()["Item"].take()
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn python_dynamodb_lock_and_leasehold_exclude_each_other() {
    let (server, url) = server();
    let (ours, mut theirs) = (client(&url, LONG).await, theirs(&server, 30.0));
    let lock = ours.mutex("r").unwrap();
    let mut last = None;
    for _ in 0..2 {
        assert_eq!(command(&mut theirs, "try r").await, "held");
        assert!(lock.try_lock().await.if_free().unwrap().is_none());
        assert_eq!(command(&mut theirs, "release r").await, "released");
        let guard = lock.lock().await.unwrap();
        assert!(last < Some(guard.token()), "tokens rise over what others do to the item");
        last = Some(guard.token());
        assert_eq!(command(&mut theirs, "try r").await, "busy");
        guard.release().await.unwrap();
    }
    let next = lock.lock().await.unwrap();
    assert!(Some(next.token()) > last);

    // A Python waiter gets the lock when leasehold releases it, and the other way round.
    theirs.say("lock r").unwrap();
    next.release().await.unwrap();
    assert_eq!(theirs.line().await.unwrap(), "held");
    let (waited, released) = tokio::join!(lock.lock(), command(&mut theirs, "release r"));
    assert_eq!(released, "released");
    waited.unwrap().release().await.unwrap();

    // Readers and semaphore permits exclude the Python client too, and it excludes them.
    let reader = ours.rwlock("r").unwrap().read().await.unwrap();
    assert_eq!(command(&mut theirs, "try r").await, "busy");
    reader.release().await.unwrap();
    let permits = ours.semaphore("r", 3).unwrap();
    let permit = permits.acquire().await.unwrap();
    assert_eq!(command(&mut theirs, "try r").await, "busy");
    permit.release().await.unwrap();
    assert_eq!(command(&mut theirs, "try r").await, "held");
    assert!(permits.try_acquire().await.if_free().unwrap().is_none());
}

/// python-dynamodb-lock replaces the whole item, which removes the last token.
#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn tokens_restart_from_a_slow_clock_after_a_foreign_hold() {
    let (server, url) = server();
    let (engine, mut theirs) = (open(&url).await, theirs(&server, 30.0));
    let env = time::env(&Arc::new(SkewedClock::with_wall_offset(-3600)));
    let late = DynamoDb::open(Config::from_url(EngineUrl::parse(&url).unwrap()).unwrap(), env).await.unwrap();
    let first = token(&engine.join_one(&claim("r", 1)).await);
    engine.release(&claim("r", 1)).await;
    assert_eq!(command(&mut theirs, "try r").await, "held");
    assert_eq!(command(&mut theirs, "release r").await, "released");
    let second = token(&late.join_one(&claim("r", 2)).await);
    assert!(second < first, "{second} after {first}");
    late.release(&claim("r", 2)).await;
    assert!(token(&engine.join_one(&claim("r", 3)).await) > first);
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn both_clients_take_over_only_from_dead_holders() {
    let (server, url) = server();
    let engine = open(&url).await;
    // The Python holder counts as alive while it keeps changing the version, however short its lease is.
    let mut first = theirs(&server, 1.0);
    assert_eq!(command(&mut first, "try r").await, "held");
    let waiter = claim("r", 1);
    assert_eq!(ahead(&engine.join_one(&waiter).await), 1);
    let mut version = Value::Null;
    for _ in 0..10 {
        // Wait for its next renewal. Ten renewals take twice its lease.
        let mut seen = item_of(&server, "r")["record_version_number"].take();
        while seen == version {
            tokio::task::yield_now().await;
            seen = item_of(&server, "r")["record_version_number"].take();
        }
        version = seen;
    }
    assert_eq!(ahead(&engine.look(&waiter).await), 1);
    // Once it is killed, the waiter takes over.
    first.kill().unwrap();
    let clock = Env::system().clock;
    while let Standing::Queued { look_again, .. } = engine.look(&waiter).await {
        clock.sleep_until(clock.now() + look_again.max(Duration::from_millis(1))).await;
    }
    // The other direction: leasehold's claim is renewed twice and then abandoned, and the Python client takes over.
    let mut second = theirs(&server, 1.0);
    let short = Claim { ttl: SHORT, ..claim("s", 2) };
    token(&engine.join_one(&short).await);
    second.say("lock s").unwrap();
    token(&engine.look(&short).await);
    token(&engine.look(&short).await);
    assert_eq!(second.line().await.unwrap(), "held");
    assert_eq!(engine.look(&short).await, Standing::Gone);
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn no_increment_is_lost_between_python_and_leasehold() {
    const TURNS: u32 = 25;
    let (server, url) = server();
    let dir = scratch().unwrap();
    let file = dir.path().join("counter");
    std::fs::write(&file, "0").unwrap();
    let mut theirs = [theirs(&server, 30.0), theirs(&server, 30.0)];
    for worker in &mut theirs {
        worker.say(&format!("increment r {} {TURNS}", file.display())).unwrap();
    }
    let ours = [client(&url, LONG).await, client(&url, LONG).await];
    let ours = ours.map(|client| {
        let (lock, file) = (client.mutex("r").unwrap(), file.clone());
        tokio::spawn(async move {
            for _ in 0..TURNS {
                let guard = lock.lock().await.unwrap();
                let number: u32 = std::fs::read_to_string(&file).unwrap().parse().unwrap();
                // Yield, so that a second holder would read the same number and lose an increment.
                tokio::task::yield_now().await;
                std::fs::write(&file, (number + 1).to_string()).unwrap();
                guard.release().await.unwrap();
            }
        })
    });
    for task in ours {
        task.await.unwrap();
    }
    for worker in &mut theirs {
        assert_eq!(worker.line().await.unwrap(), "done");
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), (4 * TURNS).to_string());
}

/// Sends the requests of AWS's lock client for Java, with exactly its conditions.
struct Java<'a>(&'a Server);

impl Java<'_> {
    const TABLE: &'static str = "java";

    fn item(version: &str) -> Value {
        json!({
            "key": { "S": "r" }, "ownerName": { "S": "java" }, "leaseDuration": { "S": "20000" },
            "recordVersionNumber": { "S": version }, "data": { "B": "eA==" },
        })
    }

    fn put(&self, version: &str, condition: &str, values: Value) -> bool {
        let mut request = json!({
            "TableName": Self::TABLE, "Item": Self::item(version), "ConditionExpression": condition,
            "ExpressionAttributeNames": { "#key": "key" },
        });
        if values != json!({}) {
            request["ExpressionAttributeValues"] = values;
        }
        Self::succeeded(self.0.ask("PutItem", &request))
    }

    fn acquire_new(&self, version: &str) -> bool {
        self.put(version, "attribute_not_exists(#key)", json!({}))
    }

    fn acquire_released(&self, version: &str) -> bool {
        let values = json!({ ":released": { "S": "1" } });
        self.put(version, "attribute_exists(#key) AND isReleased = :released", values)
    }

    /// Takes the lock over from a holder that has not renewed within its lease, as the client does with
    /// `withUpdateExistingLockRecord(true)`.
    fn take_over_by_update(&self, from: &Value, version: &str) -> bool {
        let request = json!({
            "TableName": Self::TABLE, "Key": { "key": { "S": "r" } },
            "UpdateExpression": "SET ownerName = :owner, leaseDuration = :lease, recordVersionNumber = :next",
            "ConditionExpression": "attribute_exists(#key) AND recordVersionNumber = :seen",
            "ExpressionAttributeNames": { "#key": "key" },
            "ExpressionAttributeValues": {
                ":owner": { "S": "java" }, ":lease": { "S": "20000" }, ":next": { "S": version }, ":seen": from,
            },
        });
        Self::succeeded(self.0.ask("UpdateItem", &request))
    }

    fn update(&self, version: &str, set: &str, values: Value) -> bool {
        let mut all = json!({ ":seen": { "S": version }, ":owner": { "S": "java" } });
        all.as_object_mut().unwrap().extend(values.as_object().unwrap().clone());
        let request = json!({
            "TableName": Self::TABLE, "Key": { "key": { "S": "r" } }, "UpdateExpression": set,
            "ConditionExpression": "attribute_exists(#key) AND recordVersionNumber = :seen AND ownerName = :owner",
            "ExpressionAttributeNames": { "#key": "key" },
            "ExpressionAttributeValues": all,
        });
        Self::succeeded(self.0.ask("UpdateItem", &request))
    }

    /// Whether the write was applied. The only failure that it accepts is a failed condition.
    fn succeeded(answer: io::Result<Value>) -> bool {
        match answer {
            Ok(_) => true,
            Err(why) => {
                assert!(why.to_string().contains("ConditionalCheckFailed"), "{why}");
                false
            }
        }
    }

    fn renew(&self, from: &str, to: &str) -> bool {
        self.update(from, "SET recordVersionNumber = :next", json!({ ":next": { "S": to } }))
    }

    fn release(&self, version: &str) -> bool {
        self.update(version, "SET isReleased = :released", json!({ ":released": { "S": "1" } }))
    }
}

#[tokio::test]
async fn aws_lock_client_and_leasehold_exclude_each_other() {
    let (server, url) = server_with(Java::TABLE, &["key"]);
    let (engine, java) = (open(&url).await, Java(&server));
    let [first, second, third] = [1, 2, 3].map(|id| claim("r", id));

    token(&engine.join_one(&first).await);
    assert!(!java.acquire_new("a") && !java.acquire_released("a"));
    engine.release(&first).await;
    assert!(!java.acquire_new("a"));
    assert!(java.acquire_released("a"));

    // leasehold's waiters queue in the Java client's item, and its renewals do not remove them.
    assert_eq!(ahead(&engine.join_one(&second).await), 1);
    assert!(java.renew("a", "b"));
    assert_eq!(ahead(&engine.join_one(&third).await), 2);
    assert!(java.renew("b", "c"));
    let shown = engine.inspect(Query::exactly(&second.name), None).await.unwrap().queues.remove(0);
    assert!(shown.claims[0].is_foreign() && &*shown.claims[0].meta.owner == "java", "{shown:?}");
    assert_eq!(shown.claims.len(), 3);

    // The Java client releases the lock. The waiters are notified, and acquire it in order.
    let mut hints = engine.watch(&second.key());
    assert!(java.release("c"));
    hints.next().await.unwrap();
    let held = token(&engine.look(&second).await);
    assert_eq!(ahead(&engine.look(&third).await), 1);
    assert!(!java.acquire_released("d") && !java.renew("c", "d"));
    engine.release(&second).await;
    assert!(token(&engine.look(&third).await) > held);
}

#[tokio::test]
async fn a_dead_claim_survives_a_foreign_takeover_by_update() {
    let (server, url) = server_with(Java::TABLE, &["key"]);
    let java = Java(&server);
    let dead = token(&open(&url).await.join_one(&Claim { ttl: SHORT, ..claim("r", 1) }).await);
    let key = json!({ "TableName": Java::TABLE, "Key": { "key": { "S": "r" } } });
    let item = server.ask("GetItem", &key).unwrap();
    assert!(java.take_over_by_update(&item["Item"]["recordVersionNumber"], "a") && java.release("a"));

    let (engine, late) = (open(&url).await, claim("r", 2));
    assert_eq!(ahead(&engine.join_one(&late).await), 1);
    let clock = Env::system().clock;
    while let Standing::Queued { look_again, .. } = engine.look(&late).await {
        clock.sleep_until(clock.now() + look_again.max(Duration::from_millis(1))).await;
    }
    assert!(token(&engine.look(&late).await) > dead);
}

#[tokio::test]
async fn uncontended_operations_still_take_one_request_each() {
    let (server, url) = server();
    let relay = Relay::before(server.addr());
    let url = url.replace(&server.addr().to_string(), &relay.addr().to_string());
    let engine = open_without_time_outs(&url).await;
    relay.take_operations();
    for id in 1..3 {
        let claim = claim("m", id);
        token(&engine.join_one(&claim).await);
        token(&engine.look(&claim).await);
        engine.release(&claim).await;
        assert_eq!(relay.take_operations(), ["UpdateItem"; 3]);
    }
}

#[tokio::test]
async fn a_malformed_foreign_item_is_refused_and_left_unchanged() {
    let (server, url) = server();
    let engine = open(&url).await;
    for (name, item) in [
        ("no version", json!({ "owner_name": { "S": "me" } })),
        ("no time", json!({ "record_version_number": { "S": "v" }, "lease_duration": { "N": "-1" } })),
    ] {
        let mut item = item;
        item["lock_key"] = json!({ "S": name });
        item["sort_key"] = json!({ "S": "-" });
        server.ask("PutItem", &json!({ "TableName": PYTHON_TABLE, "Item": item })).unwrap();
        let error = engine.try_join(&claim(name, 1)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
        assert_eq!(item_of(&server, name), item);
    }
}

#[tokio::test]
async fn switching_to_the_aws_layout_continues_the_tokens() {
    let server = Server::start().unwrap();
    let (before, after) = (open(&server.url()).await, open(&format!("{}&layout=aws", server.url())).await);
    let first = token(&before.join_one(&claim("r", 1)).await);
    before.release(&claim("r", 1)).await;
    assert!(token(&after.join_one(&claim("r", 2)).await) > first);
}

#[test]
fn creating_a_table_with_the_aws_layout_is_refused() {
    let url = EngineUrl::parse("dynamodb://locks?region=eu-central-1&layout=aws").unwrap();
    let error = schema(&Config::from_url(url).unwrap()).unwrap_err();
    assert!(error.to_string().contains("create the table with that client"), "{error}");
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn leaving_the_queue_keeps_the_foreign_holders_item_intact() {
    let (server, url) = server();
    let (engine, mut theirs) = (open(&url).await, theirs(&server, 30.0));
    assert_eq!(command(&mut theirs, "try r").await, "held");
    let before = item_of(&server, "r");
    assert_eq!(ahead(&engine.join_one(&claim("r", 1)).await), 1);
    engine.release(&claim("r", 1)).await;
    let after = item_of(&server, "r");
    for (attribute, value) in before.as_object().unwrap() {
        if attribute != "record_version_number" {
            assert_eq!(&after[attribute], value, "{attribute} is theirs");
        }
    }
    assert_eq!(after.get("claims"), None);
    assert_eq!(command(&mut theirs, "release r").await, "released");
    assert_eq!(item_of(&server, "r"), Value::Null);
    token(&engine.join_one(&claim("r", 2)).await);
}
