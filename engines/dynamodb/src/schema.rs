//! The table's required schema, and how the table is checked and created.

use std::time::Duration;

use leasehold_aws::Endpoint;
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
    ours_to_make(config)?;
    // For a custom endpoint the engine has a default region, but the `aws` command does not.
    let mut options = Endpoint::of(&config.aws())
        .map_or_else(|_| String::new(), |endpoint| format!(" --region {}", endpoint.region));
    if let Some(endpoint) = &config.endpoint {
        options += &format!(" --endpoint-url {endpoint}");
    }
    let mut commands =
        format!("aws dynamodb create-table{options} --cli-input-json '{:#}'\n", to_make(config));
    if config.forget.is_some() {
        let request = to_forget(config);
        commands += &format!("aws dynamodb update-time-to-live{options} --cli-input-json '{request:#}'\n");
    }
    Ok(commands)
}

fn ours_to_make(config: &Config) -> Result<()> {
    match config.layout {
        Layout::Own => Ok(()),
        Layout::Aws => Err(Error::new(
            ErrorKind::InvalidInput,
            MAKING,
            "with `layout=aws` the other lock client defines the table's keys; create the table with that client",
        )),
    }
}

fn to_make(config: &Config) -> Value {
    json!({
        "TableName": config.table,
        "AttributeDefinitions": [{ "AttributeName": KEY, "AttributeType": "S" }],
        "KeySchema": [{ "AttributeName": KEY, "KeyType": "HASH" }],
        "BillingMode": "PAY_PER_REQUEST",
    })
}

fn to_forget(config: &Config) -> Value {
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
    ours_to_make(config)?;
    let http = Http::new(config, env)?;
    match http.ask("CreateTable", &to_make(config)).await {
        Err(error) if !error::is_there_already(&error) => return Err(error),
        // Or an earlier attempt has made it; what it is like is looked at below.
        _ => {}
    }
    // What has just been made is not known everywhere at once.
    let known_by = http.env.now() + KNOWN_BY;
    loop {
        match check(&http, config).await {
            Ok(_) => break,
            Err(error)
                if error.operation() == MAKING
                    || error::is_not_there(&error) && http.env.now() < known_by =>
            {
                http.env.clock.sleep_until(http.env.now() + POLL).await;
            }
            Err(error) => return Err(error),
        }
    }
    if config.forget.is_some() {
        match http.ask("UpdateTimeToLive", &to_forget(config)).await {
            Err(error) if !error::is_enabled_already(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// How long a table that was made may seem not to be there.
const KNOWN_BY: Duration = Duration::from_secs(30);
/// How often to look whether a table can be used.
const POLL: Duration = Duration::from_millis(500);
/// The operation of whoever finds a table that is still being made.
const MAKING: &str = "create the table";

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

/// Like [`check`], but accepts a table with leasehold's own key if the user may read it and not describe it.
pub(crate) async fn check_or_probe(http: &Http, config: &Config) -> Result<Description> {
    match check(http, config).await {
        Err(denied) if config.layout == Layout::Own && error::is_forbidden(&denied) => {
            // DynamoDB rejects a key that does not match the table's.
            let probe = json!({ "TableName": config.table_name(http.client.endpoint()), "Key": { KEY: { "S": "-" } } });
            http.ask("GetItem", &probe).await?;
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
    let answer =
        http.ask("DescribeTable", &json!({ "TableName": config.table_name(http.client.endpoint()) })).await?;
    let table = &answer["Table"];
    let (Some(keys), Some(types)) = (table["KeySchema"].as_array(), table["AttributeDefinitions"].as_array())
    else {
        return Err(error::odd("connect", "it describes no table"));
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
            MAKING,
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

/// A limit that does not apply is absent, 0 or -1.
fn capacity(table: &Value) -> Option<u64> {
    let (provisioned, on_demand) = (&table["ProvisionedThroughput"], &table["OnDemandThroughput"]);
    let limits = match table["BillingModeSummary"]["BillingMode"].as_str() {
        Some("PAY_PER_REQUEST") => [&on_demand["MaxReadRequestUnits"], &on_demand["MaxWriteRequestUnits"]],
        _ => [&provisioned["ReadCapacityUnits"], &provisioned["WriteCapacityUnits"]],
    };
    limits.into_iter().filter_map(Value::as_u64).filter(|units| *units > 0).min()
}

/// Reads a table's description.
pub(crate) fn replication(table: &Value) -> Replication {
    let is_global = table["Replicas"].as_array().is_some_and(|replicas| !replicas.is_empty())
        || table["GlobalTableVersion"] == "2017.11.29";
    if is_global && table["MultiRegionConsistency"] != "STRONG" {
        Replication::Eventual
    } else {
        Replication::Consistent
    }
}
