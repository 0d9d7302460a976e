//! The advice, as text and as JSON.

use std::fmt;

use leasehold::url::format_duration;
use leasehold::{Durability, EngineInfo, Reach, feature_of};
use leasehold_core::engine::word;

use super::questions::{Alternative, Question, SecondHolder, Server, Speed};
use super::tree::{Choice, Needs};
use crate::output::span;

/// What to use, why, and how to start. A field that does not apply is `null` or empty.
#[derive(Debug, Default, serde::Serialize)]
pub(super) struct Advice {
    #[serde(skip)]
    headline: String,
    pub(super) lock_needed: bool,
    pub(super) alternative: Option<String>,
    pub(super) engine: Option<&'static str>,
    pub(super) url: Option<&'static str>,
    pub(super) ttl_ms: Option<u128>,
    pub(super) fence: bool,
    pub(super) reasons: Vec<String>,
    /// Example shell commands.
    pub(super) commands: Vec<String>,
    /// Example Rust code.
    pub(super) rust: Vec<String>,
}

impl Advice {
    /// The advice for an alternative to locking. Returns `None` if the user has no alternative and needs a lock.
    pub(super) fn without_lock(alternative: Alternative) -> Option<Self> {
        let (title, reason) = match alternative {
            Alternative::Idempotence => (
                "idempotence",
                "Give each operation a unique key and store it with the result, for example with `INSERT ... ON \
                 CONFLICT DO NOTHING`. A second run then changes nothing.",
            ),
            Alternative::Transaction => (
                "a transaction",
                "Read the rows with `SELECT ... FOR UPDATE` and write them in the same transaction. The database's own \
                 lock cannot expire between the read and the write.",
            ),
            Alternative::Optimistic => (
                "optimistic locking",
                "Keep a version with the data, write with `UPDATE ... WHERE version = ?`, and read again if no row \
                 changed. A stale writer then cannot overwrite a newer one.",
            ),
            Alternative::Partitioning => (
                "partitioning",
                "Send each key to one worker, for example by its hash. Stop a partition's old worker before its new one \
                 starts.",
            ),
            Alternative::Queue => (
                "a queue",
                "Let one consumer per key do the work in order. Most queues can deliver a message twice, so make the \
                 work idempotent as well.",
            ),
            Alternative::None => return None,
        };
        Some(Self {
            headline: format!("No lock is needed: use {title}."),
            alternative: Some(alternative.name()),
            reasons: vec![reason.to_owned()],
            ..Self::default()
        })
    }

    /// The advice for an engine.
    pub(super) fn with_lock(needs: &Needs, choice: &Choice<'_>) -> Self {
        let fence = needs.second_holder == SecondHolder::Damage;
        let with = if fence { ", and a fence at the storage" } else { "" };
        Self {
            headline: format!("Use {} with a TTL of {}{with}.", choice.url, span(choice.ttl)),
            lock_needed: true,
            alternative: None,
            engine: Some(choice.info.engine),
            url: Some(choice.url),
            ttl_ms: Some(choice.ttl.as_millis()),
            fence,
            reasons: reasons(needs, choice),
            commands: commands(needs, choice, fence),
            rust: rust(choice, fence),
        }
    }
}

