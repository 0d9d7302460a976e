//! Turns what the servers report into findings, without I/O. Connecting and `doctor` share these checks.

use std::time::Duration;

use leasehold_core::engine::Durability;
use leasehold_core::examine::{Finding, Severity};
use serde_json::Value;

use super::api::go_duration;
use super::client::CONNECTIONS_MAX;

/// Consul's default limit on a transaction and on a value, which batches rely on.
const REQUEST_BYTES: u64 = 512 * 1024;
/// How many connections a client typically uses while it waits for a contended lock: one for its listener, one for
/// requests, and at times a second for requests.
const CONNECTIONS_BUSY: u64 = 3;
/// The remedy to suggest if a check needs `agent/self` and cannot read it.
const AGENT_REMEDY: &str =
    "to check that, connect to the server itself with a token that has `read` on its `agent`";

/// Whether the server that stores the locks is in `-dev` mode, according to `agent`, the reply to `agent/self`. `None`
/// if the reply does not say, or comes from a client agent or another datacenter.
pub(crate) fn dev_mode(agent: &Value, dc: Option<&str>) -> Option<bool> {
    let is_ours =
        agent["Config"]["Server"] == true && dc.is_none_or(|dc| agent["Config"]["Datacenter"] == dc);
    agent["DebugConfig"]["DevMode"].as_bool().filter(|_| is_ours)
}

/// The durability of a single server and the warning about it, given the result of [`dev_mode`].
pub(crate) fn single_server(dev_mode: Option<bool>) -> (Durability, Finding) {
    const SINGLE: &str = "Consul is a single server, so no lock can be acquired while it is down";
    let single = |message: String, remedy| {
        (Durability::SingleNode, Finding::new("replication", Severity::Warning, message, remedy))
    };
    match dev_mode {
        Some(true) => {
            let message = "Consul is a single server in `-dev` mode, which loses all locks when it stops";
            (
                Durability::Volatile,
                Finding::new("persistence", Severity::Warning, message, "run three servers with `-data-dir`"),
            )
        }
        Some(false) => single(SINGLE.to_owned(), "run three servers"),
        None => {
            single(format!("{SINGLE}; it may also be in `-dev` mode and keep nothing on disk"), AGENT_REMEDY)
        }
    }
}

/// Reports whether locks are stored on disk, given the result of [`dev_mode`]. `None` in `-dev` mode, because
/// [`single_server`] already reports that.
pub(crate) fn persistence(dev_mode: Option<bool>) -> Option<Finding> {
    const CHECK: &str = "persistence";
    match dev_mode {
        Some(true) => None,
        Some(false) => Some(Finding::fine(CHECK, "the server keeps its Raft log on disk")),
        None => Some(Finding::new(
            CHECK,
            Severity::Unknown,
            "cannot check whether the servers keep their Raft log on disk",
            AGENT_REMEDY,
        )),
    }
}

/// Reports the health of a cluster with `voters` voting servers, given its reply to `operator/autopilot/health`.
pub(crate) fn health(health: &Value, voters: usize) -> Finding {
    const CHECK: &str = "replication";
    let (Some(servers), Some(tolerance)) =
        (health["Servers"].as_array(), health["FailureTolerance"].as_u64())
    else {
        let message = format!("cannot check the health of the {voters} servers");
        return Finding::new(CHECK, Severity::Unknown, message, "grant the token `operator = \"read\"`");
    };
    let failed: Vec<&str> = servers
        .iter()
        .filter(|server| server["Healthy"] != true)
        .filter_map(|server| server["Name"].as_str())
        .collect();
    let found = format!("the {voters} servers have a failure tolerance of {tolerance}");
    if failed.is_empty() && tolerance > 0 {
        return Finding::fine(CHECK, format!("{found}, and all are healthy"));
    }
    let unhealthy =
        if failed.is_empty() { String::new() } else { format!(" (unhealthy: {})", failed.join(", ")) };
    let message = format!("{found}{unhealthy}; beyond that, no lock can be acquired");
    Finding::new(CHECK, Severity::Warning, message, "run three or five healthy servers")
}

