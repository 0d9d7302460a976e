//! The cluster fast path, for claims that were granted at once.
//!
//! Until another claim queues behind it, such a claim is stored entirely in the lock's key, so the scripts that renew
//! and release it need to name no other key. This matters while a slot migrates, because its nodes then reject a
//! request that names several keys if some of them are missing.

use leasehold_core::claim::Refresh;
use redis::{RedisResult, Value};

use crate::connection::session::Session;
use crate::schema::keys::LockKey;
use crate::state::Inner;
use crate::wire::origin::Ran;
use crate::wire::{self, Leave};

impl Inner {
    /// Renews a claim if it is uncontended. Otherwise changes nothing and returns `None`, and the caller must use the
    /// full script.
    pub(crate) async fn refresh_fast(
        &self,
        session: &Session,
        lock_key: &LockKey,
        refresh: &Refresh,
    ) -> Option<RedisResult<Ran>> {
        let (claims, id) = (self.fast_path.as_ref()?, refresh.claim.id);
        if self.connection.shared.is_persistent() || !claims.lock().contains(&id) {
            return None;
        }
        let script = &self.scripts().refresh_fast;
        match session
            .run_at(script, &wire::refresh(script, std::iter::once((lock_key, refresh, false))))
            .await
        {
            Ok(Ran { value: Value::Nil, .. }) => {
                // The claim is no longer uncontended, and a claim never returns to that form.
                claims.lock().remove(&id);
                None
            }
            answer => Some(answer),
        }
    }

    /// Ends a claim if it is uncontended. Otherwise changes nothing and returns `None`, and the caller must use the
    /// full script.
    pub(crate) async fn leave_fast(&self, session: &Session, leave: &Leave) -> Option<RedisResult<Ran>> {
        let claims = self.fast_path.as_ref()?;
        if !claims.lock().contains(&leave.id) {
            return None;
        }
        let script = &self.scripts().leave_fast;
        let answer = session.run_at(script, &Leave::cmd(script, std::slice::from_ref(leave))).await;
        // After an error the claim stays on the fast path, because the leave may be retried.
        if answer.is_ok() {
            claims.lock().remove(&leave.id);
        }
        Some(answer).filter(|answer| !matches!(answer, Ok(Ran { value: Value::Nil, .. })))
    }
}
