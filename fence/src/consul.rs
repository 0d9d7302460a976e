//! Consul: every access is a transaction that fails unless the lock, in the same datacenter, is still held.
//!
//! ```no_run
//! # async fn example(guard: &leasehold_core::Guard) -> Result<(), Box<dyn std::error::Error>> {
//! let client = reqwest::Client::new();
//! let locks = leasehold_fence::consul::Locks::new();
//! let mut stock = locks.enter(guard, client, "http://localhost:8500").await?;
//! let left = stock.get("stock/42").await?;
//! stock.set("stock/42", "6").await?;
//! # Ok(()) }
//! ```
//! The token is the Raft index at which the holder was granted the lock. As long as the lock is held, the holder's key has that
//! token, as its modify index or in its value. Each transaction checks with `check-index` that this key has not changed. No mark
//! is needed: the next holder is granted only after the key is gone, and so sees every write that passed the check. If the key
//! has changed, the fence looks the holder up again, because the holder may have moved between the lock's own key and a key in
//! the queue. `check-session` would not work, because one session holds all of a client's locks and outlives each of them.
//!
//! If the lock's route has moved from another engine, the token is that index plus an offset. The fence then reads the key
//! `.leasehold/setting` under the prefix, which the ACL token must allow, and looks the holder up a second time.
//!
//! To use an ACL token, set the header `X-Consul-Token` on the HTTP client that you pass to `enter`. The ACL token must be
//! allowed to read the lock's keys. Consul leaves keys that a token may not read out of its answers. The fence reports that as an
//! error, and never as an absent key or a lost lock. Consul 1.8 is tested; later versions are only expected to work.
//!
//! Consul's limits on a transaction apply, by default 512 KiB with the values in Base64. Requests have the client's timeout.
//!
//! # Cost
//! Entering is one consistent read, or two if the lock's own key does not exist. Each access is a transaction with one more
//! operation instead of a plain request. The fence sends one more request to check the ACL token's permissions before it refuses
//! a holder, and before it runs a transaction of yours that has a `get-tree`. Each ancestor of a node in a hierarchy adds those
//! reads and one operation.
//!
//! # What the fence detects
//! Every end of the hold: a release, an expired or destroyed session, a deleted key, or servers restored from a backup.
//! It does not depend on a later holder.
//!
//! # What the fence cannot detect
//! * Locks in another datacenter or on another engine. Use a fence with marks for those.
//! * Writes that are sent without the fence, and other clients' `stale` reads.
//! * That an ACL rule on a longer prefix hid part of a `get-tree`, if the server does not send
//!   `X-Consul-Results-Filtered-By-ACLs`. Consul 1.8 does not.
//! * That a lock was revoked without `--force`. It stays held until its session ends.
//! * The end of one of several readers that were granted together. They share one token, which is held as long as one
//!   of them holds the lock.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use leasehold_core::{Name, Token};
use reqwest::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Error, Sequencer, offset};

/// The engine's default key suffix.
const SUFFIX: &str = "/.lock";
/// The keys of a lock's waiters and shared holders have this text after the lock's name.
const LINE: &str = "/.leasehold/";
/// The key in which the engine stores the token offsets of moved routes, relative to the engine's prefix.
const SETTING: &str = ".leasehold/setting";
/// Consul's error message for a missing key ends with this text.
const ABSENT: &str = "doesn't exist";
/// Consul's error message ends with this text if a key exists although the transaction requires it to be absent.
const PRESENT: &str = "exists";
/// Consul's error message starts with this text if the ACL token does not allow an operation.
const DENIED: &str = "Permission denied";
/// The header by which newer servers say that they left out results that the ACL token may not read.
const FILTERED: &str = "x-consul-results-filtered-by-acls";
/// The most attempts at one access or lookup. An attempt is repeated if the lock's keys have changed meanwhile.
const TRIES: usize = 32;

/// The location of the engine's locks.
#[derive(Clone, Debug)]
pub struct Locks {
    prefix: String,
    suffix: String,
}

