//! The requests and responses of Consul's API for sessions, keys and transactions.

pub(crate) mod view;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hyper::StatusCode;
use leasehold_core::url::parse_duration;
use leasehold_core::{Outcome, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::connection::client::{Http, Kind};
use crate::connection::transport::{Answer, Request, in_path};
use crate::error::{self, Broken};

/// The flags by which Consul's own clients recognize a lock key.
pub(crate) const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;
/// The most operations in one transaction.
pub(crate) const OPS_MAX: usize = 64;
/// The polling interval where a blocking query would exceed the limit on connections.
const POLL: Duration = Duration::from_secs(1);
/// Extra time for a blocking query, because the server adds jitter to the requested wait.
const WAIT_SLACK: Duration = Duration::from_secs(4);

/// The catalog node of leasehold's sessions. A session ends with its node, which by default is the server or agent that created it.
/// Consul removes a server from the catalog after about ten seconds without contact, which would end those sessions' holds.
pub(crate) const NODE: &str = "leasehold";

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Op {
    #[serde(rename = "KV")]
    kv: Step,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Step {
    verb: &'static str,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    flags: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
    /// Each operation needs it, because a transaction ignores the request's `ns` parameter.
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
}

impl Op {
    fn new(verb: &'static str, key: &str) -> Self {
        let key = key.to_owned();
        Self { kv: Step { verb, key, value: None, flags: None, index: None, session: None, namespace: None } }
    }

    /// A copy of this operation for the given namespace.
    fn within(&self, namespace: &str) -> Self {
        Self { kv: Step { namespace: Some(namespace.to_owned()), ..self.kv.clone() } }
    }

    /// Fails if the key exists.
    pub(crate) fn absent(key: &str) -> Self {
        Self::new("check-not-exists", key)
    }

    /// Fails unless the key was last modified at `index`.
    pub(crate) fn unchanged(key: &str, index: u64) -> Self {
        let mut op = Self::new("check-index", key);
        op.kv.index = Some(index);
        op
    }

    /// Acquires the key for the session, which may already hold it, and writes the value.
    pub(crate) fn lock(key: &str, session: &str, flags: u64, value: &str) -> Self {
        let mut op = Self::new("lock", key);
        op.kv.session = Some(session.to_owned());
        op.kv.flags = Some(flags);
        op.kv.value = Some(BASE64.encode(value));
        op
    }

    /// Releases the key, which the session must hold.
    pub(crate) fn unlock(key: &str, session: &str, flags: u64) -> Self {
        let mut op = Self::new("unlock", key);
        op.kv.session = Some(session.to_owned());
        op.kv.flags = Some(flags);
        op
    }

    /// Releases the key if it is unchanged, and keeps its value and flags.
    pub(crate) fn give_up(entry: &Entry, session: &str) -> [Self; 2] {
        let mut unlock = Self::unlock(&entry.key, session, entry.flags);
        unlock.kv.value.clone_from(&entry.value);
        [Self::unchanged(&entry.key, entry.modify_index), unlock]
    }

    /// Replaces the value if the key is unchanged since `index`. The key keeps its session.
    pub(crate) fn replace(key: &str, index: u64, flags: u64, value: &str) -> Self {
        let mut op = Self::new("cas", key);
        op.kv.index = Some(index);
        op.kv.flags = Some(flags);
        op.kv.value = Some(BASE64.encode(value));
        op
    }

    /// Deletes the key. Fails if it is missing, or has changed since `index`.
    pub(crate) fn remove(key: &str, index: u64) -> [Self; 2] {
        [Self::unchanged(key, index), Self::discard(key)]
    }

    /// Deletes the key. Fails if it has changed since `index`, but succeeds if it is missing.
    pub(crate) fn delete(key: &str, index: u64) -> Self {
        let mut op = Self::new("delete-cas", key);
        op.kv.index = Some(index);
        op
    }

    /// Deletes the key if it exists.
    pub(crate) fn discard(key: &str) -> Self {
        Self::new("delete", key)
    }

    /// Reads the key. Fails if it is missing.
    pub(crate) fn get(key: &str) -> Self {
        Self::new("get", key)
    }

    /// Reads all keys with this prefix.
    pub(crate) fn tree(prefix: &str) -> Self {
        Self::new("get-tree", prefix)
    }

    /// Whether it reads a prefix.
    pub(crate) fn is_tree(&self) -> bool {
        self.kv.verb == "get-tree"
    }

    /// Whether it reads one key.
    pub(crate) fn is_get(&self) -> bool {
        self.kv.verb == "get"
    }

    /// Whether it changes nothing.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.kv.verb, "get" | "get-tree" | "check-index" | "check-not-exists")
    }

    /// Its approximate size in a request.
    pub(crate) fn bytes(&self) -> usize {
        self.kv.key.len() + self.kv.value.as_ref().map_or(0, String::len) + 150
    }

    /// The operation's key or prefix.
    pub(crate) fn key(&self) -> &str {
        &self.kv.key
    }

    /// Whether the transaction's next result belongs to this operation, which has `before` results so far.
    pub(crate) fn answers(&self, entry: &Entry, before: usize) -> bool {
        match self.kv.verb {
            "get-tree" => entry.key.starts_with(&self.kv.key),
            "check-not-exists" | "delete" | "delete-cas" => false,
            _ => before == 0 && entry.key == self.kv.key,
        }
    }
}

/// A key in a response.
#[derive(Debug, Clone, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Entry {
    pub(crate) key: String,
    /// In base64. The result of a write omits it.
    pub(crate) value: Option<String>,
    pub(crate) flags: u64,
    pub(crate) session: Option<String>,
    pub(crate) create_index: u64,
    pub(crate) modify_index: u64,
    pub(crate) lock_index: u64,
}

