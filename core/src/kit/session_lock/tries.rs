//! The steps in which `try_claim` differs from `join`. A try never waits for the lock, but it may wait for a request in
//! flight.

use std::sync::Arc;

use super::lock_table::{Joined, Status, is_reader};
use super::{Server, Sessions};
use crate::claim::Manner;
use crate::engine::Refusal;
use crate::{Claim, ClaimId, Moment};

impl<S: Server> Sessions<S> {
    /// Adds a try to the lock table, or refuses it. If another claim's request for the key is in flight, the try awaits
    /// the result first, because that request may fail and leave the key free.
    pub(super) async fn enter_try(
        &self,
        claim: &Claim,
        key: S::Key,
        now: Moment,
    ) -> Joined<S::Key, S::Session> {
        // Whether the request being awaited was sent after this try began. If the server refuses an older request, the
        // key may still be free for this try, because its holder may have left since.
        let mut is_recent = false;
        loop {
            let entered = self.table().try_claim(claim, &key, now);
            let was_refused = match entered {
                Ok(joined) => return joined,
                Err(ended) => ended.await.is_ok(),
            };
            // An exclusive claim conflicts with any holder. So if the server has refused another claim, it would refuse this
            // one too.
            if was_refused && is_recent && !is_reader(claim) {
                return Joined::Refused(Refusal::Busy);
            }
            is_recent = true;
        }
    }

    /// Removes a claim if it is waiting, and returns whether it was removed. If a request in flight acquires the key
    /// for the claim first, the claim stays and holds the lock.
    pub(super) async fn stop_waiting(self: &Arc<Self>, id: ClaimId) -> bool {
        loop {
            let ended = {
                let mut table = self.table();
                let is_waiting = matches!(table.stand(id, self.now()), Some(Status::Waiting(_)));
                let ended = if is_waiting { table.cancel_wait(id) } else { table.in_flight(id) };
                if is_waiting && ended.is_none() {
                    let next = table.leave(id, Manner::Evict).and_then(|(key, _)| table.next(&key));
                    drop(table);
                    self.spawn_command(next);
                    return true;
                }
                ended
            };
            let Some(ended) = ended else { return false };
            drop(ended.await);
        }
    }
}
