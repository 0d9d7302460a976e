//! Helpers for the tests that read locks and metrics.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::support::{Http, eventually};

pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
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