/// A handle for reads and writes that succeed only while the lock is held.
#[derive(Debug)]
pub struct Entered {
    api: Api,
    who: Sequencer,
    /// The holds that each transaction checks: one for each ancestor of a node in a hierarchy, and then the hold of the lock
    /// itself.
    holds: Vec<Hold>,
}

/// One hold that each transaction checks.
#[derive(Debug)]
struct Hold {
    /// The lock's own key; `line` is the prefix of its queue.
    lock: String,
    line: String,
    /// The holder's token, minus the offset that was added to it if the lock's route has moved.
    token: Token,
    contender: Contender,
}

/// A failed request to Consul.
#[derive(Debug)]
#[non_exhaustive]
pub enum ApiError {
    /// The request could not be sent, or got no reply. Without a reply its outcome is unknown.
    Http(reqwest::Error),
    /// Consul refused the request, for this reason.
    Refused(String),
}

#[derive(Clone, Debug)]
struct Api {
    client: reqwest::Client,
    txn: String,
}

/// The holder's key, and the index of its last change.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Contender {
    key: String,
    index: u64,
}

/// An entry of Consul's key/value store.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    value: Option<String>,
    session: Option<String>,
    modify_index: u64,
}

/// The fields of a stored claim that the fence needs.
#[derive(Deserialize, Default)]
struct Place {
    /// Whether a claim in the queue has been granted.
    #[serde(default)]
    held: bool,
    /// The token, if it differs from the index of the last change.
    token: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer {
    results: Option<Vec<Value>>,
    errors: Option<Vec<Failed>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Failed {
    op_index: usize,
    what: String,
}

/// The result of a transaction that got a reply.
enum Came {
    Done { results: Vec<Value>, filtered: bool },
    Failed(Vec<Failed>),
}

impl Locks {
    /// Uses the engine's default location.
    pub fn new() -> Self {
        Self::around("", SUFFIX)
    }

    /// Uses this `prefix` and `suffix`, which must be those of the engine's URL.
    pub fn around(prefix: &str, suffix: &str) -> Self {
        Self { prefix: prefix.to_owned(), suffix: suffix.to_owned() }
    }

    /// Finds the holder's key through the server or agent at `url`, and returns a handle for fenced reads and writes.
    ///
    /// # Errors
    /// [`Error::Gone`] if the lock is no longer held; otherwise Consul's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn enter(
        &self,
        who: impl Into<Sequencer>,
        client: reqwest::Client,
        url: &str,
    ) -> Result<Entered, Error<ApiError>> {
        let who = who.into();
        // `consistent` keeps a Consul server that is no longer the Raft leader from answering with stale data.
        let api = Api { client, txn: format!("{}/v1/txn?consistent", url.trim_end_matches('/')) };
        let mut holds = Vec::new();
        for hold in who.path() {
            holds.push(self.locate(&api, hold).await?.ok_or_else(|| who.gone())?);
        }
        Ok(Entered { api, who, holds })
    }

    /// Finds the key of this hold; `None` if the hold has ended.
    async fn locate(&self, api: &Api, hold: &Sequencer) -> Result<Option<Hold>, Error<ApiError>> {
        let (name, token) = (escape(hold.name()), hold.token());
        let lock = format!("{}{name}{}", self.prefix, self.suffix);
        let line = format!("{}{name}{LINE}", self.prefix);
        if let Some(contender) = find(api, &lock, &line, token).await? {
            return Ok(Some(Hold { lock, line, token, contender }));
        }
        let key = format!("{}{SETTING}", self.prefix);
        let setting = api.transact(&[&get(&key)]).await.and_then(|came| came.value(&key));
        let Some(token) = offset::revision(hold, setting)? else { return Ok(None) };
        Ok(find(api, &lock, &line, token).await?.map(|contender| Hold { lock, line, token, contender }))
    }
}

impl Default for Locks {
    fn default() -> Self {
        Self::new()
    }
}

impl Entered {
    /// Returns the key's value, or `None` if the key does not exist.
    ///
    /// # Errors
    /// [`Error::Gone`] if the lock is no longer held; otherwise Consul's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn get(&mut self, key: &str) -> Result<Option<Vec<u8>>, Error<ApiError>> {
        self.guarded(&[get(key)]).await?.value(key)
    }

