//! x

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use leasehold_core::Error;
use leasehold_core::claim::{self, ClaimId};
use leasehold_core::engine::EngineInfo;
use redis::{Cmd, RedisError, RedisResult, Value};
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::connection::reconnect::SharedConnection;
use crate::connection::session::Session;
use crate::connection::setup::acl;
use crate::error;
use crate::error::acl::{Denial, Missing};
use crate::schema::keys::LockKey;
use crate::schema::script::{Script, Scripts};
use crate::schema::slot_set::Bits;

/// How many queues are asked for at a time.
pub(crate) const AT_ONCE: u16 = 100;

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) connection: SharedConnection,
    pub(crate) scripts: &'static Scripts,
    pub(crate) info: EngineInfo,
    /// The server's `run_id`.
    pub(crate) run_id: Option<String>,
    /// Whether it is a node of a quorum.
    pub(crate) as_node: bool,
    /// Whether the server sends an event when another library's key is removed.
    pub(crate) keyspace_events: bool,
    /// Slots in which the last join had to wait. The next join there skips the fast path.
    pub(crate) busy: Bits,
    /// Bounds the size of the replies to `inspect` that are in flight.
    pub(crate) inspections: Semaphore,
    /// The claims on the cluster's fast path; `None` outside a cluster.
    pub(crate) alone: Option<FastPathClaims>,
}

impl Inner {
    pub(crate) fn config(&self) -> &Config {
        &self.connection.shared.config
    }

    pub(crate) fn lock_key(&self, name: &str) -> LockKey {
        LockKey::new(&self.config().prefix, name)
    }

    /// Runs a script whose writes must reach `wait_replicas` replicas, and returns how many are missing.
    pub(crate) async fn run_held(
        &self,
        session: &Session,
        script: &Script,
        cmd: &Cmd,
    ) -> RedisResult<(Value, u32)> {
        let replicas = self.config().wait_replicas;
        if replicas == 0 {
            return Ok((session.run(script, cmd).await?, 0));
        }
        let (value, have) = session.run_replicated(script, cmd).await?;
        Ok((value, replicas.saturating_sub(have)))
    }

    /// Converts an error. It asks the server for details if a key has the wrong type or an ACL denies a
    /// command.
    pub(crate) async fn explain(
        &self,
        operation: &'static str,
        session: &Session,
        lock_key: &LockKey,
        error: RedisError,
    ) -> Error {
        let config = self.config();
        if error::says(&error, "WRONGTYPE")
            && let Ok(Value::SimpleString(kind)) = session.send(redis::cmd("TYPE").arg(&lock_key.key)).await
        {
            return error::wrong_type(operation, &config.target.to_string(), &lock_key.key, &kind);
        }
        let reason = error::reason(&error).unwrap_or_default();
        if let Some(denial) = Denial::of(&reason).filter(|denial| denial.missing == Missing::UnnamedCommand) {
            let rights = acl::missing_commands(session, lock_key).await;
            return denial.error_naming(operation, &rights).with("server", &config.target).with_source(error);
        }
        error::failed(config, operation, error)
    }

    /// A successful join or leave ends by reading a channel. With `wait_replicas`, it may also start the next batch.
    pub(crate) fn is_passive(&self) -> bool {
        self.config().wait_replicas == 0
    }
}

/// The claims that may still consist of their plain key only.
#[derive(Debug, Default)]
pub(crate) struct FastPathClaims(Mutex<BTreeSet<ClaimId>>);

impl FastPathClaims {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeSet<ClaimId>> {
        // Nothing in here panics half-way.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes each claim that a later item of this batch follows on the same lock. Its fast path would fail, and that item would
    /// overtake the second attempt.
    pub(crate) fn remove_followed(&self, batch: &[claim::Leave]) {
        let (mut claims, mut later) = (self.lock(), BTreeSet::new());
        for leave in batch.iter().rev().filter(|leave| !later.insert(&leave.claim.name)) {
            claims.remove(&leave.claim.id);
        }
    }
}
