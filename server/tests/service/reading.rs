//! Helpers for the tests that read locks and metrics.

use std::path::PathBuf;

use leasehold_server::Right;
use leasehold_server::tokens::{Grant, create};
use leasehold_testkit::TempDir;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::world::{Http, Service, eventually};

pub(crate) const ALL_RIGHTS: &[Right] = &[Right::Read, Right::Lock, Right::Admin];

pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// A file of bearer tokens.
pub(crate) struct Tokens(TempDir);

impl Tokens {
    pub(crate) fn new() -> Self {
        Self(leasehold_testkit::scratch().unwrap())
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.0.path().join("tokens")
    }

    /// Returns the secret. Without prefixes, it allows all names.
    pub(crate) fn grant(&self, name: &str, prefixes: &[&str], rights: &[Right]) -> String {
        let prefixes = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
        create(&self.path(), &Grant { name: name.into(), prefixes, rights: rights.to_vec(), max_ttl: None })
            .unwrap()
    }
}

impl Service {
    pub(crate) fn client_with(&self, secret: &str) -> Http {
        let mut http = self.http.clone();
        http.bearer = Some(secret.into());
        http
    }
}

impl Http {
    pub(crate) async fn show(&self, name: &str) -> Value {
        self.get(&format!("/v1/lock?name={}", encode(name))).await.expect(200)
    }

    /// Scrapes until the metrics have all these lines, each after the prefix `leasehold_`. Returns that scrape.
    pub(crate) async fn await_metrics(&self, lines: &[&str]) -> String {
        eventually(async || {
            let text = self.get("/metrics").await.text;
            let has =
                |wanted: &&str| text.lines().any(|line| line.strip_prefix("leasehold_") == Some(wanted));
            lines.iter().all(has).then_some(text)
        })
        .await
    }
}
