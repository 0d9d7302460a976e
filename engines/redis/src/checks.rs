//! The checks of one server's settings and state. They do no I/O. `who` names the server in a finding.

use std::collections::BTreeMap;

use leasehold_core::engine::Durability;
use leasehold_core::examine::{Finding, Severity};
use redis::{Cmd, RedisError, RedisResult, Value, cmd};

use crate::config::{Config, Target};
use crate::error;
use crate::facts::{Facts, why};

/// The share of a limit, in percent, from which it counts as nearly reached.
const NEARLY_FULL: u64 = 90;

/// A check whose request has failed. `rule` is the ACL rule that it needs.
pub(crate) fn unknown(check: &'static str, what: &str, error: &RedisError, rule: &str) -> Finding {
    let denied = error::reason(error).is_some_and(|reason| crate::acl::Denial::of(&reason).is_some());
    let remedy = if denied { format!("grant `{rule}`") } else { "check it on the server".to_owned() };
    Finding::new(check, Severity::Unknown, format!("cannot check {what} ({})", why(error)), remedy)
}

/// When a server flushes a write to its disk.
pub(crate) enum Flush {
    BeforeReply,
    /// It has no append-only file.
    SnapshotsOnly,
    EverySecond,
    /// Later, because of this setting.
    Deferred(&'static str),
    /// The settings cannot be read, for this reason.
    Unknown(String),
}

impl Flush {
    pub(crate) fn settings() -> Cmd {
        cmd("CONFIG").arg("GET").arg("*appendfsync*").take()
    }

    /// `settings` is the reply to [`Self::settings`], and is awaited only if it matters.
    pub(crate) async fn of(facts: &Facts, settings: impl Future<Output = RedisResult<Value>>) -> Self {
        if facts.get("aof_enabled") == "0" {
            return Self::SnapshotsOnly;
        }
        let settings: BTreeMap<String, String> =
            match settings.await.and_then(|settings| Ok(redis::from_redis_value(settings.extract_error()?)?))
            {
                Ok(settings) => settings,
                Err(error) => return Self::Unknown(why(&error)),
            };
        let setting = |name| settings.get(name).map(String::as_str);
        match (setting("appendfsync"), setting("no-appendfsync-on-rewrite")) {
            (Some("always"), Some("yes")) => Self::Deferred("no-appendfsync-on-rewrite yes"),
            (Some("always"), _) => Self::BeforeReply,
            (Some("everysec"), _) => Self::EverySecond,
            (Some(_), _) => Self::Deferred("appendfsync no"),
            (None, _) => Self::Unknown("the server does not report it".to_owned()),
        }
    }

    /// Never more than `AsyncReplicated`, because a replica can be attached and promoted at any time.
    pub(crate) fn durability(&self, facts: &Facts) -> Durability {
        let survives = matches!(self, Self::BeforeReply) || facts.replicas() > 0;
        if survives { Durability::AsyncReplicated } else { Durability::Volatile }
    }

    /// Whether it is one of Redis's own defaults.
    pub(crate) fn is_default(&self) -> bool {
        matches!(self, Self::SnapshotsOnly | Self::EverySecond)
    }

