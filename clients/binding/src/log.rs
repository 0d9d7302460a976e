//! Messages for the host language's logger.

use std::fmt;
use std::sync::Arc;

use leasehold::observe::{Event, Observer, What};
use leasehold_core::escape;
use serde::Serialize;

/// The severity of a message.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Level {
    /// A normal event, such as a skipped job.
    Info,
    /// Something that an operator should look at.
    Warning,
}

/// Identifies a message that a host language treats specially.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Code {
    /// A call keeps waiting for a lock that its own process holds.
    PossibleDeadlock,
}

/// Where a connection's messages go. As an observer, it logs the events that an operator needs.
#[derive(Clone)]
pub struct Log(Arc<dyn Fn(Level, Option<Code>, String) + Send + Sync>);

impl Log {
    /// `push` is called from any thread, and must only queue the message.
    pub fn new(push: impl Fn(Level, Option<Code>, String) + Send + Sync + 'static) -> Self {
        Self(Arc::new(move |level, code, text| push(level, code, escape::message(&text).into_owned())))
    }

    pub(crate) fn info(&self, message: String) {
        self.0(Level::Info, None, message);
    }

    pub(crate) fn warn(&self, message: impl Into<String>) {
        self.0(Level::Warning, None, message.into());
    }

    pub(crate) fn warn_with_code(&self, code: Code, message: String) {
        self.0(Level::Warning, Some(code), message);
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Log")
    }
}

impl Observer for Log {
    fn observe(&self, Event { name, what, .. }: &Event<'_>) {
        match what {
            What::AtRisk { remaining } => self.warn(format!(
                "the lock `{name}` has not been renewed, and is lost in {remaining:.1?} unless it is"
            )),
            What::Role { leader: true } => self.info(format!("this process leads `{name}`")),
            _ => {}
        }
    }

    fn log_campaign(&self, message: &str, is_warning: bool) -> bool {
        self.0(if is_warning { Level::Warning } else { Level::Info }, None, message.to_owned());
        true
    }

    fn observe_loss(&self, event: &Event<'_>, reason: &str) {
        self.warn(format!("the lock `{}` was lost: {reason}", event.name));
    }
}
