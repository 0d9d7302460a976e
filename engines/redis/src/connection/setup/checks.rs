//! Turns one server's settings and state into findings. These functions do no I/O. `label` is how a finding refers to
//! the server.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::engine::Durability;
use leasehold_core::examine::{Finding, Severity};
use redis::{Cmd, RedisError, RedisResult, Value, cmd};

use crate::config::Config;
use crate::error;
use crate::wire::info::{Facts, Replica, why};

/// The share of a limit, in percent, from which it counts as nearly reached.
const NEARLY_FULL: u64 = 90;

/// The finding for a check whose request has failed. `rule` is the ACL rule that the request needs.
pub(crate) fn unknown(check: &'static str, what: &str, error: &RedisError, rule: &str) -> Finding {
    let remedy =
        if error::is_denied(error) { format!("grant `{rule}`") } else { "check it on the server".to_owned() };
    Finding::new(check, Severity::Unknown, format!("cannot check {what} ({})", why(error)), remedy)
}

/// The finding for a check that needs a field which the server leaves out of `INFO`, as managed servers do.
fn unreported(check: &'static str, label: &str, field: &str, consequence: &str) -> Finding {
    let message = format!("{label} does not report `{field}`, so {consequence}");
    Finding::new(check, Severity::Unknown, message, "check that on the server, or with its provider")
}

/// When a server flushes a write to its disk.
pub(crate) enum Flush {
    BeforeReply,
    /// The server has no append-only file.
    SnapshotsOnly,
    EverySecond,
    /// Some time after the reply, because of this setting.
    Deferred(&'static str),
    /// The settings cannot be read, for this reason.
    Unknown(String),
}

impl Flush {
    pub(crate) fn settings() -> Cmd {
        cmd("CONFIG").arg("GET").arg("*append*").take()
    }

    /// Determines when the server flushes. `settings` yields the reply to [`Self::settings`], and is not awaited if
    /// `facts` show that there is no append-only file.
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
        match (facts.get("aof_enabled"), setting("appendonly")) {
            ("1", _) | (_, Some("yes")) => {}
            (_, Some(_)) => return Self::SnapshotsOnly,
            (_, None) => return Self::Unknown("the server does not report `appendonly`".to_owned()),
        }
        match (setting("appendfsync"), setting("no-appendfsync-on-rewrite")) {
            (Some("always"), Some("yes")) => Self::Deferred("no-appendfsync-on-rewrite yes"),
            (Some("always"), Some(_)) => Self::BeforeReply,
            (Some("always"), None) => {
                Self::Unknown("the server does not report `no-appendfsync-on-rewrite`".to_owned())
            }
            (Some("everysec"), _) => Self::EverySecond,
            (Some(_), _) => Self::Deferred("appendfsync no"),
            (None, _) => Self::Unknown("the server does not report it".to_owned()),
        }
    }

    /// The durability of a server that flushes in this way. It is never higher than `AsyncReplicated`, because a
    /// replica can be attached and promoted at any time.
    pub(crate) fn durability(&self, facts: &Facts) -> Durability {
        let survives = matches!(self, Self::BeforeReply) || facts.replicas() > 0;
        if survives { Durability::AsyncReplicated } else { Durability::Volatile }
    }

    /// Whether this results from Redis's default settings, with or without an append-only file.
    pub(crate) fn is_default(&self) -> bool {
        matches!(self, Self::SnapshotsOnly | Self::EverySecond)
    }

    pub(crate) fn finding(&self, label: &str) -> Finding {
        const CHECK: &str = "persistence";
        let deferred = |setting| {
            let message =
                format!("{label} replies before it flushes (`{setting}`), so a power failure can lose locks");
            let remedy = "set `appendfsync always` and `no-appendfsync-on-rewrite no`";
            Finding::new(CHECK, Severity::Warning, message, remedy)
        };
        match self {
            Self::BeforeReply => {
                Finding::fine(CHECK, format!("{label} flushes every write before it replies"))
            }
            Self::SnapshotsOnly => {
                let message = format!(
                    "{label} loses its locks and token counters when it restarts, which can allow two holders"
                );
                let remedy = "set `appendonly yes` and `appendfsync always`";
                Finding::new(CHECK, Severity::Warning, message, remedy)
            }
            Self::EverySecond => deferred("appendfsync everysec"),
            Self::Deferred(setting) => deferred(setting),
            Self::Unknown(why) => {
                let message =
                    format!("cannot read `appendfsync` of {label} ({why}), so it is assumed not to flush");
                let remedy = "grant `+config|get`, or check it with the provider";
                Finding::new(CHECK, Severity::Unknown, message, remedy)
            }
        }
    }
}

