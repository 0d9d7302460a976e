//! `try_claim` over a store. After a try, the claim either holds the lock or is no longer in the queue.

use std::sync::Arc;

use tokio::sync::OwnedMutexGuard;

use crate::claim::{Claim, Leave, Manner};
use crate::clock::Moment;
use crate::engine::{Batch, Refusal, Standing};
use crate::error::{ErrorKind, Outcome, Result};
use crate::kit::detach::detach_on_drop;
use crate::kit::ordered::Inner;
use crate::kit::ordered::rule::{Position, position, refusal, withdrawal_blockers};
use crate::kit::ordered::session::Session;
use crate::kit::ordered::store::{Key, Queue, Store};
use crate::kit::ordered::table::{Found, State};
use crate::kit::ordered::verbs::{run_per_lock, standing};

/// How many times a try asks the store to remove its contender only if it is still blocked, before removing it
/// unconditionally. If the holders change within every round trip, the condition keeps failing, so without a limit the
/// try would wait until it is granted.
const CONDITIONAL_WITHDRAWALS: usize = 3;

impl<S: Store> Inner<S> {
    pub(super) async fn try_claim(self: Arc<Self>, claims: Vec<Claim>) -> Batch<Result<Standing>> {
        run_per_lock(claims, |claim| &claim.name, |claim| Box::pin(Arc::clone(&self).try_one(claim))).await
    }

    /// Runs one try, after the claim's earlier joins and tries have finished. From that point on, the try runs to
    /// completion even if the caller is dropped.
    async fn try_one(self: Arc<Self>, claim: Claim) -> Result<Standing> {
        let now = self.env.now();
        let mut enter_lock: Option<OwnedMutexGuard<()>> = None;
        loop {
            let found = self.table().admit(&claim, now);
            let (Found::Enter(current) | Found::Standing(current)) = found else { return Ok(Standing::Gone) };
            if enter_lock.as_ref().is_some_and(|ours| Arc::ptr_eq(&current, OwnedMutexGuard::mutex(ours))) {
                break;
            }
            enter_lock = Some(current.lock_owned().await);
        }
        let runtime = self.runtime.clone();
        let trying = async move {
            let _enter_lock = enter_lock;
            let is_new =
                self.table().alive(claim.id, now).is_some_and(|entry| entry.state == State::Entering);
            if is_new {
                self.try_enter(&claim, now).await
            } else {
                self.withdraw(&claim, Vec::new(), now).await
            }
        };
        detach_on_drop(&runtime, trying).await
    }

    async fn try_enter(self: &Arc<Self>, claim: &Claim, now: Moment) -> Result<Standing> {
        self.prepare(claim, now).await;
        // Skips the early refusal if a previous request for this claim had an unknown outcome, because the contender
        // that seems to block the claim may be its own.
        if !self.table().is_outcome_unknown(claim.id) {
            match self.store.peek(claim).await.map(|queue| refusal(&queue, claim)) {
                Ok(Some(why)) => return Ok(self.refuse(claim, why)),
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    self.table().failed(claim.id, true);
                    return Err(error.with_outcome(Outcome::NotApplied));
                }
                // Other errors are ignored here. `S::try_enter` below meets them again, and reports them as a join
                // would.
                Ok(None) | Err(_) => {}
            }
        }
        let (session, queue) = self.enter(claim, S::try_enter).await?;
        if queue.key_of(claim.id).is_none() {
            return Ok(self.refuse(claim, refusal(&queue, claim).unwrap_or(Refusal::Busy)));
        }
        match self.entered(claim, &session, &queue, now).await {
            Standing::Queued { .. } => self.withdraw(claim, withdrawal_blockers(&queue, claim.id), now).await,
            standing => Ok(standing),
        }
    }

    /// Refuses a claim that has no contender in the store, and removes it from the table.
    fn refuse(&self, claim: &Claim, why: Refusal) -> Standing {
        self.table().failed(claim.id, true);
        Standing::Refused(why)
    }

    /// Removes a claim if it still waits, and renews it if it holds.
    async fn withdraw(
        self: &Arc<Self>,
        claim: &Claim,
        mut blockers: Vec<Key>,
        now: Moment,
    ) -> Result<Standing> {
        let waiting = self.table().begin_withdrawal(claim.id, now);
        let Some((session, key)) = waiting else { return self.renew_one(claim, now).await };
        for _ in 0..CONDITIONAL_WITHDRAWALS {
            let queue = match self.store.withdraw(&session.id, claim, &key, blockers).await {
                Ok(Some(queue)) => queue,
                Ok(None) => {
                    self.table().forget(claim.id);
                    return Ok(Standing::Refused(Refusal::Busy));
                }
                Err(error) => {
                    // The removal may still be applied, so the claim must never be reported as held.
                    self.end_withdrawal(claim, &session, &Queue::default(), now);
                    return match error.kind() {
                        ErrorKind::Lost => Ok(Standing::Gone),
                        _ => Err(error.with_outcome(Outcome::Unknown)),
                    };
                }
            };
            if !matches!(position(&queue, claim.id), Position::Queued { .. }) {
                return match self.end_withdrawal(claim, &session, &queue, now) {
                    Standing::Held { .. } if !session.is_usable(now) => self.renew_one(claim, now).await,
                    standing => Ok(standing),
                };
            }
            blockers = withdrawal_blockers(&queue, claim.id);
        }
        self.leave_one(&Leave { claim: claim.key(), manner: Manner::Release }).await?;
        Ok(Standing::Refused(Refusal::Busy))
    }

    /// Ends the withdrawal of a claim that is not waiting in `queue`. If the claim is held, it is kept. Otherwise,
    /// maintenance removes its contender.
    fn end_withdrawal(&self, claim: &Claim, session: &Session, queue: &Queue, now: Moment) -> Standing {
        let (position, mut table) = (position(queue, claim.id), self.table());
        table.end_withdrawal(claim.id);
        if self.settle(&mut table, claim.id, &position, queue, now, Some(claim.ttl)) {
            return standing(position, claim.ttl, session.left(now));
        }
        self.schedule_maintenance(now);
        match position {
            Position::Refused(why) => Standing::Refused(why),
            _ => Standing::Gone,
        }
    }
}
