//! Checks that the ACL token may see every key that a read covers.
//!
//! Consul omits unreadable keys from `get`, `get-tree` and key listings without an error, so a held lock would look
//! free. The engine detects a filtered `get` by its missing result. To detect a filtered prefix read, it adds an
//! operation on a [probe key](probe), which fails if the token lacks the permission.

use hyper::{Method, StatusCode};
use leasehold_core::{Error, Result};
use serde_json::{Value, json};

use super::api::Api;
use super::transport::{Kind, Request};
use crate::error::{self, Reply};
use crate::wire::{Op, OpError, TxnFailure};

/// The probe key under a prefix. It is never written, and only an ACL rule for the whole prefix grants access to it, so
/// an operation on it tests whether the token has such a rule.
pub(crate) fn probe(prefix: &str) -> String {
    format!("{prefix}.access")
}

impl Api {
    /// The error for a key or prefix that the ACL token may not read.
    pub(crate) fn unreadable(&self, operation: &'static str, prefix: &str) -> Error {
        error::unreadable(operation, self.has_token, prefix).with("server", &self.servers)
    }

    /// Fails unless the token may read all keys under `prefix`, and also `key` if that is given.
    pub(crate) async fn require_read(
        &self,
        operation: &'static str,
        prefix: &str,
        key: Option<&str>,
    ) -> Result<()> {
        // These index checks always fail. Consul checks the permission first, so the reason for the failure shows
        // whether the token has access.
        let ops: Vec<Op> =
            key.into_iter().chain([&*probe(prefix)]).map(|key| Op::unchanged(key, 0)).collect();
        let errors = match self.transact(operation, &ops).await {
            Ok(_) => return Ok(()),
            Err(TxnFailure::Failed(error)) => return Err(error),
            Err(TxnFailure::Refused(errors)) => errors,
        };
        match errors.iter().find(|(_, why)| matches!(why, OpError::Forbidden(_))) {
            Some((step, _)) => Err(self.unreadable(operation, key.filter(|_| *step == 0).unwrap_or(prefix))),
            None => Ok(()),
        }
    }

    /// Fails if the token has `write` on `prefix` but a narrower rule takes part of that away, because such a rule may
    /// hide keys. Consul's API offers no equivalent check for `read`.
    pub(crate) async fn require_no_narrower_rule(&self, operation: &'static str, prefix: &str) -> Result<()> {
        let checks =
            [self.permission("key", &probe(prefix), "write"), self.permission("key", prefix, "write-prefix")];
        let answer = self.authorize(operation, &checks).await?;
        if error::cannot_serve(&answer) {
            return Err(self.status_error(operation, &answer));
        }
        // Any status but 200 means that ACLs are disabled, or that a proxy does not forward this endpoint. The check is
        // then skipped.
        let allowed: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        if answer.status == StatusCode::OK && allowed[0]["Allow"] == true && allowed[1]["Allow"] == false {
            return Err(error::narrower_rule(operation, self.has_token, prefix).with("server", &self.servers));
        }
        Ok(())
    }

    /// Describes one permission for [`authorize`](Self::authorize) to check.
    pub(crate) fn permission(&self, resource: &str, segment: &str, access: &str) -> Value {
        let mut check = json!({"Resource": resource, "Segment": segment, "Access": access});
        if let Some(namespace) = &self.namespace {
            check["Namespace"] = namespace.as_str().into();
        }
        check
    }

    /// Asks whether the token has these permissions. The reply lists them in the same order, each with `Allow`.
    pub(crate) async fn authorize(&self, operation: &'static str, permissions: &[Value]) -> Result<Reply> {
        let body = json!(permissions).to_string().into();
        let request = Request { method: Method::POST, path: "internal/acl/authorize", body };
        self.call(operation, Kind::Read, request).await
    }
}