impl Entry {
    /// The value as text; empty if it is missing or not UTF-8.
    pub(crate) fn text(&self) -> String {
        let bytes = self.value.as_deref().and_then(|value| BASE64.decode(value).ok()).unwrap_or_default();
        String::from_utf8(bytes).unwrap_or_default()
    }
}

/// Why an operation failed, which rolls back its transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Why {
    /// The key is not in the expected state.
    Moved,
    /// The key is under a lock-delay, because the session that held it has ended.
    Delayed,
    /// The session does not exist.
    NoSession,
    /// The ACL token lacks a permission.
    Forbidden(String),
}

/// Why a transaction did not succeed.
#[derive(Debug, Clone)]
pub(crate) enum TxnFailure {
    /// Consul rolled it back, because the operations at these positions failed.
    Refused(Vec<(usize, Why)>),
    /// The request itself failed, and its outcome may be unknown.
    Failed(leasehold_core::Error),
}

impl TxnFailure {
    pub(crate) fn is(&self, why: &Why) -> bool {
        matches!(self, Self::Refused(steps) if steps.iter().any(|(_, w)| w == why))
    }

    /// The error to report; `None` for a conflict, which the caller can retry.
    pub(crate) fn error(&self, operation: &'static str) -> Option<leasehold_core::Error> {
        match self {
            Self::Failed(error) => Some(error.clone()),
            Self::Refused(steps) => steps.iter().find_map(|(_, why)| match why {
                Why::Forbidden(said) => Some(error::forbidden(operation, said)),
                _ => None,
            }),
        }
    }