    /// Writes the key.
    ///
    /// # Errors
    /// [`Error::Gone`] if the lock is no longer held; otherwise the error of Consul or the connection, after which the
    /// outcome may be unknown.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not take effect.
    pub async fn set(&mut self, key: &str, value: impl AsRef<[u8]>) -> Result<(), Error<ApiError>> {
        let set = json!({"KV": {"Verb": "set", "Key": key, "Value": BASE64.encode(value)}});
        self.transact(&[set]).await.map(drop)
    }

    /// Deletes the key if it exists.
    ///
    /// # Errors
    /// As [`set`](Self::set).
    ///
    /// # Cancel safety
    /// If the future is dropped, the key may or may not be deleted.
    pub async fn delete(&mut self, key: &str) -> Result<(), Error<ApiError>> {
        self.transact(&[json!({"KV": {"Verb": "delete", "Key": key}})]).await.map(drop)
    }

    /// Runs your own transaction of up to 63 operations in the format of Consul's API, and returns their results. Each
    /// ancestor of a node in a hierarchy takes one of those operations.
    ///
    /// # Errors
    /// As [`set`](Self::set). If one operation fails, none takes effect. A read that the ACL token does not allow is an
    /// error too, but Consul may have applied the transaction's writes; the error then says so.
    ///
    /// # Cancel safety
    /// If the future is dropped, the operation may or may not take effect.
    pub async fn transact(&mut self, operations: &[Value]) -> Result<Vec<Value>, Error<ApiError>> {
        let keys = |verbs: &'static [&str]| {
            let operations = operations.iter().map(|operation| &operation["KV"]);
            operations
                .filter(move |operation| verbs.iter().any(|verb| operation["Verb"] == *verb))
                .filter_map(|operation| operation["Key"].as_str())
        };
        let trees: Vec<&str> = keys(&["get-tree"]).collect();
        self.api.require_readable(&[], &trees).await?;
        let (results, filtered) = match self.guarded(operations).await? {
            Came::Done { results, filtered } => (results, filtered),
            Came::Failed(failed) => return Err(refused(&failed)),
        };
        let hidden = match keys(&["get", "get-or-empty"]).find(|key| entry(&results, key).is_none()) {
            Some(key) => format!("`{key}`"),
            None if filtered => "some of the results".to_owned(),
            None => return Ok(results),
        };
        Err(Error::Storage(ApiError::Refused(format!(
            "the transaction was applied, but the ACL token may not read {hidden}; grant it read access"
        ))))
    }

    /// Runs these operations if the lock is still held.
    async fn guarded(&mut self, operations: &[Value]) -> Result<Came, Error<ApiError>> {
        for _ in 0..TRIES {
            let checks: Vec<Value> = self.holds.iter().map(Hold::check).collect();
            let all: Vec<&Value> = checks.iter().chain(operations).collect();
            match self.api.transact(&all).await? {
                // The checks have results too, which the caller must not see.
                Came::Done { mut results, filtered } => {
                    let confirms = |(hold, check): (&Hold, &Value)| check["KV"]["Key"] == hold.contender.key;
                    if results.len() < checks.len() || !self.holds.iter().zip(&results).all(confirms) {
                        return Err(odd("it does not confirm the check of the lock"));
                    }
                    return Ok(Came::Done { results: results.split_off(checks.len()), filtered });
                }
                Came::Failed(failed) if failed.iter().any(Failed::is_denied) => return Err(refused(&failed)),
                Came::Failed(failed) => {
                    if !self.relocate(&failed).await? {
                        return Ok(Came::Failed(failed));
                    }
                }
            }
        }
        Err(unsettled(&self.holds[self.who.ancestors().len()].lock))
    }

    /// Finds the holder's key again for each hold whose check has failed. Returns whether any of those keys has changed, in which
    /// case the transaction can be retried.
    async fn relocate(&mut self, failed: &[Failed]) -> Result<bool, Error<ApiError>> {
        let mut changed = false;
        for failed in failed {
            let Some(hold) = self.holds.get_mut(failed.op_index) else { continue };
            let found = find(&self.api, &hold.lock, &hold.line, hold.token).await?;
            let found = found.ok_or_else(|| self.who.gone())?;
            changed |= found != hold.contender;
            hold.contender = found;
        }
        Ok(changed)
    }
}

