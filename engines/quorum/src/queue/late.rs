//! Removes the claims that a late `join` may leave on a node. The client cannot do that, because a quorum hides the failure of one
//! node. But one such claim on the first node blocks the lock's queue.

use std::time::Duration;

use leasehold_core::engine::Standing;
use leasehold_core::kit::forward::{Orphan, is_forwarding, may_join_late};
use leasehold_core::{ClaimRef, Result};

use crate::state::claims::id_of;
use crate::state::shared::Shared;

/// How often the recorded claims are checked while there are any.
const INTERVAL: Duration = Duration::from_secs(1);

impl Shared {
    /// Records a node's answer to a `join` or try, if a copy of that request may still arrive. `answers` is empty after a timeout.
    pub(crate) fn note_join(
        &self,
        node: usize,
        key: &ClaimRef,
        generation: u16,
        (answers, resent): (&[Result<Standing>], bool),
    ) {
        let id = id_of(key.id, generation);
        // A process that forwards claims may use an id again, and an eviction would then remove a holder's vote.
        if may_join_late(resent, answers.first()) && !is_forwarding() && (self.config.rules.leaves)() {
            // A quorum has no minimum holds, so no claim is more important than another. Its TTL may be long.
            let claim = ClaimRef { name: key.name.clone(), id };
            let late = Orphan { claim, ttl: Duration::MAX, at_least: Duration::ZERO, since: self.env.now() };
            self.leftovers.late_joins().insert((key.id, node, generation), late);
            self.leftovers.has_late_joins.notify_one();
        }
    }

    /// Evicts each recorded claim repeatedly, once it has ended or has been withdrawn from its node.
    pub(crate) async fn evict_late_joins(&self) -> ! {
        let clock = &self.env.clock;
        loop {
            if self.leftovers.late_joins().is_empty() {
                self.leftovers.has_late_joins.notified().await;
            }
            clock.sleep_until(clock.now() + INTERVAL).await;
            (self.leftovers.late_joins())
                .extract_if(.., |&(id, node, generation), _| !self.claims.wants(id, node, generation))
                .for_each(|((_, node, _), late)| self.nodes[node].removals.repeat(late, clock.now()));
        }
    }
}
