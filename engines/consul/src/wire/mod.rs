//! Requests and replies as plain data, without I/O.
//!
//! - This file defines the operations of a transaction, their results and their failures.
//! - `view` decodes those results into a lock's queue.

pub(crate) mod view;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

use crate::error;

/// The flags by which Consul's own clients recognize a lock key.
pub(crate) const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;
/// The most operations in one transaction.
pub(crate) const OPS_MAX: usize = 64;

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Op {
    #[serde(rename = "KV")]
    kv: KvOp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct KvOp {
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
    /// Set on each operation, because a transaction ignores the request's `ns` parameter.
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
}

impl Op {
    fn new(verb: &'static str, key: &str) -> Self {
        let key = key.to_owned();
        Self { kv: KvOp { verb, key, value: None, flags: None, index: None, session: None, namespace: None } }
    }

    /// A copy of this operation for the given namespace.
    pub(crate) fn within(&self, namespace: &str) -> Self {
        Self { kv: KvOp { namespace: Some(namespace.to_owned()), ..self.kv.clone() } }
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
    pub(crate) fn unlock_unchanged(entry: &Entry, session: &str) -> [Self; 2] {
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

    /// Whether the operation reads a prefix.
    pub(crate) fn is_tree(&self) -> bool {
        self.kv.verb == "get-tree"
    }

    /// Whether the operation reads one key.
    pub(crate) fn is_get(&self) -> bool {
        self.kv.verb == "get"
    }

    /// Whether the operation changes nothing.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.kv.verb, "get" | "get-tree" | "check-index" | "check-not-exists")
    }

    /// The operation's approximate size in a request, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.kv.key.len() + self.kv.value.as_ref().map_or(0, String::len) + 150
    }

    /// The operation's key or prefix.
    pub(crate) fn key(&self) -> &str {
        &self.kv.key
    }

    /// Whether `entry`, the transaction's next result, belongs to this operation. `before` is the number of results
    /// that the operation has received so far.
    pub(crate) fn owns_result(&self, entry: &Entry, before: usize) -> bool {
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
pub(crate) enum OpError {
    /// The key is not in the expected state.
    Conflict,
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
    Refused(Vec<(usize, OpError)>),
    /// The request itself failed, and its outcome may be unknown.
    Failed(leasehold_core::Error),
}

impl TxnFailure {
    pub(crate) fn is(&self, why: &OpError) -> bool {
        matches!(self, Self::Refused(errors) if errors.iter().any(|(_, w)| w == why))
    }

    /// The error to report; `None` for a conflict, which the caller can retry.
    pub(crate) fn error(&self, operation: &'static str) -> Option<leasehold_core::Error> {
        match self {
            Self::Failed(error) => Some(error.clone()),
            Self::Refused(errors) => errors.iter().find_map(|(_, why)| match why {
                OpError::Forbidden(text) => Some(error::forbidden(operation, text)),
                _ => None,
            }),
        }
    }

    /// Like [`error`](Self::error), but a conflict is an error too.
    pub(crate) fn any_error(&self, operation: &'static str) -> leasehold_core::Error {
        self.error(operation).unwrap_or_else(|| error::too_many_conflicts(operation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_operation_names_its_namespace() {
        assert_eq!(
            serde_json::to_string(&Op::new("get", "k").within("team")).unwrap(),
            r#"{"KV":{"Verb":"get","Key":"k","Namespace":"team"}}"#
        );
    }

    #[test]
    fn operations_are_serialized_in_consuls_format() {
        let ops = [Op::lock("a/.lock", "s", LOCK_FLAGS, "v"), Op::unchanged("k", 7), Op::tree("t/")];
        assert_eq!(
            serde_json::to_string(&ops).unwrap(),
            r#"[{"KV":{"Verb":"lock","Key":"a/.lock","Value":"dg==","Flags":3304740253564472344,"Session":"s"}},"#
                .to_owned()
                + r#"{"KV":{"Verb":"check-index","Key":"k","Index":7}},{"KV":{"Verb":"get-tree","Key":"t/"}}]"#
        );
    }
}