    /// Like [`error`](Self::error), but a conflict is an error too.
    pub(crate) fn any_error(&self, operation: &'static str) -> leasehold_core::Error {
        self.error(operation).unwrap_or_else(|| error::keeps_changing(operation))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnAnswer {
    /// It may be null but not absent, or any JSON object would pass as a success.
    #[serde(deserialize_with = "Option::deserialize")]
    results: Option<Vec<TxnResult>>,
    errors: Option<Vec<TxnError>>,
}

#[derive(Deserialize)]
struct TxnResult {
    #[serde(rename = "KV")]
    kv: Entry,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnError {
    op_index: usize,
    what: String,
}

impl TxnError {
    fn why(self) -> Why {
        // Skip the quoted key, because a lock's name could contain any of these phrases.
        let before = self.what.split('"').next().unwrap_or_default();
        let after = self.what.rsplit('"').next().unwrap_or_default();
        let says = |words| before.contains(words) || after.contains(words);
        if says("lock delay") {
            Why::Delayed
        } else if says("invalid session") {
            Why::NoSession
        } else if says("Permission denied") || says("ACL") {
            Why::Forbidden(self.what)
        } else {
            Why::Moved
        }
    }
}

/// The body of `session/create`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NewSession {
    name: &'static str,
    node: &'static str,
    #[serde(rename = "TTL")]
    ttl: String,
    lock_delay: String,
    behavior: &'static str,
    // No health checks, because a node that is wrongly considered dead must not end locks.
    checks: [&'static str; 0],
    node_checks: [&'static str; 0],
}

/// The body of `catalog/register`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NewNode {
    node: &'static str,
    address: &'static str,
}

#[derive(Deserialize)]
struct Made {
    #[serde(rename = "ID")]
    id: String,
}

#[derive(Deserialize)]
struct Granted {
    #[serde(rename = "TTL")]
    ttl: String,
}

/// The result of a blocking query.
#[derive(Debug)]
pub(crate) struct Update<T> {
    pub(crate) value: T,
    /// The index for the next query.
    pub(crate) index: u64,
    /// The query returned early without a change, as all queries do when a snapshot is restored.
    pub(crate) interrupted: bool,
}

/// Consul's API, as far as locks need it.
#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) http: Arc<Http>,
    /// The servers, for errors.
    pub(crate) servers: String,
    pub(crate) has_token: bool,
    pub(crate) namespace: Option<String>,
    pub(crate) lock_delay: Duration,
}

impl Api {
    pub(crate) fn new(http: Arc<Http>, config: &Config) -> Self {
        Self {
            http,
            servers: config.servers(),
            has_token: config.token.is_some() || config.logins.has_callback(),
            namespace: config.ns.clone(),
            lock_delay: config.lock_delay,
        }
    }

    pub(crate) async fn ask(
        &self,
        operation: &'static str,
        kind: Kind,
        request: Request<'_>,
    ) -> Result<Answer> {
        match self.http.ask(kind, request).await {
            Ok(answer) => Ok(answer),
            Err(broken) => Err(Box::pin(self.explain(operation, kind, &broken)).await),
        }
    }

    /// The error for a request without a response. After a timeout it checks whether the cluster has a leader, because a server
    /// holds requests during an election, and "no leader" is then the more useful error.
    async fn explain(&self, operation: &'static str, kind: Kind, broken: &Broken) -> leasehold_core::Error {
        let error = error::broken(operation, broken, self.http.timeout);
        let leaderless = matches!(broken, Broken::TimedOut)
            && self
                .http
                .ask(kind, Request::get("status/leader"))
                .await
                .is_ok_and(|answer| &answer.body[..] == b"\"\"");
        let error = match leaderless {
            true => error::no_leader(operation).with_outcome(Outcome::Unknown),
            false => error,
        };
        error.with("server", &self.servers)
    }

    pub(crate) fn refuse(&self, operation: &'static str, answer: &Answer) -> leasehold_core::Error {
        error::refused(operation, answer).with("server", &self.servers)
    }

    fn read<T: DeserializeOwned>(&self, operation: &'static str, answer: &Answer) -> Result<T> {
        if answer.status != StatusCode::OK {
            return Err(self.refuse(operation, answer));
        }
        serde_json::from_slice(&answer.body).map_err(|_| self.foreign(operation, answer))
    }

    /// Like [`read`](Self::read), for keys; empty if there are none. Only Consul's own answer has an index, even with a 404.
    fn read_keys<T: DeserializeOwned>(&self, operation: &'static str, answer: &Answer) -> Result<Vec<T>> {
        match answer.status {
            StatusCode::OK | StatusCode::NOT_FOUND if answer.index == 0 => {
                Err(self.foreign(operation, answer))
            }
            StatusCode::NOT_FOUND => Ok(Vec::new()),
            _ => self.read(operation, answer),
        }
    }

    fn foreign(&self, operation: &'static str, answer: &Answer) -> leasehold_core::Error {
        error::foreign(operation, answer).with("server", &self.servers)
    }

    /// Creates a session, and returns its id.
    pub(crate) async fn open(&self, ttl: Duration) -> Result<String> {
        let session = NewSession {
            name: "leasehold",
            node: NODE,
            ttl: millis(ttl),
            lock_delay: millis(self.lock_delay),
            behavior: "delete",
            checks: [],
            node_checks: [],
        };
        let create = || self.ask("lock", Kind::Write, Request::put("session/create", json(&session)));
        let mut answer = create().await?;
        if error::misses_node(&answer) {
            self.enter_node().await?;
            answer = create().await?;
        }
        Ok(self.read::<Made>("lock", &answer)?.id)
    }

    /// Registers [`NODE`] in the catalog. It has no health checks, so it stays there.
    async fn enter_node(&self) -> Result<()> {
        // Consul requires an address. This one is reserved for documentation.
        let node = NewNode { node: NODE, address: "192.0.2.1" };
        let answer = self.ask("lock", Kind::Write, Request::put("catalog/register", json(&node))).await?;
        self.read::<bool>("lock", &answer).map(drop)
    }

    /// Renews a session, and returns its granted TTL.
    pub(crate) async fn renew(&self, session: &str) -> Result<Duration> {
        let path = format!("session/renew/{session}");
        let answer = self.ask("heartbeat", Kind::Renewal, Request::put(&path, Vec::new())).await?;
        if error::misses_session(&answer) {
            return Err(error::lost("heartbeat")
                .with("reason", error::said(&answer))
                .with("server", &self.servers));
        }
        let granted: Vec<Granted> = self.read("heartbeat", &answer)?;
        let granted = granted.first().ok_or_else(|| error::odd("heartbeat", "it names no session"))?;
        go_duration(&granted.ttl).ok_or_else(|| error::odd("heartbeat", "its TTL is not a duration"))
    }

    /// Ends a session.
    pub(crate) async fn destroy(&self, session: &str) -> Result<()> {
        let path = format!("session/destroy/{session}");
        let answer = self.ask("close", Kind::Write, Request::put(&path, Vec::new())).await?;
        self.read::<bool>("close", &answer).map(drop)
    }

    /// Applies the operations atomically and in order, and returns the keys that they read or wrote.
    pub(crate) async fn transact(
        &self,
        operation: &'static str,
        ops: &[Op],
    ) -> Result<Vec<Entry>, TxnFailure> {
        // Without `consistent`, a leader that has stalled and been replaced could answer a read-only transaction with stale data.
        let path = "txn?consistent";
        let body = match &self.namespace {
            Some(namespace) => json(&ops.iter().map(|op| op.within(namespace)).collect::<Vec<_>>()),
            None => json(&ops),
        };
        let kind = if ops.iter().all(Op::is_read) { Kind::Read } else { Kind::Write };
        let answer = self.ask(operation, kind, Request::put(path, body)).await.map_err(TxnFailure::Failed)?;
        if answer.status != StatusCode::OK && answer.status != StatusCode::CONFLICT {
            return Err(TxnFailure::Failed(self.refuse(operation, &answer)));
        }
        let foreign = || TxnFailure::Failed(self.foreign(operation, &answer));
        let told: TxnAnswer = serde_json::from_slice(&answer.body).map_err(|_| foreign())?;
        let errors = told.errors.unwrap_or_default();
        if !errors.is_empty() {
            return Err(TxnFailure::Refused(errors.into_iter().map(|e| (e.op_index, e.why())).collect()));
        }
        if answer.status == StatusCode::CONFLICT {
            return Err(foreign());
        }
        Ok(told.results.unwrap_or_default().into_iter().map(|result| result.kv).collect())
    }

    /// The keys with this prefix that the token may read, and whether the server says that it omitted others.
    pub(crate) async fn keys(&self, operation: &'static str, prefix: &str) -> Result<(Vec<String>, bool)> {
        let path = format!("kv/{}?keys&consistent", in_path(prefix));
        let answer = self.ask(operation, Kind::Read, Request::get(&path)).await?;
        // This is how Consul refuses a path with a character that its version of Go does not consider printable, such as a
        // no-break space or a recent emoji. A transaction has the prefix in its body, but also returns the values.
        if answer.status == StatusCode::BAD_REQUEST && answer.body.is_empty() {
            let tree = self.transact(operation, &[Op::tree(prefix)]).await;
            let entries = tree.map_err(|failure| failure.any_error(operation))?;
            return Ok((entries.into_iter().map(|entry| entry.key).collect(), false));
        }
        Ok((self.read_keys(operation, &answer)?, answer.filtered))
    }

    /// Reads a key once it has changed after `index`, or after `wait` at the latest. `None` if it does not exist.
    pub(crate) async fn news_of_key(
        &self,
        key: &str,
        index: u64,
        wait: Duration,
    ) -> Result<Update<Option<Entry>>> {
        self.news(&format!("kv/{}", in_path(key)), index, wait, |answer| {
            Ok(self.read_keys("watch", answer)?.pop())
        })
        .await
    }

    /// Reads whether a session exists, after a change later than `index` or after `wait` at the latest. A session that the token
    /// may not read looks absent, so this is only a hint to reread a queue.
    pub(crate) async fn news_of_session(
        &self,
        session: &str,
        index: u64,
        wait: Duration,
    ) -> Result<Update<bool>> {
        self.news(&format!("session/info/{session}"), index, wait, |answer| {
            let found: Option<Vec<serde::de::IgnoredAny>> = self.read("watch", answer)?;
            Ok(found.is_some_and(|sessions| !sessions.is_empty()))
        })
        .await
    }

    async fn news<T>(
        &self,
        path: &str,
        index: u64,
        wait: Duration,
        parse: impl FnOnce(&Answer) -> Result<T>,
    ) -> Result<Update<T>> {
        let update = |answer: Answer, interrupted| {
            Ok(Update { value: parse(&answer)?, index: answer.index, interrupted })
        };
        let (env, sent) = (&self.http.env, self.http.env.now());
        if index > 0 {
            let path = format!("{path}?index={index}&wait={}", millis(wait));
            if let Some(answer) = self.http.ask_blocking(&path, wait + WAIT_SLACK).await {
                let answer = answer.map_err(|broken| error::broken("watch", &broken, wait))?;
                let interrupted = answer.index == index && env.now().since(sent) + POLL < wait;
                return update(answer, interrupted);
            }
            env.clock.sleep_until(sent + POLL).await;
        }
        update(self.ask("watch", Kind::Read, Request::get(path)).await?, false)
    }
}

fn json(what: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(what).expect("plain structs are always JSON")
}

fn millis(span: Duration) -> String {
    format!("{}ms", span.as_millis())
}

/// A duration as Go prints it: `10s`, `1m30s`, `1h0m0s`, `10.5s`.
pub(crate) fn go_duration(text: &str) -> Option<Duration> {
    let mut whole = Duration::ZERO;
    let mut rest = text;
    while !rest.is_empty() {
        let unit = rest.find(|c: char| c.is_ascii_alphabetic())?;
        let end = rest[unit..].find(|c: char| !c.is_ascii_alphabetic()).map_or(rest.len(), |at| unit + at);
        whole += parse_duration(&rest[..end]).ok()?;
        rest = &rest[end..];
    }
    (!text.is_empty()).then_some(whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_of_go() {
        let read = |text| go_duration(text).map(|d| d.as_millis());
        assert_eq!(read("10s"), Some(10_000));
        assert_eq!(read("1h0m0.5s"), Some(3_600_500));
        assert_eq!(read("1m30s"), Some(90_000));
        assert_eq!(read("10500ms"), Some(10_500));
        assert_eq!((read(""), read("10"), read("x")), (None, None, None));
    }

    #[test]
    fn what_a_key_is_called_tells_nothing_of_why() {
        let why = |what: &str| TxnError { op_index: 0, what: what.to_owned() }.why();
        for name in ["ACL", "invalid session", "lock delay", "Permission denied", "\\\"ACL\\\""] {
            assert_eq!(why(&format!("key \"{name}/.lock\" exists")), Why::Moved);
        }
        assert_eq!(why("failed to lock key \"m\" due to lock delay"), Why::Delayed);
        assert_eq!(why("invalid session \"0a7e9c8c\""), Why::NoSession);
        assert!(matches!(why("Permission denied"), Why::Forbidden(_)));
        assert!(matches!(why("rpc error making call: ACL not found"), Why::Forbidden(_)));
    }

    #[test]
    fn each_step_names_its_namespace() {
        assert_eq!(
            serde_json::to_string(&Op::new("get", "k").within("team")).unwrap(),
            r#"{"KV":{"Verb":"get","Key":"k","Namespace":"team"}}"#
        );
    }

    #[test]
    fn steps_are_written_as_consul_reads_them() {
        let ops = [Op::lock("a/.lock", "s", LOCK_FLAGS, "v"), Op::unchanged("k", 7), Op::tree("t/")];
        assert_eq!(
            serde_json::to_string(&ops).unwrap(),
            r#"[{"KV":{"Verb":"lock","Key":"a/.lock","Value":"dg==","Flags":3304740253564472344,"Session":"s"}},"#
                .to_owned()
                + r#"{"KV":{"Verb":"check-index","Key":"k","Index":7}},{"KV":{"Verb":"get-tree","Key":"t/"}}]"#
        );
    }
}