/// The operation that reads one key.
fn get(key: &str) -> Value {
    json!({"KV": {"Verb": "get", "Key": key}})
}

impl Came {
    /// The value that [`get`] has read; `None` if the key does not exist.
    fn value(self, key: &str) -> Result<Option<Vec<u8>>, Error<ApiError>> {
        match self {
            Self::Done { results, .. } => {
                // Consul returns an empty value as null.
                let value = entry(&results, key).ok_or_else(|| unreadable(key))?["Value"].as_str();
                BASE64.decode(value.unwrap_or_default()).map(Some).map_err(|error| odd(&error.to_string()))
            }
            Self::Failed(failed) if failed.iter().all(|failed| failed.what.ends_with(ABSENT)) => Ok(None),
            Self::Failed(failed) => Err(refused(&failed)),
        }
    }
}

impl Hold {
    /// The operation that fails unless the holder's key is unchanged.
    fn check(&self) -> Value {
        json!({"KV": {"Verb": "check-index", "Key": self.contender.key, "Index": self.contender.index}})
    }
}

/// Finds the key of the holder with this token; `None` if the lock is no longer held.
async fn find(api: &Api, lock: &str, line: &str, token: Token) -> Result<Option<Contender>, Error<ApiError>> {
    let tree = json!({"KV": {"Verb": "get-tree", "Key": line}});
    // Read the lock's key and its queue in one transaction, because the holder may be moving between them. Consul has
    // no optional read, so try with the lock's key and then without it.
    let mut verb = "get";
    for _ in 0..TRIES {
        let own = json!({"KV": {"Verb": verb, "Key": lock}});
        let failed = match api.transact(&[&own, &tree]).await? {
            Came::Done { results, filtered } => {
                if let Some(contender) = among(results, lock, line, token)? {
                    return Ok(Some(contender));
                }
                api.require_readable(&[lock], &[line]).await?;
                return if filtered { Err(unreadable(line)) } else { Ok(None) };
            }
            Came::Failed(failed) => failed,
        };
        let all_end_with = |ending| failed.iter().all(|failed| failed.what.ends_with(ending));
        verb = match verb {
            "get" if all_end_with(ABSENT) => "check-not-exists",
            "check-not-exists" if all_end_with(PRESENT) => "get",
            // `check-not-exists` needs write access. `get-tree` does not, but also returns unrelated keys with the same
            // prefix.
            "check-not-exists" if failed.iter().all(Failed::is_denied) => "get-tree",
            _ => return Err(refused(&failed)),
        };
    }
    Err(unsettled(lock))
}

/// The result for this key.
fn entry<'a>(results: &'a [Value], key: &str) -> Option<&'a Value> {
    results.iter().map(|result| &result["KV"]).find(|entry| entry["Key"] == key)
}

/// Picks the key of the holder with this token.
fn among(
    results: Vec<Value>,
    lock: &str,
    line: &str,
    token: Token,
) -> Result<Option<Contender>, Error<ApiError>> {
    for mut result in results {
        let entry: Entry = serde_json::from_value(result["KV"].take()).map_err(|e| odd(&e.to_string()))?;
        let is_lock = entry.key == lock;
        if (is_lock || entry.key.starts_with(line)) && entry.holds(token, is_lock) {
            return Ok(Some(Contender { key: entry.key, index: entry.modify_index }));
        }
    }
    Ok(None)
}

impl Failed {
    fn is_denied(&self) -> bool {
        self.what.starts_with(DENIED)
    }
}

impl Entry {
    /// Whether this is the key of a holder with this token.
    fn holds(&self, token: Token, is_lock: bool) -> bool {
        let value = self.value.as_deref().and_then(|value| BASE64.decode(value).ok()).unwrap_or_default();
        let place: Place = serde_json::from_slice(&value).unwrap_or_default();
        let let_in = self.session.is_some() && (is_lock || place.held);
        let_in && place.token.unwrap_or(self.modify_index) == token.get()
    }
}

