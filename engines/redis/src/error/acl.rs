//! Recognizes the errors that an ACL causes, and names the missing permission.

use leasehold_core::{Error, ErrorKind, Outcome};

/// What a user may not access.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Missing {
    Key,
    Channel,
    /// A command that the server names.
    Command,
    /// A command inside a script, which servers up to Redis 7.0 do not name.
    UnnamedCommand,
}

/// A request that an ACL has refused.
pub(crate) struct Denial<'a> {
    pub(crate) missing: Missing,
    reason: &'a str,
    /// Whether the denial occurred inside a script, which may already have written something.
    in_script: bool,
}

impl<'a> Denial<'a> {
    /// Parses the server's [reason](crate::error::reason) for an error. Returns `None` if the error was not caused by
    /// an ACL.
    pub(crate) fn of(reason: &'a str) -> Option<Self> {
        let in_script = ["The user executing the script", "ACL failure in script"];
        let in_script = in_script.iter().any(|start| reason.starts_with(start));
        let reason = if in_script { reason } else { reason.strip_prefix("NOPERM ")? };
        let missing = if reason.contains("can't run this command") {
            Missing::UnnamedCommand
        } else if reason.contains("permissions to run the") {
            Missing::Command
        } else if reason.ends_with(" key") || reason.contains("of the keys") {
            Missing::Key
        } else if reason.contains("channel") {
            Missing::Channel
        } else {
            Missing::Command
        };
        Some(Self { missing, reason, in_script })
    }

    /// The error for this denial. Its remedy names the missing permission as precisely as the server's message allows.
    pub(crate) fn error(&self, operation: &'static str) -> Error {
        let rights = match self.missing {
            Missing::Key => "the keys of the locks and `~leasehold:*`",
            Missing::Channel => "the channels `&leasehold:*`",
            Missing::Command | Missing::UnnamedCommand => "that command",
        };
        self.error_naming(operation, rights)
    }

    /// The error for this denial, with the remedy to grant `rights`.
    pub(crate) fn error_naming(&self, operation: &'static str, rights: &str) -> Error {
        let message = format!("the ACL denies this request ({}); grant the user {rights}", self.reason);
        // A denied key means that nothing was written, because a script reads a lock's keys before it writes. A command
        // or a channel can be denied after the script's first write, and `WAIT` always follows the writes, so the
        // outcome is then unknown.
        let partial = self.in_script && self.missing != Missing::Key || self.reason.contains("'wait'");
        Error::new(ErrorKind::Denied, operation, message).with_outcome(if partial {
            Outcome::Unknown
        } else {
            Outcome::NotApplied
        })
    }
}
