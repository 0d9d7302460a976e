//! The calls of Consul's API for sessions, keys and transactions.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use leasehold_core::url::parse_duration;
use leasehold_core::{Outcome, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::client::Http;
use super::transport::{Kind, Request, in_path};
use crate::config::Config;
use crate::error::{self, NoReply, Reply};
use crate::wire::{Entry, Op, OpError, TxnFailure};

/// The polling interval that is used when a blocking query would exceed the limit on connections.
const POLL: Duration = Duration::from_secs(1);

/// Extra time for a blocking query, because the server adds jitter to the requested wait.
const WAIT_SLACK: Duration = Duration::from_secs(4);

/// The catalog node that leasehold's sessions belong to. A session ends with its node, which by default is the server
/// or agent that created it. Consul removes a server from the catalog after about ten seconds without contact, so with
/// the default node, those sessions would lose their locks.
pub(crate) const NODE: &str = "leasehold";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnReply {
    /// The field may be null but must be present. Otherwise any JSON object, such as a proxy's reply, would be parsed
    /// as a success.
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
    fn why(self) -> OpError {
        // Skip the quoted key, because a lock's name could contain any of these phrases.
        let before = self.what.split('"').next().unwrap_or_default();
        let after = self.what.rsplit('"').next().unwrap_or_default();
        let says = |words| before.contains(words) || after.contains(words);
        if says("lock delay") {
            OpError::Delayed
        } else if says("invalid session") {
            OpError::NoSession
        } else if says("Permission denied") || says("ACL") {
            OpError::Forbidden(self.what)
        } else {
            OpError::Conflict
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
    // The session has no health checks, because a node that is wrongly considered dead must not cause the loss of its
    // locks.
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
struct CreatedSession {
    #[serde(rename = "ID")]
    id: String,
}

#[derive(Deserialize)]
struct RenewedSession {
    #[serde(rename = "TTL")]
    ttl: String,
}

/// The result of a blocking query.
#[derive(Debug)]
pub(crate) struct Update<T> {
    pub(crate) value: T,
    /// The index for the next query.
    pub(crate) index: u64,
    /// Whether the query returned early without a change, as all queries do when a snapshot is restored.
    pub(crate) interrupted: bool,
}

/// Consul's API, as far as locks need it.
#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) http: Arc<Http>,
    /// The list of servers, for use in error messages.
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

    pub(crate) async fn call(
        &self,
        operation: &'static str,
        kind: Kind,
        request: Request<'_>,
    ) -> Result<Reply> {
        match self.http.call(kind, request).await {
            Ok(answer) => Ok(answer),
            Err(failure) => Err(Box::pin(self.explain(operation, kind, &failure)).await),
        }
    }

    /// Builds the error for a request that got no response. After a timeout it checks whether the cluster has a leader,
    /// because a server keeps requests pending during an election, and "no leader" is then the more useful error.
    async fn explain(&self, operation: &'static str, kind: Kind, failure: &NoReply) -> leasehold_core::Error {
        let error = error::no_reply(operation, failure, self.http.timeout);
        let leaderless = matches!(failure, NoReply::TimedOut)
            && self
                .http
                .call(kind, Request::get("status/leader"))
                .await
                .is_ok_and(|answer| &answer.body[..] == b"\"\"");
        let error = match leaderless {
            true => error::no_leader(operation).with_outcome(Outcome::Unknown),
            false => error,
        };
        error.with("server", &self.servers)
    }

    pub(crate) fn status_error(&self, operation: &'static str, answer: &Reply) -> leasehold_core::Error {
        error::refused(operation, answer).with("server", &self.servers)
    }

    fn read<T: DeserializeOwned>(&self, operation: &'static str, answer: &Reply) -> Result<T> {
        if answer.status != StatusCode::OK {
            return Err(self.status_error(operation, answer));
        }
        serde_json::from_slice(&answer.body).map_err(|_| self.not_consul(operation, answer))
    }

    /// Like [`read`](Self::read), for a list of keys; empty if there are none. Consul's replies have an
    /// `X-Consul-Index` header even with status 404, so a reply without that header came from a proxy.
    fn read_keys<T: DeserializeOwned>(&self, operation: &'static str, answer: &Reply) -> Result<Vec<T>> {
        match answer.status {
            StatusCode::OK | StatusCode::NOT_FOUND if answer.index == 0 => {
                Err(self.not_consul(operation, answer))
            }
            StatusCode::NOT_FOUND => Ok(Vec::new()),
            _ => self.read(operation, answer),
        }
    }

    fn not_consul(&self, operation: &'static str, answer: &Reply) -> leasehold_core::Error {
        error::not_consul(operation, answer).with("server", &self.servers)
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
        let create = || self.call("lock", Kind::Write, Request::put("session/create", json(&session)));
        let mut answer = create().await?;
        if error::is_node_missing(&answer) {
            self.register_node().await?;
            answer = create().await?;
        }
        Ok(self.read::<CreatedSession>("lock", &answer)?.id)
    }

    /// Registers [`NODE`] in the catalog. The node has no health checks, so Consul never removes it.
    async fn register_node(&self) -> Result<()> {
        // Consul requires an address. This one is reserved for documentation.
        let node = NewNode { node: NODE, address: "192.0.2.1" };
        let answer = self.call("lock", Kind::Write, Request::put("catalog/register", json(&node))).await?;
        self.read::<bool>("lock", &answer).map(drop)
    }

    /// Renews a session, and returns its granted TTL.
    pub(crate) async fn renew(&self, session: &str) -> Result<Duration> {
        let path = format!("session/renew/{session}");
        let answer = self.call("heartbeat", Kind::Renewal, Request::put(&path, Vec::new())).await?;
        if error::is_session_missing(&answer) {
            return Err(error::lost("heartbeat")
                .with("reason", error::body_text(&answer))
                .with("server", &self.servers));
        }
        let granted: Vec<RenewedSession> = self.read("heartbeat", &answer)?;
        let granted = granted.first().ok_or_else(|| error::malformed("heartbeat", "it names no session"))?;
        go_duration(&granted.ttl).ok_or_else(|| error::malformed("heartbeat", "its TTL is not a duration"))
    }

    /// Ends a session.
    pub(crate) async fn destroy(&self, session: &str) -> Result<()> {
        let path = format!("session/destroy/{session}");
        let answer = self.call("close", Kind::Write, Request::put(&path, Vec::new())).await?;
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
        let answer =
            self.call(operation, kind, Request::put(path, body)).await.map_err(TxnFailure::Failed)?;
        if answer.status != StatusCode::OK && answer.status != StatusCode::CONFLICT {
            return Err(TxnFailure::Failed(self.status_error(operation, &answer)));
        }
        let not_consul = || TxnFailure::Failed(self.not_consul(operation, &answer));
        let reply: TxnReply = serde_json::from_slice(&answer.body).map_err(|_| not_consul())?;
        let errors = reply.errors.unwrap_or_default();
        if !errors.is_empty() {
            return Err(TxnFailure::Refused(errors.into_iter().map(|e| (e.op_index, e.why())).collect()));
        }
        if answer.status == StatusCode::CONFLICT {
            return Err(not_consul());
        }
        Ok(reply.results.unwrap_or_default().into_iter().map(|result| result.kv).collect())
    }

    /// The keys with this prefix that the token may read, and whether the server says that it omitted others.
    pub(crate) async fn keys(&self, operation: &'static str, prefix: &str) -> Result<(Vec<String>, bool)> {
        let path = format!("kv/{}?keys&consistent", in_path(prefix));
        let answer = self.call(operation, Kind::Read, Request::get(&path)).await?;
        // Consul returns an empty 400 for a path with a character that its version of Go does not consider printable,
        // such as a no-break space or a recent emoji. Fall back to a transaction, which carries the prefix in its body
        // but also returns the values.
        if answer.status == StatusCode::BAD_REQUEST && answer.body.is_empty() {
            let tree = self.transact(operation, &[Op::tree(prefix)]).await;
            let entries = tree.map_err(|failure| failure.any_error(operation))?;
            return Ok((entries.into_iter().map(|entry| entry.key).collect(), false));
        }
        Ok((self.read_keys(operation, &answer)?, answer.filtered))
    }

    /// Reads a key once it has changed after `index`, or after `wait` at the latest. `None` if it does not exist.
    pub(crate) async fn watch_key(
        &self,
        key: &str,
        index: u64,
        wait: Duration,
    ) -> Result<Update<Option<Entry>>> {
        self.blocking_query(&format!("kv/{}", in_path(key)), index, wait, |answer| {
            Ok(self.read_keys("watch", answer)?.pop())
        })
        .await
    }

    /// Reads whether a session exists, after a change later than `index` or after `wait` at the latest. A session that the token
    /// may not read looks absent, so this is only a hint to reread a queue.
    pub(crate) async fn watch_session(
        &self,
        session: &str,
        index: u64,
        wait: Duration,
    ) -> Result<Update<bool>> {
        self.blocking_query(&format!("session/info/{session}"), index, wait, |answer| {
            let found: Option<Vec<serde::de::IgnoredAny>> = self.read("watch", answer)?;
            Ok(found.is_some_and(|sessions| !sessions.is_empty()))
        })
        .await
    }

    async fn blocking_query<T>(
        &self,
        path: &str,
        index: u64,
        wait: Duration,
        parse: impl FnOnce(&Reply) -> Result<T>,
    ) -> Result<Update<T>> {
        let update = |answer: Reply, interrupted| {
            Ok(Update { value: parse(&answer)?, index: answer.index, interrupted })
        };
        let (env, sent) = (&self.http.env, self.http.env.now());
        if index > 0 {
            let path = format!("{path}?index={index}&wait={}", millis(wait));
            if let Some(answer) = self.http.call_blocking(&path, wait + WAIT_SLACK).await {
                let answer = answer.map_err(|failure| error::no_reply("watch", &failure, wait))?;
                let interrupted = answer.index == index && env.now().since(sent) + POLL < wait;
                return update(answer, interrupted);
            }
            env.clock.sleep_until(sent + POLL).await;
        }
        update(self.call("watch", Kind::Read, Request::get(path)).await?, false)
    }
}

/// The Raft addresses of the voting servers.
pub(crate) async fn peers(operation: &'static str, http: &Http, config: &Config) -> Result<Vec<String>> {
    let peers = match http.call(Kind::Read, Request::get("status/peers")).await {
        Ok(answer) if answer.status == StatusCode::OK => serde_json::from_slice(&answer.body)
            .map_err(|_| error::malformed(operation, "it does not name the servers")),
        Ok(answer) => Err(error::refused(operation, &answer)),
        Err(failure) => Err(error::no_reply(operation, &failure, config.timeout)),
    };
    peers.map_err(|error| error.with("server", config.servers()))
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
    fn go_durations_are_parsed() {
        let read = |text| go_duration(text).map(|d| d.as_millis());
        assert_eq!(read("10s"), Some(10_000));
        assert_eq!(read("1h0m0.5s"), Some(3_600_500));
        assert_eq!(read("1m30s"), Some(90_000));
        assert_eq!(read("10500ms"), Some(10_500));
        assert_eq!((read(""), read("10"), read("x")), (None, None, None));
    }

    #[test]
    fn a_key_name_does_not_affect_the_failure_reason() {
        let why = |what: &str| TxnError { op_index: 0, what: what.to_owned() }.why();
        for name in ["ACL", "invalid session", "lock delay", "Permission denied", "\\\"ACL\\\""] {
            assert_eq!(why(&format!("key \"{name}/.lock\" exists")), OpError::Conflict);
        }
        assert_eq!(why("failed to lock key \"m\" due to lock delay"), OpError::Delayed);
        assert_eq!(why("invalid session \"0a7e9c8c\""), OpError::NoSession);
        assert!(matches!(why("Permission denied"), OpError::Forbidden(_)));
        assert!(matches!(why("rpc error making call: ACL not found"), OpError::Forbidden(_)));
    }
}
