//! The JSON forms of messages, responses and events. `README.md` explains them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fence::{Redis, Sql};
use super::transactions::Report;
use crate::log::Code;
use crate::query::{Found, Question};
use crate::{Failure, Fault, Level, Spec};

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub(super) enum Message {
    Connect(Connect),
    Close {
        client: u64,
        timeout_ms: Option<f64>,
        when_idle: Option<bool>,
    },
    Login {
        request: u64,
        user: Option<String>,
        password: Option<String>,
        error: Option<String>,
    },
    JoinUrl {
        url: String,
        options: Value,
    },
    Locate {
        url: String,
        variables: Option<BTreeMap<String, String>>,
    },
    Trust {
        pem: String,
    },
    Validate {
        lock: Box<Spec>,
    },
    Acquire {
        client: u64,
        lock: Box<Spec>,
        owner: Option<u64>,
        watch: Option<bool>,
        within: Option<Vec<u64>>,
        suspended: Option<Vec<u64>>,
    },
    Begin {
        undo_releases: bool,
    },
    Report {
        transaction: u64,
        event: Report,
    },
    Effect {
        sql: String,
        dialect: String,
        has_escapes: bool,
    },
    WriteQueries {
        dialect: String,
    },
    Locked {
        client: u64,
        lock: Box<Spec>,
    },
    Query {
        client: u64,
        query: Question,
    },
    Take {
        call: u64,
    },
    Cancel {
        call: u64,
    },
    Check {
        hold: u64,
        index: Option<usize>,
    },
    Extend {
        hold: u64,
        duration_ms: f64,
    },
    Watch {
        hold: u64,
    },
    Release(Release),
    Abandon {
        hold: u64,
    },
    Drop {
        handle: u64,
        wait: Option<bool>,
    },
    Elected {
        hold: u64,
        timeout_ms: Option<f64>,
    },
    Term {
        hold: u64,
    },
    Resign {
        hold: u64,
    },
    Stand {
        hold: u64,
    },
    TestEngine,
    Fault {
        test_engine: u64,
        name: Option<String>,
        fault: Option<Fault>,
    },
    Metrics,
    Sequencer {
        name: String,
        token: i64,
    },
    FenceSchema {
        dialect: String,
        table: String,
    },
    SqlFence(Sql),
    RedisFence(Redis),
    FenceRefused {
        name: String,
    },
    Wake,
    Version,
    Panic,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Connect {
    pub(super) url: String,
    pub(super) test_engine: Option<u64>,
    pub(super) ttl_ms: Option<f64>,
    pub(super) owner: Option<String>,
    pub(super) credentials: bool,
    pub(super) needs_correctness: bool,
    pub(super) metric_groups: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Release {
    pub(super) hold: u64,
    pub(super) failed: bool,
    pub(super) exception: Option<String>,
    pub(super) stopped: bool,
    pub(super) only_loss: bool,
    pub(super) token_unread: bool,
    pub(super) keep_handle: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Response {
    Ok(Answer),
    Error(Failure),
    Pending(u64),
}

/// The result of an operation. A hold and the result of a query have types of their own, because building a `Value` is slow.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Answer {
    Held(Held),
    Found(Found),
    Other(Value),
}

impl<T: Into<Value>> From<T> for Answer {
    fn from(value: T) -> Self {
        Self::Other(value.into())
    }
}

#[derive(Serialize)]
#[serde(tag = "status", rename = "held", rename_all = "camelCase")]
pub(super) struct Held {
    pub(super) hold: u64,
    pub(super) grants: Vec<Granted>,
    pub(super) reentered: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) borrowed: Vec<leasehold::Name>,
    pub(super) member: Option<String>,
    pub(super) scheduled_ms: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct Granted {
    pub(super) name: leasehold::Name,
    pub(super) token: u64,
    pub(super) mode: &'static str,
    pub(super) sequencer: Option<String>,
}

#[derive(Serialize)]
#[serde(tag = "event", rename_all = "camelCase")]
pub(super) enum Event {
    Done {
        call: u64,
    },
    Lost {
        hold: u64,
        error: Failure,
    },
    Log {
        #[serde(skip_serializing_if = "Option::is_none")]
        client: Option<u64>,
        level: Level,
        #[serde(skip_serializing_if = "Option::is_none")]
        code: Option<Code>,
        message: String,
    },
    Login {
        client: u64,
        request: u64,
    },
    Wake,
}
