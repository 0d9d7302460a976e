//! Keeps `sslmode=prefer` from falling back to plain text in silence.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::examine::{Finding, Severity};
use crate::warnings::Reporter;

/// What an engine's connections in the mode [`Prefer`](super::Mode::Prefer) have turned out to be.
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

    /// Records a connection in plain text. `failure` is why TLS has failed, or `None` if the server does not offer it, which is
    /// worth a warning only after an encrypted connection.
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
