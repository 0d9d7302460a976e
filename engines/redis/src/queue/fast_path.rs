//! The cluster fast path, for claims that were granted at once.
//!
//! Until another claim queues behind it, such a claim consists of its plain key only, and the scripts that
//! renew and release it name no other key. This matters while a slot migrates, because its nodes then reject
//! requests that name several keys of which some are missing.

use leasehold_core::claim::Refresh;
use redis::{RedisResult, Value};

use crate::connection::session::Session;
use crate::schema::keys::LockKey;
use crate::state::Inner;
use crate::wire::{self, Leave};

impl Inner {
    /// Renews a claim if it is alone; nothing is done if it is not.
    pub(crate) async fn refresh_fast(
        &self,
        session: &Session,
        lock_key: &LockKey,
        ask: &Refresh,
    ) -> Option<RedisResult<Value>> {
        let (alone, id) = (self.alone.as_ref()?, ask.claim.id);
        if !alone.lock().contains(&id) {
            return None;
        }
        let script = &self.scripts.refresh_fast;
        match session.run(script, &wire::refresh(script, std::iter::once((lock_key, ask, false)))).await {
            Ok(Value::Nil) => {
                // Nor will it be again.
                alone.lock().remove(&id);
                None
            }
            answer => Some(answer),
        }
    }

    /// Ends a claim if it is alone; nothing is done if it is not.
    pub(crate) async fn leave_fast(&self, session: &Session, leave: &Leave) -> Option<RedisResult<Value>> {
        let alone = self.alone.as_ref()?;
        if !alone.lock().contains(&leave.id) {
            return None;
        }
        let script = &self.scripts.leave_fast;
        let answer = session.run(script, &Leave::cmd(script, std::slice::from_ref(leave))).await;
        // What was not answered may be asked again.
        if answer.is_ok() {
            alone.lock().remove(&leave.id);
        }
        Some(answer).filter(|answer| !matches!(answer, Ok(Value::Nil)))
    }
}