/// Checks the limits in the reply to `agent/self`. `ttl_min` is the shortest TTL that the engine accepts.
pub(crate) fn limits(agent: &Value, ttl_min: Duration) -> Vec<Finding> {
    const CHECK: &str = "limits";
    let (config, Some(name)) = (&agent["DebugConfig"], agent["Config"]["NodeName"].as_str()) else {
        return vec![Finding::new(
            CHECK,
            Severity::Unknown,
            "cannot read the agent's limits",
            "grant the token `read` on its `agent`",
        )];
    };
    let below = |key: &str, least: u64| config[key].as_u64().filter(|limit| (1..least).contains(limit));
    let connections = below("HTTPMaxConnsPerClient", CONNECTIONS_MAX as u64).map(|limit| {
        let found = format!("accepts {limit} connections from a host, but one client may need {CONNECTIONS_MAX} and lose its locks without them");
        (found, "raise `limits.http_max_conns_per_client`")
    });
    let size = below("TxnMaxReqLen", REQUEST_BYTES).or(below("KVMaxValueSize", REQUEST_BYTES)).map(|limit| {
        let found = format!("limits requests or values to {limit} bytes, so large batches of locks fail");
        (found, "restore the defaults of `limits.txn_max_req_len` and `limits.kv_max_value_size`")
    });
    // A rate of `inf` is reported as a huge number.
    let rate =
        config["RPCRateLimit"].as_f64().filter(|rate| (f64::MIN_POSITIVE..1e9).contains(rate)).map(|rate| {
            (
                format!("allows {rate} requests a second, so heartbeats can be refused under load"),
                "remove `limits.rpc_rate`",
            )
        });
    let ttl = config["SessionTTLMin"].as_str().and_then(go_duration).filter(|least| *least > ttl_min).map(
        |least| {
            (
                format!("refuses sessions, and so locks, with a TTL under {least:?}"),
                "use longer TTLs, or lower `session_ttl_min`",
            )
        },
    );
    let warning =
        |(found, remedy)| Finding::new(CHECK, Severity::Warning, format!("the agent {name} {found}"), remedy);
    let mut findings: Vec<Finding> =
        [connections, size, rate, ttl].into_iter().flatten().map(warning).collect();
    let needed = ["HTTPMaxConnsPerClient", "TxnMaxReqLen", "KVMaxValueSize", "RPCRateLimit", "SessionTTLMin"];
    if let Some(key) = needed.into_iter().find(|key| config[key].is_null()) {
        let message = format!("the agent {name} does not report its limit `{key}`");
        findings.push(Finding::new(CHECK, Severity::Unknown, message, "check the agent's configuration"));
    }
    if findings.is_empty() {
        findings.push(Finding::fine(
            CHECK,
            format!("the agent {name} allows the connections, requests and TTLs that locks need"),
        ));
    }
    if let Some(limit @ 1..) = config["HTTPMaxConnsPerClient"].as_u64() {
        let clients = limit / CONNECTIONS_BUSY;
        let message = format!(
            "the agent {name} accepts {limit} connections from a host, which is room for about {clients} busy clients there"
        );
        findings.push(Finding::fine(CHECK, message));
    }
    findings
}

pub(crate) fn lock_delay(delay: Duration) -> Finding {
    if !delay.is_zero() {
        return Finding::fine(
            "lock-delay",
            format!("a lock stays blocked for {delay:?} after its session has expired"),
        );
    }
    let message = "with `lock_delay=0s`, a stalled leader or a fast server clock can allow two holders";
    Finding::new("lock-delay", Severity::Warning, message, "remove the option, or check tokens with a fence")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_an_agent_omits_are_reported_as_unknown() {
        let agent = serde_json::json!({ "Config": { "NodeName": "a", "Server": true } });
        let mut findings = limits(&agent, Duration::from_secs(10));
        findings.extend(persistence(dev_mode(&agent, None)));
        assert_eq!(
            findings.iter().map(|finding| finding.severity).collect::<Vec<_>>(),
            [Severity::Unknown; 2]
        );
    }
}
