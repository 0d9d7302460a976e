//! A hold that outlasts its block, because a transaction that wrote under it is still open.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use leasehold::TTL_DEFAULT;

use super::{Hold, Owned};
use crate::Result;
use crate::query::Question;
use crate::runtime::within;

impl Hold {
    /// Identifies the acquisition, which its re-entries and shares have in common.
    pub fn serial(&self) -> u64 {
        self.state.serial
    }

    /// Re-enters the acquisition for its lock `name`, without checking the owner. Returns `None` after the release.
    pub fn share(&self, name: &str) -> Option<Self> {
        let grants = &self.state.grants;
        let grant = grants.get(grants.binary_search_by(|grant| grant.name.as_str().cmp(name)).ok()?)?.clone();
        self.with(|owned| {
            owned.entries += 1;
            let state = Arc::clone(&self.state);
            Some(Self { state, grants: vec![grant], is_reentry: true, is_released: false.into() })
        })
    }

    /// Returns a task that checks once in each TTL whether another caller waits. If one does, or the waiters cannot be listed,
    /// it releases the locks, but never while the hold has a [share](Self::share). `ttl` is the lock's own, if it has one.
    pub fn give_way(&self, ttl: Option<Duration>) -> Option<impl Future<Output = Result<()>> + use<>> {
        let connection = self.with(|owned| Some(Arc::clone(&owned.connection)))?;
        let (state, first) = (Arc::clone(&self.state), self.grants.first()?.name.clone());
        Some(async move {
            let route = connection
                .client(first.as_str(), None)
                .await
                .ok()
                .and_then(|client| client.route(&first).ok()?);
            let ttl =
                ttl.or(route.and_then(|route| route.ttl)).or(connection.settings.ttl).unwrap_or(TTL_DEFAULT);
            loop {
                within(Some(ttl), pending::<()>()).await;
                for name in &state.names {
                    let answer = Question::HasWaiters { name: name.as_str().to_owned() }
                        .answer(Arc::clone(&connection));
                    let may_keep = match Box::pin(answer).await {
                        Ok(answer) => answer.deliver().as_bool() == Some(false),
                        // The next check asks again, and a longer outage ends the lease.
                        Err(failure) => failure.is_unavailable(),
                    };
                    if may_keep {
                        continue;
                    }
                    let is_idle = |owned: &mut Owned| {
                        owned.entries == 1 && owned.held.leases().iter().all(|(lease, _)| lease.is_valid())
                    };
                    if let Some(owned) = state.take_if(is_idle) {
                        connection.log.warn(format!(
                            "gave up the lock `{name}`, which was kept for an open transaction, because another caller may be \
                             waiting for it; that transaction cannot commit"
                        ));
                        state.process.spawn_cleanup(owned.release());
                        return Ok(());
                    }
                }
            }
        })
    }
}
