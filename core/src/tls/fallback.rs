//! Warns when `sslmode=prefer` falls back to plain text.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::examine::{Finding, Severity};
use crate::warnings::Reporter;

/// Tracks whether an engine's connections in the mode [`Prefer`](super::Mode::Prefer) were encrypted.
#[derive(Debug, Default)]
pub struct Fallback {
    has_connected: AtomicBool,
    has_encrypted: AtomicBool,
    first: OnceLock<Finding>,
    later: Reporter,
}

impl Fallback {
    /// Records an encrypted connection.
    pub fn encrypted(&self) {
        self.has_connected.store(true, Ordering::Relaxed);
        self.has_encrypted.store(true, Ordering::Relaxed);
        self.later.clear();
    }

    /// Records a connection in plain text. `failure` is why TLS failed, or `None` if the server does not offer TLS. The
    /// latter causes a warning only if an earlier connection was encrypted.
    pub fn plain(&self, failure: Option<String>) {
        let is_first = !self.has_connected.swap(true, Ordering::Relaxed);
        let has_encrypted = self.has_encrypted.load(Ordering::Relaxed);
        let cause = match failure {
            Some(why) => format!("TLS failed ({why})"),
            None if has_encrypted => "the server no longer offers TLS".to_owned(),
            None => return,
        };
        let finding = Finding::new(
            "tls",
            Severity::Warning,
            format!("{cause}, so the connection is not encrypted"),
            "repair the server's TLS set-up, or choose with `sslmode=verify-full` or `sslmode=disable`",
        );
        if is_first {
            self.first.get_or_init(|| finding);
        } else if has_encrypted || self.first.get().is_none() {
            self.later.warn(finding);
        }
    }

    /// The warning about the first connection, for the engine's `info()`. Later ones go to the [handler](crate::warnings).
    pub fn finding(&self) -> Option<Finding> {
        self.first.get().cloned()
    }
}
