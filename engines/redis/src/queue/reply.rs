//! Applies the server's reply to a join or a renewal to this engine's local state.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::ClaimId;
use leasehold_core::engine::{Hint, Refusal, Standing};
use leasehold_core::kit::handoff::WaitRequest;
use leasehold_core::{Moment, Result};

use crate::connection::session::Session;
use crate::schema::keys::LockKey;
use crate::state::Inner;
use crate::wire::origin::Ran;
use crate::wire::{self, StandingReply};

impl Inner {
    /// Parses a claim's standing, and updates the keyspace subscriptions and the records for local handoff. `operation` is
    /// `lock` for a join, and `sent` is a time before the request was sent.
    pub(super) fn apply_reply(
        &self,
        operation: &'static str,
        session: &Arc<Session>,
        (lock_key, id): (&LockKey, ClaimId),
        Ran { value, origin }: &Ran,
        (ttl, sent): (Duration, Moment),
    ) -> Result<Standing> {
        let StandingReply { mut standing, foreign, behind } = wire::standing(operation, value, ttl)?;
        let shared = &self.connection.shared;
        shared.note_origin(origin.as_ref());
        if self.keyspace_events {
            self.watch_foreign(session, lock_key, id, foreign);
        }
        match standing {
            Standing::Queued { .. } if foreign => shared.handoff.cut_off(id),
            Standing::Queued { ttl, .. } => {
                let request = WaitRequest { is_join: operation == "lock", sent, ttl };
                if let Some(token) = shared.record_waiting(request, id, behind) {
                    standing = Standing::Held { token, ttl };
                }
            }
            Standing::Gone | Standing::Refused(Refusal::Busy) => shared.handoff.gone(id),
            _ => {}
        }
        Ok(standing)
    }

    /// Records whether the claim waits `behind` another library's lock. The key's events are subscribed while at least
    /// one claim does.
    pub(super) fn watch_foreign(
        &self,
        session: &Arc<Session>,
        lock_key: &LockKey,
        id: ClaimId,
        behind: bool,
    ) {
        let shared = Arc::clone(&self.connection.shared);
        let (session, key, runtime) =
            (Arc::clone(session), lock_key.key.clone(), &self.connection.shared.runtime);
        if behind && shared.foreign.add(&key, id) {
            runtime.spawn(async move {
                shared.watch_key(&session, &key).await;
                // Makes the waiter poll, because the key may have been removed before the subscription began.
                shared.inbox.deliver(id, Hint::Look);
            });
        } else if !behind && shared.foreign.remove(&key, id) {
            runtime.spawn(async move { shared.unwatch_key(&session, &key).await });
        }
    }
}