/// Warns if the server's last write to its disk has failed, because by default it then refuses all writes.
pub(crate) fn disk(facts: &Facts, label: &str) -> Option<Finding> {
    let failed = ["aof_last_write_status", "rdb_last_bgsave_status"]
        .into_iter()
        .find(|key| facts.get(key) == "err")?;
    let message = format!("{label} cannot write to its disk (`{failed}:err`), so it may refuse locks");
    Some(Finding::new("persistence", Severity::Warning, message, "free disk space, and see the server's log"))
}

/// Which keys a server evicts when its memory is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Eviction {
    None,
    /// At most those with a TTL.
    Volatile,
    /// Any key.
    AllKeys,
    /// The server hides its policy, or has one that is not known here.
    Unknown,
}

impl Eviction {
    pub(crate) fn of(facts: &Facts) -> Self {
        match (facts.get("maxmemory_policy"), facts.number("maxmemory")) {
            ("noeviction", _) | (_, Some(0)) => Self::None,
            (policy, _) if policy.starts_with("volatile-") => Self::Volatile,
            // Providers hide their memory limit. The last two are the policies of Upstash and of Dragonfly's cache mode.
            (policy, _) if policy.starts_with("allkeys-") => Self::AllKeys,
            ("optimistic-volatile" | "eviction", _) => Self::AllKeys,
            _ => Self::Unknown,
        }
    }

    /// Whether queues must be stored without a TTL. Hosted servers that hide their policy usually have `volatile-lru`.
    pub(crate) fn needs_persistent_queues(self) -> bool {
        matches!(self, Self::Volatile | Self::Unknown)
    }
}

pub(crate) fn eviction(facts: &Facts, label: &str) -> Finding {
    const CHECK: &str = "eviction";
    let policy = facts.get("maxmemory_policy");
    match Eviction::of(facts) {
        Eviction::None => Finding::fine(CHECK, format!("{label} evicts no keys")),
        Eviction::Volatile => Finding::fine(
            CHECK,
            format!(
                "{label} evicts only keys with a TTL (maxmemory-policy {policy}), so locks are stored without one"
            ),
        ),
        Eviction::Unknown if policy.is_empty() => {
            unreported(CHECK, label, "maxmemory_policy", "it may evict locks")
        }
        Eviction::Unknown => {
            let message = format!("{label} has the unknown eviction policy {policy}, which may evict locks");
            Finding::new(CHECK, Severity::Unknown, message, "check that on the server, or with its provider")
        }
        Eviction::AllKeys => {
            let message = format!(
                "{label} evicts keys when its memory is full (maxmemory-policy {policy}), including locks, which allows two holders"
            );
            Finding::new(
                CHECK,
                Severity::Unsafe,
                message,
                "set `maxmemory-policy` to `noeviction` or `volatile-lru`",
            )
        }
    }
}

/// Whether grants wait for a master's live replicas, and otherwise what would make them.
pub(crate) type Waiting = Result<(), String>;

/// Checks the replication of a master.
pub(crate) fn replication(facts: &Facts, label: &str, config: &Config, waiting: &Waiting) -> Finding {
    const CHECK: &str = "replication";
    if let Some(unknown) = unreported_replication(facts, label) {
        return unknown;
    }
    let warning = |message: String, remedy: &str| Finding::new(CHECK, Severity::Warning, message, remedy);
    match (facts.replicas(), config.wait_replicas.unwrap_or(0), waiting) {
        (replicas, wanted, _) if replicas < wanted => warning(
            format!(
                "`wait_replicas={wanted}` exceeds the server's {replicas} replicas, so no lock is granted until more connect"
            ),
            "add replicas, or lower `wait_replicas`",
        ),
        (replicas, wanted @ 1.., _) => {
            let found = format!("each grant waits for {wanted} of the server's {replicas} replicas");
            if wanted == replicas {
                return Finding::fine(CHECK, found);
            }
            let message = format!("{found}, so a failover to another one may lose the latest grants");
            warning(message, "remove `wait_replicas`, so that grants wait for all live replicas")
        }
        (0, ..) if config.target.is_plain() => {
            Finding::fine(CHECK, "the server has no replica, so no failover can lose a lock")
        }
        (0, ..) => warning(
            format!("{label} has no replica, so its locks are unavailable while it is down"),
            "add a replica, or reconnect one",
        ),
        (.., Err(remedy)) => warning(
            format!(
                "{label} has an asynchronous replica: a failover to it can lose locks and allow two holders"
            ),
            remedy,
        ),
        (replicas, ..) => {
            let is_behind = |replica: &Replica| replica.is_loading || replica.lag > Duration::from_secs(2);
            match facts.promotable().into_iter().find(is_behind) {
                Some(Replica { name, .. }) => warning(
                    format!("the replica {name} of {label} is behind, so a failover to it can lose locks"),
                    "restore it, or let it catch up",
                ),
                None => Finding::fine(
                    CHECK,
                    format!("each grant waits for the live replicas of {label}, which has {replicas}"),
                ),
            }
        }
    }
}