    pub(crate) fn finding(&self, who: &str) -> Finding {
        const CHECK: &str = "persistence";
        let deferred = |setting| {
            let message =
                format!("{who} replies before it flushes (`{setting}`), so a power failure can lose locks");
            Finding::new(
                CHECK,
                Severity::Warning,
                message,
                "set `appendfsync always` and `no-appendfsync-on-rewrite no`",
            )
        };
        match self {
            Self::BeforeReply => Finding::fine(CHECK, format!("{who} flushes every write before it replies")),
            Self::SnapshotsOnly => {
                let message = format!(
                    "{who} loses its locks and token counters when it restarts, which can allow two holders"
                );
                Finding::new(
                    CHECK,
                    Severity::Warning,
                    message,
                    "set `appendonly yes` and `appendfsync always`",
                )
            }
            Self::EverySecond => deferred("appendfsync everysec"),
            Self::Deferred(setting) => deferred(setting),
            Self::Unknown(why) => {
                let message =
                    format!("cannot read `appendfsync` of {who} ({why}), so it is assumed not to flush");
                Finding::new(CHECK, Severity::Unknown, message, "grant `+config|get`")
            }
        }
    }
}

/// A server that cannot write its files refuses writes, by default.
pub(crate) fn disk(facts: &Facts, who: &str) -> Option<Finding> {
    let failed = ["aof_last_write_status", "rdb_last_bgsave_status"]
        .into_iter()
        .find(|key| facts.get(key) == "err")?;
    let message = format!("{who} cannot write to its disk (`{failed}:err`), so it may refuse locks");
    Some(Finding::new("persistence", Severity::Warning, message, "free disk space, and see the server's log"))
}

pub(crate) fn eviction(facts: &Facts, who: &str) -> Finding {
    let policy = facts.get("maxmemory_policy");
    if matches!(policy, "noeviction" | "") || facts.number("maxmemory") == 0 {
        return Finding::fine("eviction", format!("{who} evicts no keys"));
    }
    let message = format!(
        "{who} evicts keys when its memory is full (maxmemory-policy {policy}), including locks, which allows two holders"
    );
    Finding::new("eviction", Severity::Unsafe, message, "set `maxmemory-policy noeviction`")
}

/// The replicas of a server that is not in a cluster. `as_node` is whether it is a node of a quorum.
pub(crate) fn replication(facts: &Facts, config: &Config, as_node: bool) -> Finding {
    const CHECK: &str = "replication";
    let (replicas, wanted) = (facts.replicas(), config.wait_replicas);
    if replicas < wanted {
        let message = format!(
            "`wait_replicas={wanted}` exceeds the server's {replicas} replicas, so no lock is granted until more connect"
        );
        return Finding::new(CHECK, Severity::Warning, message, "add replicas, or lower `wait_replicas`");
    }
    if wanted > 0 {
        return Finding::fine(
            CHECK,
            format!("each grant waits for {wanted} of the server's {replicas} replicas"),
        );
    }
    // With Sentinels the URL itself asks for failover.
    if matches!(config.target, Target::Sentinel { .. }) {
        return failover(facts, "the master");
    }
    if replicas == 0 {
        return Finding::fine(CHECK, "the server has no replica, so no failover can lose a lock");
    }
    Finding::new(
        CHECK,
        Severity::Warning,
        "the server has an asynchronous replica: a failover to it can lose locks and allow two holders",
        if as_node {
            "give Redlock nodes no replicas"
        } else {
            "set `wait_replicas`, or check tokens with a fence"
        },
    )
}

/// The replicas of a master that is meant to fail over.
pub(crate) fn failover(facts: &Facts, who: &str) -> Finding {
    match facts.replicas() {
        0 => {
            let message = format!("{who} has no replica, so its locks are unavailable while it is down");
            Finding::new("replication", Severity::Warning, message, "add a replica, or reconnect one")
        }
        count => {
            let message = format!(
                "{who} can fail over (asynchronous replicas: {count}), which may lose the latest grants"
            );
            Finding::fine("replication", message)
        }
    }
}

/// Memory and connections.
pub(crate) fn limits(facts: &Facts, who: &str) -> [Finding; 2] {
    let limit = |used, setting, unit, effect| {
        let (used, most) = (facts.number(used), facts.number(setting));
        if most == 0 {
            return Finding::fine("limits", format!("{who} uses {used} {unit}, and reports no `{setting}`"));
        }
        let found = format!("{who} uses {used} of {most} {unit}");
        if used.saturating_mul(100) / most < NEARLY_FULL {
            return Finding::fine("limits", found);
        }
        let remedy = format!("raise `{setting}`, or move other load to another server");
        Finding::new("limits", Severity::Warning, format!("{found}; at the limit, {effect}"), remedy)
    };
    [
        limit("used_memory", "maxmemory", "bytes of memory", "it refuses new locks or evicts keys"),
        limit("connected_clients", "maxclients", "connections", "clients cannot connect or reconnect"),
    ]
}