impl Api {
    /// Fails unless the ACL token may read these keys and prefixes. It uses `check-index`, which reports a denial, whereas a read
    /// silently omits the keys.
    async fn require_readable(&self, keys: &[&str], prefixes: &[&str]) -> Result<(), Error<ApiError>> {
        // An ACL rule for exactly the prefix does not cover the keys under it, so the check uses a key under the prefix.
        let checks: Vec<Value> = (keys.iter().map(|key| (*key).to_owned()))
            .chain(prefixes.iter().map(|prefix| format!("{prefix}~")))
            .map(|key| json!({"KV": {"Verb": "check-index", "Key": key, "Index": 0}}))
            .collect();
        if !checks.is_empty()
            && let Came::Failed(failed) = self.transact(&checks.iter().collect::<Vec<_>>()).await?
            && let Some(denied) = failed.iter().find(|failed| failed.is_denied())
        {
            return Err(unreadable(keys.iter().chain(prefixes).nth(denied.op_index).unwrap_or(&"")));
        }
        Ok(())
    }

    async fn transact(&self, operations: &[&Value]) -> Result<Came, Error<ApiError>> {
        let http = |error| Error::Storage(ApiError::Http(error));
        let body = serde_json::to_vec(operations).map_err(|error| odd(&error.to_string()))?;
        let answer = self.client.put(&self.txn).body(body).send().await.map_err(http)?;
        let status = answer.status();
        let filtered = answer.headers().get(FILTERED).is_some_and(|value| value == "true");
        let body = answer.bytes().await.map_err(http)?;
        if status != StatusCode::OK && status != StatusCode::CONFLICT {
            let said = String::from_utf8_lossy(&body);
            return Err(Error::Storage(ApiError::Refused(format!("{status}: {}", said.trim()))));
        }
        let answer: Answer = serde_json::from_slice(&body).map_err(|error| odd(&error.to_string()))?;
        match answer.errors.unwrap_or_default() {
            failed if !failed.is_empty() => Ok(Came::Failed(failed)),
            _ => Ok(Came::Done { results: answer.results.unwrap_or_default(), filtered }),
        }
    }
}

fn refused(failed: &[Failed]) -> Error<ApiError> {
    let said: Vec<&str> = failed.iter().map(|failed| failed.what.as_str()).collect();
    Error::Storage(ApiError::Refused(said.join("; ")))
}

fn unreadable(key: &str) -> Error<ApiError> {
    Error::Storage(ApiError::Refused(format!("the ACL token may not read `{key}`; grant it read access")))
}

fn unsettled(lock: &str) -> Error<ApiError> {
    Error::Storage(ApiError::Refused(format!("`{lock}` kept changing during the access; try again")))
}

fn odd(why: &str) -> Error<ApiError> {
    Error::Storage(ApiError::Refused(format!("unreadable reply: {why}")))
}

/// A lock's name as the engine writes it in a key. Characters that could make the key point outside the lock's prefix are
/// percent-encoded.
fn escape(name: &Name) -> String {
    let mut escaped = String::new();
    // Whether the next character starts a path segment.
    let mut begins = true;
    let mut rest = name.as_str().chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '%' => escaped.push_str("%25"),
            '.' if begins => escaped.push_str("%2E"),
            '/' if begins || matches!(rest.peek(), None | Some('/')) => escaped.push_str("%2F"),
            c => escaped.push(c),
        }
        begins = c == '/';
    }
    escaped
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(error) => {
                // reqwest keeps the cause, such as a refused connection, out of its own message.
                let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
                match causes.last() {
                    Some(cause) => write!(f, "{error}: {cause}"),
                    None => error.fmt(f),
                }
            }
            Self::Refused(why) => write!(f, "Consul says: {why}"),
        }
    }
}

impl std::error::Error for ApiError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Http(error) => Some(error),
            Self::Refused(_) => None,
        }
    }
}
