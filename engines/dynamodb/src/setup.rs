//! Creates the table, and checks its keys.

use std::time::Duration;

use leasehold_aws::Endpoint;
use leasehold_core::mark::Mark;
use leasehold_core::{Env, Error, ErrorKind, Result};
use serde_json::{Value, json};

use crate::config::{Config, Layout};
use crate::connection::Http;
use crate::error;
use crate::wire::{FORGET, KEY};

/// The `aws` commands that create the table.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] with [`Layout::Aws`], whose table the other client creates.
pub fn schema(config: &Config) -> Result<String> {
    require_own_layout(config)?;
    // For a custom endpoint the engine has a default region, but the `aws` command does not.
    let mut options = Endpoint::of(&config.aws())
        .map_or_else(|_| String::new(), |endpoint| format!(" --region {}", endpoint.region));
    if let Some(endpoint) = &config.endpoint {
        options += &format!(" --endpoint-url {endpoint}");
    }
    let mut commands =
        format!("aws dynamodb create-table{options} --cli-input-json '{:#}'\n", table_spec(config));
    if config.forget.is_some() {
        let request = ttl_spec(config);
        commands += &format!("aws dynamodb update-time-to-live{options} --cli-input-json '{request:#}'\n");
    }
    Ok(commands)
}

fn require_own_layout(config: &Config) -> Result<()> {
    match config.layout {
        Layout::Own => Ok(()),
        Layout::Aws => Err(Error::new(
            ErrorKind::InvalidInput,
            CREATING,
            "with `layout=aws` the other lock client defines the table's keys; create the table with that client",
        )),
    }
}

fn table_spec(config: &Config) -> Value {
    json!({
        "TableName": config.table,
        "AttributeDefinitions": [{ "AttributeName": KEY, "AttributeType": "S" }],
        "KeySchema": [{ "AttributeName": KEY, "KeyType": "HASH" }],
        "BillingMode": "PAY_PER_REQUEST",
    })
}

fn ttl_spec(config: &Config) -> Value {
    json!({
        "TableName": config.table,
        "TimeToLiveSpecification": { "AttributeName": FORGET, "Enabled": true },
    })
}

