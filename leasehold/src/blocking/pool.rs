//! Pools for code without async.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core as core;
use leasehold_core::{Lease, Result};

use super::{Background, Client, Guard, acquire, guard, run_within, terms};

/// A lock on any one of several resources; see [`leasehold::Pool`](core::Pool).
#[derive(Clone, Debug)]
pub struct Pool {
    pub(super) lock: core::Pool,
    pub(super) runtime: Arc<Background>,
}

guard! {
    /// A held member of a pool. Released in the background when dropped.
    PoolGuard is a core::PoolGuard
}

impl Client {
    /// A pool; see [`leasehold::Client::pool`](core::Client::pool).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn pool(&self, name: &str, members: impl IntoIterator<Item: fmt::Display>) -> Result<Pool> {
        Ok(Pool { lock: self.client.pool(name, members)?, runtime: Arc::clone(&self.runtime) })
    }
}

impl Pool {
    terms!();
    acquire!(PoolGuard: lock / try_lock / lock_within());
    run_within!(run_within / lock_within, |guard| guard.member() => &str, &guard => &Lease);

    /// Acquires a member, runs `work` with it and its lease, and releases it; see [`Mutex::run`](super::Mutex::run).
    ///
    /// # Errors
    /// As [`Mutex::run`](super::Mutex::run).
    pub fn run<T>(&self, work: impl FnOnce(&str, &Lease) -> T) -> Result<T> {
        let PoolGuard { guard, runtime } = self.lock()?;
        let member = guard.member().to_owned();
        Guard { guard: guard.into_guard(), runtime }.run(|lease| work(&member, lease))
    }
}

impl core::AsHold for PoolGuard {
    fn as_hold(&self) -> (&core::Lease, core::Mode) {
        self.guard.as_hold()
    }
}