fn reasons(needs: &Needs, choice: &Choice<'_>) -> Vec<String> {
    let Choice { info, ttl, .. } = choice;
    let engine = info.engine;
    let mut reasons = vec![
        match (needs.second_holder, needs.speed) {
            (SecondHolder::Damage, Speed::Normal) => "A second holder does damage, which calls for consensus or a database.",
            (SecondHolder::Damage, Speed::Critical) => {
                "A second holder does damage, which calls for consensus or a database even though speed is critical. \
                 Use many lock names instead of a few, and measure with `leasehold bench`."
            }
            (SecondHolder::Nuisance, Speed::Critical) => {
                "A second holder is only a nuisance and speed is critical, which calls for an engine that does not wait \
                 for a disk."
            }
            (SecondHolder::Nuisance, Speed::Normal) => {
                "A second holder is only a nuisance and speed is not critical, so your database or another existing \
                 server will do."
            }
        }
        .to_owned(),
    ];
    reasons.extend(
        choice
            .rejected
            .iter()
            .map(|info| format!("`{}` does not qualify: {}.", info.engine, durability(info))),
    );
    reasons.extend(choice.missing.iter().map(|engine| {
        format!(
            "`{engine}` was not considered, because this build lacks it; enable the Cargo feature `{engine}`."
        )
    }));
    let server = match (info.reach, choice.is_new) {
        (Reach::Network, true) => "has to be set up",
        (Reach::Network, false) => "runs already",
        _ => "needs no server, and locks only between the processes of one machine",
    };
    reasons.push(format!("`{engine}` {server}. It is for {}: {}.", word(&info.purpose()), durability(info)));
    if Server::is_for_few_locks(engine) {
        reasons.push(format!(
            "`{engine}` suits a few locks with up to 30 waiting processes each, and not a lock for each row or request. \
             After a crash, the next caller has to watch the lock for one TTL."
        ));
    }
    if needs.second_holder == SecondHolder::Damage {
        reasons.push(
            "No lease stops a holder that is paused before its write, so the storage must reject stale tokens. \
             `leasehold run` passes the token in LEASEHOLD_TOKEN, and the crate `leasehold-fence` checks it."
                .to_owned(),
        );
    }
    let crash = if info.notices_death {
        "the engine detects a crashed holder sooner".to_owned()
    } else {
        format!(
            "a crashed holder blocks the others for up to about {}",
            span(ttl.saturating_mul(info.dead_ttls))
        )
    };
    reasons.push(format!("The lock is renewed, so the TTL need not cover the work; {crash}."));
    reasons
}

fn durability(info: &EngineInfo) -> String {
    match info.durability {
        Durability::Consensus => "its locks are in a replicated log, and survive the loss of a server".into(),
        Durability::SingleNode => "its locks are on one machine's disk, and survive a restart".into(),
        Durability::AsyncReplicated => "a restart or a failover can lose a lock".into(),
        other => format!("its durability is {}", word(&other)),
    }
}

fn commands(needs: &Needs, choice: &Choice<'_>, fence: bool) -> Vec<String> {
    let ttl = format_duration(choice.ttl);
    let mut lines = vec![format!("export LEASEHOLD_ENGINE='{}'", example_url(choice))];
    if choice.info.engine == Server::Dynamodb.name() {
        lines.push("leasehold schema dynamodb --apply".into());
    }
    lines.push(format!("leasehold doctor --ttl {ttl}"));
    let database = needs.running.iter().find(|server| matches!(server, Server::Postgres | Server::Mysql));
    if let Some(database) = database.filter(|_| fence) {
        lines.push(format!("leasehold schema fence --dialect {} --table TABLE --lock NAME", database.name()));
    }
    lines.push(format!("leasehold run NAME --ttl {ttl}{} -- CMD", if fence { " --fenced" } else { "" }));
    lines
}

fn rust(choice: &Choice<'_>, fence: bool) -> Vec<String> {
    let (url, seconds) = (example_url(choice), choice.ttl.as_secs());
    let (fenced, work) = if fence {
        (".fenced()", "// Enter the fence with the guard, then read, then write.")
    } else {
        ("", "// Do the work.")
    };
    let feature = feature_of(choice.info.engine).map(|feature| format!("// Cargo feature: {feature}"));
    let lines = [
        format!("let locks = leasehold::connect(\"{url}\").ttl(Duration::from_secs({seconds})).await?;"),
        format!("let guard = locks.mutex(\"NAME\")?{fenced}.lock().await?;"),
        work.to_owned(),
        "guard.release().await?;".to_owned(),
    ];
    feature.into_iter().chain(lines).collect()
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.headline)?;
        for (title, indent, lines) in [
            ("Why", "  - ", &self.reasons),
            ("In a shell", "    ", &self.commands),
            ("In Rust", "    ", &self.rust),
        ] {
            if !lines.is_empty() {
                write!(f, "\n\n{title}:")?;
                lines.iter().try_for_each(|line| write!(f, "\n{indent}{line}"))?;
            }
        }
        Ok(())
    }
}

/// The URL to copy. On PostgreSQL it keeps the lock tables away from the application's migration tools.
fn example_url(choice: &Choice<'_>) -> String {
    let option = if choice.url.starts_with("postgres") { "?schema=leasehold" } else { "" };
    format!("{}{option}", choice.url)
}