/// Creates the table unless it exists, and waits until it can be used.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] if the table exists with other keys, or with [`Layout::Aws`]; [`ErrorKind::Denied`] without the
/// permission to create it; [`ErrorKind::Unavailable`] if DynamoDB does not answer.
///
/// # Cancel safety
/// If the future is dropped, the table may have been created. Calling this again is safe.
pub async fn create(config: &Config, env: Env) -> Result<()> {
    require_own_layout(config)?;
    let http = Http::new(config, env)?;
    match http.send("CreateTable", &table_spec(config)).await {
        Err(error) if !error.has_mark(crate::error::TABLE_IN_USE) => return Err(error),
        // The table may already exist, perhaps from an earlier attempt of this request. Its keys are checked below.
        _ => {}
    }
    // `DescribeTable` is eventually consistent, so a new table may seem to be missing for a while.
    let visible_by = http.env.now() + VISIBLE_WITHIN;
    loop {
        match check(&http, config).await {
            Ok(_) => break,
            Err(error)
                if error.operation() == CREATING
                    || error.has_mark(crate::error::NO_TABLE) && http.env.now() < visible_by =>
            {
                http.env.clock.sleep_until(http.env.now() + POLL).await;
            }
            Err(error) => return Err(error),
        }
    }
    if config.forget.is_some() {
        match http.send("UpdateTimeToLive", &ttl_spec(config)).await {
            Err(error) if !error.has_mark(crate::error::TTL_ENABLED) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// How long a newly created table may seem to be missing.
const VISIBLE_WITHIN: Duration = Duration::from_secs(30);
/// How often to check whether a new table is ready.
const POLL: Duration = Duration::from_millis(500);
/// The operation in errors about creating the table. `create` recognizes by it the error for a table that is still being
/// created.
const CREATING: &str = "create the table";

/// Whether other regions may lack a write that this one has acknowledged.
#[derive(Debug)]
pub(crate) enum Replication {
    Consistent,
    Eventual,
    /// The table cannot be described, for this reason.
    Unknown(Error),
}

/// What the engine needs to know of a table.
pub(crate) struct Description {
    pub(crate) hash: String,
    pub(crate) range: Option<String>,
    pub(crate) replication: Replication,
    pub(crate) arn: Option<String>,
    /// The lowest limit of read or write units a second, if there is one.
    pub(crate) capacity: Option<u64>,
}

/// Like [`check`], but also works for credentials that may read the table and not describe it. The table must then have
/// leasehold's own key.
pub(crate) async fn check_or_probe(http: &Http, config: &Config) -> Result<Description> {
    match check(http, config).await {
        Err(denied) if config.layout == Layout::Own && denied.has_mark(Mark::Forbidden) => {
            // Check the table's key with a read, because DynamoDB rejects a key that does not match the table's.
            let probe = json!({ "TableName": config.table_name(http.client.endpoint()), "Key": { KEY: { "S": "-" } } });
            http.send("GetItem", &probe).await?;
            Ok(Description {
                hash: KEY.to_owned(),
                range: None,
                replication: Replication::Unknown(denied),
                arn: None,
                capacity: None,
            })
        }
        checked => checked,
    }
}

/// Describes the table, and checks its keys.
async fn check(http: &Http, config: &Config) -> Result<Description> {
    let name = &config.table;
    let answer = http
        .send("DescribeTable", &json!({ "TableName": config.table_name(http.client.endpoint()) }))
        .await?;
    let table = &answer["Table"];
    let (Some(keys), Some(types)) = (table["KeySchema"].as_array(), table["AttributeDefinitions"].as_array())
    else {
        return Err(error::malformed("connect", "it describes no table"));
    };
    let word = |value: &Value| value.as_str().unwrap_or("?").to_owned();
    let keys: Vec<(String, String, String)> = keys
        .iter()
        .map(|key| {
            let of = types.iter().find(|of| of["AttributeName"] == key["AttributeName"]);
            let of = of.map_or_else(|| "?".to_owned(), |of| word(&of["AttributeType"]));
            (word(&key["AttributeName"]), word(&key["KeyType"]), of)
        })
        .collect();
    let is_text = |(_, kind, of): &(String, String, String), what| kind == what && of == "S";
    let fits = match (config.layout, &keys[..]) {
        (Layout::Own, [hash]) => is_text(hash, "HASH") && hash.0 == KEY,
        (Layout::Aws, [hash]) => is_text(hash, "HASH"),
        (Layout::Aws, [hash, range]) => is_text(hash, "HASH") && is_text(range, "RANGE"),
        _ => false,
    };
    if !fits {
        let is: Vec<String> = keys.iter().map(|(key, kind, of)| format!("`{key}` ({of}, {kind})")).collect();
        let must = match config.layout {
            Layout::Own => format!(
                "and must be `{KEY}` (S, HASH) alone; create another table with `leasehold schema dynamodb --apply`, or add \
                 `layout=aws` if this one belongs to AWS's lock client"
            ),
            Layout::Aws => "and must be a string (S, HASH), with an optional sort key (S, RANGE)".to_owned(),
        };
        return Err(Error::new(
            ErrorKind::InvalidInput,
            "connect",
            format!("the key of the table `{name}` is {}, {must}", is.join(" and ")),
        ));
    }
    match table["TableStatus"].as_str() {
        Some("CREATING") => Err(Error::new(
            ErrorKind::Unavailable,
            CREATING,
            format!("the table `{name}` is still being created; try again shortly"),
        )),
        Some("DELETING") => Err(Error::new(
            ErrorKind::InvalidInput,
            "connect",
            format!("the table `{name}` is being deleted"),
        )),
        _ => {
            let mut keys = keys.into_iter().map(|(key, ..)| key);
            Ok(Description {
                hash: keys.next().unwrap_or_default(),
                range: keys.next(),
                replication: replication(table),
                arn: table["TableArn"].as_str().map(str::to_owned),
                capacity: capacity(table),
            })
        }
    }
}

/// The table's lowest limit of read or write units a second. DynamoDB reports a limit that does not apply as absent, 0 or
/// -1.
fn capacity(table: &Value) -> Option<u64> {
    let (provisioned, on_demand) = (&table["ProvisionedThroughput"], &table["OnDemandThroughput"]);
    let limits = match table["BillingModeSummary"]["BillingMode"].as_str() {
        Some("PAY_PER_REQUEST") => [&on_demand["MaxReadRequestUnits"], &on_demand["MaxWriteRequestUnits"]],
        _ => [&provisioned["ReadCapacityUnits"], &provisioned["WriteCapacityUnits"]],
    };
    limits.into_iter().filter_map(Value::as_u64).filter(|units| *units > 0).min()
}

/// Determines from a table's description how it is replicated.
pub(crate) fn replication(table: &Value) -> Replication {
    let is_global = table["Replicas"].as_array().is_some_and(|replicas| !replicas.is_empty())
        || table["GlobalTableVersion"] == "2017.11.29";
    if is_global && table["MultiRegionConsistency"] != "STRONG" {
        Replication::Eventual
    } else {
        Replication::Consistent
    }
}