fn unreported_replication(facts: &Facts, label: &str) -> Option<Finding> {
    let fields = [
        ("role", "its demotion to a writable replica would go unnoticed"),
        ("connected_slaves", "it may have replicas, and a failover may lose locks"),
    ];
    let (field, consequence) = fields.into_iter().find(|(field, _)| facts.get(field).is_empty())?;
    Some(unreported("replication", label, field, consequence))
}

/// Checks how close the server is to its limits on memory and on connections.
pub(crate) fn limits(facts: &Facts, label: &str) -> [Finding; 2] {
    let limit = |used, setting, unit, effect| {
        let (used, most) = match (facts.number(used), facts.number(setting)) {
            (Some(used), Some(most)) => (used, most),
            (_, most) => {
                let field = if most.is_none() { setting } else { used };
                return unreported("limits", label, field, &format!("its free {unit} are unknown"));
            }
        };
        if most == 0 {
            return Finding::fine("limits", format!("{label} uses {used} {unit}, and has no `{setting}`"));
        }
        let mut found = format!("{label} uses {used} of {most} {unit}");
        if setting == "maxclients" {
            found += &format!(", which leaves room for {} more clients", most.saturating_sub(used));
        }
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

#[cfg(test)]
mod tests {
    use leasehold_core::url::EngineUrl;

    use super::*;

    fn facts(fields: &str) -> Facts {
        Facts(fields.replace(' ', "\r\n"))
    }

    fn config(url: &str) -> Config {
        Config::from_url(EngineUrl::parse(url).unwrap()).unwrap()
    }

    #[test]
    fn a_field_that_info_leaves_out_is_unknown() {
        for fields in
            ["", "role:master maxmemory:100", "connected_slaves:0 maxmemory_policy:novel used_memory:1"]
        {
            let facts = facts(fields);
            let replication = replication(&facts, "it", &config("redis://cache"), &Ok(()));
            for finding in [eviction(&facts, "it"), replication].into_iter().chain(limits(&facts, "it")) {
                assert_eq!(finding.severity, Severity::Unknown, "{fields}: {finding}");
            }
        }
        for fields in ["maxmemory:0", "maxmemory_policy:noeviction", "maxmemory_policy:volatile-lru"] {
            assert_eq!(eviction(&facts(fields), "it").severity, Severity::Fine);
        }
    }

    #[tokio::test]
    async fn appendfsync_counts_only_with_an_append_only_file() {
        let always = ["appendfsync", "always", "no-appendfsync-on-rewrite", "no"];
        for (appendonly, severity) in [
            (&["appendonly", "yes"][..], Severity::Fine),
            (&["appendonly", "no"], Severity::Warning),
            (&[], Severity::Unknown),
        ] {
            let settings =
                always.iter().chain(appendonly).map(|&text| Value::BulkString(text.into())).collect();
            let flush = Flush::of(&facts(""), async { Ok(Value::Array(settings)) }).await;
            assert_eq!(flush.finding("it").severity, severity);
        }
    }

    #[test]
    fn waiting_for_only_some_replicas_is_a_warning() {
        let facts = facts("role:master connected_slaves:2");
        let of = |url| replication(&facts, "it", &config(url), &Ok(())).warning();
        assert!(of("redis://cache?wait_replicas=1").unwrap().contains("remove `wait_replicas`"));
        assert_eq!(of("redis://cache?wait_replicas=2"), None);
    }

    #[test]
    fn a_policy_that_evicts_any_key_is_safe_only_with_a_known_lack_of_a_limit() {
        for policy in ["allkeys-lru", "optimistic-volatile", "eviction"] {
            let of = |limit| Eviction::of(&facts(&format!("maxmemory_policy:{policy} {limit}")));
            let found = ["", "maxmemory:9", "maxmemory:0"].map(of);
            assert_eq!(found, [Eviction::AllKeys, Eviction::AllKeys, Eviction::None], "{policy}");
        }
    }
}
