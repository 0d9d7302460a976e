//! The checks of the table. Those that run when the engine is opened decide the warnings in `EngineInfo`. `examine` repeats
//! them and adds more.

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::mark::Mark;
use leasehold_core::{ErrorKind, Result};
use serde_json::json;

use crate::config::Config;
use crate::connection::Http;
use crate::setup::{self, Description, Replication};
use crate::wire::{FORGET, Table};

/// The capacity, in units a second, below which the examination warns. Five waiting processes read this much at the default
/// `poll`.
const CAPACITY_MIN: u64 = 25;
/// The attributes in which leasehold stores a number that is not a time.
const NUMBERS: [&str; 3] = ["token", "capacity", "lease_duration"];

/// The checks that need no request beyond the table's description.
pub(crate) fn at_open(http: &Http, config: &Config, table: &Description) -> Vec<Finding> {
    let mut findings = config.warnings.clone();
    findings.push(replication(&table.replication));
    findings.extend(http.client.findings());
    findings.push(match (config.arn(), &table.arn) {
        (Some(named), Some(found)) if named != *found => Finding::new(
            "lock-space",
            Severity::Warning,
            format!(
                "the engine URL names the table {named}, but the endpoint serves {found}, which has the locks"
            ),
            "correct the ARN or the endpoint",
        ),
        (_, found) => {
            let name = found.as_ref().unwrap_or(&config.table);
            Finding::fine(
                "lock-space",
                format!("the locks are in the table {name}, in {}", http.client.endpoint().region),
            )
        }
    });
    findings
}

fn replication(replication: &Replication) -> Finding {
    match replication {
        Replication::Consistent => {
            Finding::fine("replication", "the table has no eventually consistent replica")
        }
        Replication::Eventual => Finding::new(
            "replication",
            Severity::Unsafe,
            "the table is replicated to other regions with eventual consistency, so two regions may hold a lock at the same time",
            "give every client the same `region`, or use strong consistency",
        ),
        Replication::Unknown(reason) => Finding::new(
            "replication",
            Severity::Unknown,
            format!(
                "cannot check whether this is a global table with eventual consistency, on which two regions may hold a lock at \
                 the same time: {reason}"
            ),
            "allow dynamodb:DescribeTable",
        ),
    }
}

/// Runs all checks, for `leasehold doctor`.
pub(crate) async fn all(http: &Http, config: &Config, table: &Table) -> Result<Vec<Finding>> {
    let before = http.env.clock.wall_micros();
    let description = setup::check_or_probe(http, config).await?;
    let mut findings = at_open(http, config, &description);
    let clock = http.client.clock_finding(before, "takeovers by a try, `forget` and tokens");
    findings.extend([clock, capacity(&description)]);
    findings.extend([time_to_live(http, table).await?, listing(http, table).await?]);
    Ok(findings)
}

fn capacity(table: &Description) -> Finding {
    match (&table.replication, table.capacity) {
        (Replication::Unknown(_), _) => Finding::new(
            "limits",
            Severity::Unknown,
            "cannot read the table's capacity",
            "allow dynamodb:DescribeTable",
        ),
        (_, None) => Finding::fine("limits", "the table has on-demand capacity"),
        (_, Some(units @ CAPACITY_MIN..)) => {
            Finding::fine("limits", format!("the table allows {units} units a second"))
        }
        (_, Some(units)) => Finding::new(
            "limits",
            Severity::Warning,
            format!(
                "the table allows only {units} units a second, so throttling can delay renewals until a lock is lost"
            ),
            "raise its read and write capacity, or use on-demand capacity without a maximum",
        ),
    }
}

async fn time_to_live(http: &Http, table: &Table) -> Result<Finding> {
    let request = json!({ "TableName": table.name });
    let answer = match http.send("DescribeTimeToLive", &request).await {
        Err(denied) if denied.has_mark(Mark::Forbidden) => {
            let message = "cannot check whether DynamoDB's Time to Live deletes the items of held locks";
            return Ok(Finding::new(
                "eviction",
                Severity::Unknown,
                message,
                "allow dynamodb:DescribeTimeToLive",
            ));
        }
        // Not every compatible server has the operation.
        Err(e) if e.kind() == ErrorKind::Unexpected => {
            let message = format!("cannot check whether the server deletes items by a Time to Live: {e}");
            return Ok(Finding::new(
                "eviction",
                Severity::Unknown,
                message,
                "check that in the server's own tools",
            ));
        }
        answer => answer?,
    };
    let described = &answer["TimeToLiveDescription"];
    let Some(status) = described["TimeToLiveStatus"].as_str() else {
        let message = "the server does not report whether it deletes items by a Time to Live";
        return Ok(Finding::new(
            "eviction",
            Severity::Unknown,
            message,
            "check that in the server's own tools",
        ));
    };
    let is_on = matches!(status, "ENABLED" | "ENABLING");
    Ok(match described["AttributeName"].as_str().filter(|_| is_on) {
        Some(attribute) if NUMBERS.contains(&attribute) => Finding::new(
            "eviction",
            Severity::Unsafe,
            format!(
                "Time to Live reads `{attribute}`, which is not a time, so the server may delete a lock that is held"
            ),
            "disable Time to Live on the table",
        ),
        Some(FORGET) => {
            Finding::fine("eviction", "Time to Live deletes only the unused locks of clients with `forget`")
        }
        _ if table.forget.is_some() => Finding::new(
            "eviction",
            Severity::Warning,
            format!(
                "the URL has `forget`, but Time to Live is not enabled for `{FORGET}`, so unused items are never deleted"
            ),
            "run `leasehold schema dynamodb --apply` with this URL, or remove `forget`",
        ),
        _ => Finding::fine("eviction", "Time to Live deletes no item that leasehold writes"),
    })
}

async fn listing(http: &Http, table: &Table) -> Result<Finding> {
    let request = json!({ "TableName": table.name, "Limit": 1, "Select": "COUNT" });
    match http.send("Scan", &request).await {
        Err(denied) if denied.has_mark(Mark::Forbidden) => {
            let message = "these credentials may not scan the table, so `ls`, `watch` and `top` fail";
            Ok(Finding::new("rights", Severity::Warning, message, "allow dynamodb:Scan"))
        }
        answer => answer.map(|_| Finding::fine("rights", "these credentials may list locks")),
    }
}
