//! Checks that the ACL token sees everything that a read covers.
//!
//! Consul omits unreadable keys from `get`, `get-tree` and key listings without an error, so a held lock would look free. A filtered
//! `get` shows as a missing result. For a prefix, an operation on a [probe key](probe) is added that fails without the permission.

use hyper::{Method, StatusCode};
use leasehold_core::{Error, Result};
use serde_json::{Value, json};

use super::api::Api;
use super::transport::{Kind, Request};
use crate::error::{self, Answer};
use crate::wire::{Op, TxnFailure, Why};

/// A key that is never written. Only a rule for the whole prefix grants access to it.
pub(crate) fn probe(prefix: &str) -> String {
    format!("{prefix}.access")
}

impl Api {
    /// The error for a key or prefix that the ACL token may not read.
    pub(crate) fn unreadable(&self, operation: &'static str, prefix: &str) -> Error {
        error::unreadable(operation, self.has_token, prefix).with("server", &self.servers)
    }

    /// Fails unless the token may read all keys under `prefix`, and `key` if there is one.
    pub(crate) async fn require_read(
        &self,
        operation: &'static str,
        prefix: &str,
        key: Option<&str>,
    ) -> Result<()> {
        // The operations fail in any case, but the permission is checked first.
        let ops: Vec<Op> =
            key.into_iter().chain([&*probe(prefix)]).map(|key| Op::unchanged(key, 0)).collect();
        let steps = match self.transact(operation, &ops).await {
            Ok(_) => return Ok(()),
            Err(TxnFailure::Failed(error)) => return Err(error),
            Err(TxnFailure::Refused(steps)) => steps,
        };
        match steps.iter().find(|(_, why)| matches!(why, Why::Forbidden(_))) {
            Some((step, _)) => Err(self.unreadable(operation, key.filter(|_| *step == 0).unwrap_or(prefix))),
            None => Ok(()),
        }
    }

    /// Fails if a narrower rule takes away part of the token's `write` on `prefix`, because that rule may hide keys. Consul cannot
    /// be asked the same about `read`.
    pub(crate) async fn require_no_exception(&self, operation: &'static str, prefix: &str) -> Result<()> {
        let checks =
            [self.permission("key", &probe(prefix), "write"), self.permission("key", prefix, "write-prefix")];
        let answer = self.authorize(operation, &checks).await?;
        if error::cannot_serve(&answer) {
            return Err(self.refuse(operation, &answer));
        }
        // Other statuses: ACLs are disabled, or a proxy does not pass this endpoint.
        let allowed: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        if answer.status == StatusCode::OK && allowed[0]["Allow"] == true && allowed[1]["Allow"] == false {
            return Err(error::has_exception(operation, self.has_token, prefix).with("server", &self.servers));
        }
        Ok(())
    }

    /// One question for [`authorize`](Self::authorize).
    pub(crate) fn permission(&self, resource: &str, segment: &str, access: &str) -> Value {
        let mut check = json!({"Resource": resource, "Segment": segment, "Access": access});
        if let Some(namespace) = &self.namespace {
            check["Namespace"] = namespace.as_str().into();
        }
        check
    }

    /// Asks whether the token has these permissions. The reply lists them in the same order, each with `Allow`.
    pub(crate) async fn authorize(&self, operation: &'static str, permissions: &[Value]) -> Result<Answer> {
        let body = json!(permissions).to_string().into();
        let request = Request { method: Method::POST, path: "internal/acl/authorize", body };
        self.ask(operation, Kind::Read, request).await
    }
}
