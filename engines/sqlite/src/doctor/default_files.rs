//! Direct clients and the lock service have different default files. This module detects when both are in use.

use leasehold_core::examine::{Finding, Severity};

use crate::config::Config;
use crate::system::is_open;

impl Config {
    /// Returns a warning if this configuration uses one of the two default files while a process has the other one
    /// open. They are `locks.db` for direct clients, and `service.db` for the [lock service](Self::for_service). Locks
    /// in one do not exclude locks in the other.
    pub fn other_default_in_use(&self) -> Option<Finding> {
        let direct = Self::of_user().ok().filter(|_| self.is_default)?;
        let (other, user) = if self.service {
            (direct.path, "another process")
        } else {
            (direct.for_service().path, "`leasehold serve`")
        };
        is_open(&other).then(|| {
            let (ours, other) = (self.path.display(), other.display());
            let message = format!("these locks are in `{ours}`, but {user} keeps other locks in `{other}`");
            let remedy = "to share locks, give the clients the service's URL, such as `leasehold://localhost`, and to keep them \
                          apart without this warning, name the file, as in `sqlite:PATH`";
            Finding::new("lock-space", Severity::Warning, message, remedy)
        })
    }
}
