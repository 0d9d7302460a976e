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
use super::state::{DELAY_PAUSE, Inner};
use crate::wire::{LOCK_FLAGS, OPS_MAX, Op, TxnFailure, Why};

/// The polling interval if the lock-delay is zero.
const WITHOUT_DELAY: Duration = Duration::from_secs(5);

impl Inner {
    /// Polls the lock keys of this session's shared claims twice in a lock-delay, so that an unowned key is requested before the
    /// delay ends. Without a lock-delay it polls slowly, because no interval would beat a waiting program. Runs until the engine is
    /// dropped.
    pub(crate) async fn keep_shared(weak: Weak<Self>, session: SessionId) {
        while let Some(inner) = weak.upgrade() {
            let pause = match (inner.take_again(&session).await, inner.api.lock_delay) {
                (false, _) => DELAY_PAUSE,
                (true, Duration::ZERO) => WITHOUT_DELAY,
                (true, delay) => (delay / 2).max(DELAY_PAUSE),
            };
            let (clock, until) = (Arc::clone(&inner.env.clock), inner.env.now() + pause);
            drop(inner);
            clock.sleep_until(until).await;
        }
    }

    /// Requests the unowned lock keys of this session's shared claims. Returns `false` if a retry is needed.
    async fn take_again(&self, session: &SessionId) -> bool {
        let names = self.claims.shared(session);
        let keys = names.iter().map(|name| self.keys.lock(name)).collect();
        let Ok(entries) = self.entries("look", keys).await else { return false };
        let had = |name: &Name| entries.get(&self.keys.lock(name)).is_some_and(|lock| lock.session.is_some());
        let unowned: Vec<Name> = names.into_iter().filter(|name| !had(name)).collect();
        let mut done = true;
        for names in unowned.chunks(OPS_MAX - 1) {
            let free = self.free(session, names).await;
            done &= free.len() == names.len();
            let taken = join_all(free.into_iter().map(|name| self.is_taken_again(session, name))).await;
            done &= !taken.contains(&false);
        }
        done
    }

    /// The names whose lock keys are not under a lock-delay. One transaction tests them all and acquires none: it always fails,
    /// because its last operation requires the first key to be absent.
    async fn free<'a>(&self, session: &SessionId, names: &'a [Name]) -> Vec<&'a Name> {
        let keys: Vec<String> = names.iter().map(|name| self.keys.lock(name)).collect();
        let mut ops: Vec<Op> = keys.iter().map(|key| Op::lock(key, session, LOCK_FLAGS, "")).collect();
        ops.extend(keys.first().map(|key| Op::absent(key)));
        let Err(TxnFailure::Refused(steps)) = self.api.transact("lock", &ops).await else {
            return Vec::new();
        };
        let delayed = |nth| steps.contains(&(nth, Why::Delayed));
        names.iter().enumerate().filter(|(nth, _)| !delayed(*nth)).map(|(_, name)| name).collect()
    }

    /// Requests the lock key once for one of the holders, which may belong to any client. Returns whether nothing is left to do.
    async fn is_taken_again(&self, session: &SessionId, name: &Name) -> bool {
        let Ok(view) = self.read_view("lock", name).await else { return false };
        let holds =
            view.positions().iter().any(|position| position.session == session && position.token.is_some());
        if !holds || view.lock.as_ref().is_some_and(|lock| lock.session.is_some()) {
            return true;
        }
        self.apply("lock", name, self.planner(name, &view).admit(&Chosen::All), None).await.is_ok()
    }
}
