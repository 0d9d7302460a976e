//! Reacquires the lock key of a shared lock after the session that held it has ended.
//!
//! Shared holders exclude other programs through the lock key, which one holder's session holds for all of
//! them. When that session ends, Consul refuses the key for the lock-delay and then gives it to the first
//! requester, which must be one of the remaining holders.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::Name;
use leasehold_core::kit::ordered::store::SessionId;

use super::plan::Chosen;
use super::state::{Inner, LOCK_DELAY_POLL};
use crate::wire::{LOCK_FLAGS, OPS_MAX, Op, OpError, TxnFailure};

/// The polling interval if the lock-delay is zero.
const SLOW_POLL: Duration = Duration::from_secs(5);

impl Inner {
    /// Polls the lock keys of this session's shared claims twice in a lock-delay, so that an unowned key is requested before the
    /// delay ends. Without a lock-delay it polls slowly, because no interval would beat a waiting program. Runs until the engine is
    /// dropped.
    pub(crate) async fn keep_shared_locks(weak: Weak<Self>, session: SessionId) {
        while let Some(inner) = weak.upgrade() {
            let pause = match (inner.reacquire(&session).await, inner.api.lock_delay) {
                (false, _) => LOCK_DELAY_POLL,
                (true, Duration::ZERO) => SLOW_POLL,
                (true, delay) => (delay / 2).max(LOCK_DELAY_POLL),
            };
            let (clock, until) = (Arc::clone(&inner.env.clock), inner.env.now() + pause);
            drop(inner);
            clock.sleep_until(until).await;
        }
    }

    /// Tries to acquire those lock keys of this session's shared claims that no session holds. Returns `false` if a
    /// retry is needed.
    async fn reacquire(&self, session: &SessionId) -> bool {
        let names = self.claims.shared(session);
        let keys = names.iter().map(|name| self.keys.lock(name)).collect();
        let Ok(entries) = self.entries("look", keys).await else { return false };
        let held =
            |name: &Name| entries.get(&self.keys.lock(name)).is_some_and(|lock| lock.session.is_some());
        let unowned: Vec<Name> = names.into_iter().filter(|name| !held(name)).collect();
        let mut done = true;
        for names in unowned.chunks(OPS_MAX - 1) {
            let free = self.without_delay(session, names).await;
            done &= free.len() == names.len();
            let taken = join_all(free.into_iter().map(|name| self.reacquire_one(session, name))).await;
            done &= !taken.contains(&false);
        }
        done
    }

    /// Returns the names whose lock keys are not under a lock-delay. One transaction tests them all by trying to
    /// acquire them. It is always rolled back, because its last operation requires the first key to be absent.
    async fn without_delay<'a>(&self, session: &SessionId, names: &'a [Name]) -> Vec<&'a Name> {
        let keys: Vec<String> = names.iter().map(|name| self.keys.lock(name)).collect();
        let mut ops: Vec<Op> = keys.iter().map(|key| Op::lock(key, session, LOCK_FLAGS, "")).collect();
        ops.extend(keys.first().map(|key| Op::absent(key)));
        let Err(TxnFailure::Refused(errors)) = self.api.transact("lock", &ops).await else {
            return Vec::new();
        };
        let delayed = |nth| errors.contains(&(nth, OpError::Delayed));
        names.iter().enumerate().filter(|(nth, _)| !delayed(*nth)).map(|(_, name)| name).collect()
    }

    /// Makes one attempt to acquire the lock key for one of the lock's holders, which may belong to any client. Returns
    /// `false` if a retry is needed.
    async fn reacquire_one(&self, session: &SessionId, name: &Name) -> bool {
        let Ok(view) = self.read_view("lock", name).await else { return false };
        let holds =
            view.positions().iter().any(|position| position.session == session && position.token.is_some());
        if !holds || view.lock.as_ref().is_some_and(|lock| lock.session.is_some()) {
            return true;
        }
        self.apply("lock", name, self.planner(name, &view).admit(&Chosen::All), None).await.is_ok()
    }
}
