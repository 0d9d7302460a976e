//! `join` and `try_claim`: adds claims to their locks' queues.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::future::{self, join_all};
use leasehold_core::engine::Answers;
use leasehold_core::engine::{Batch, Reply, Standing};
use leasehold_core::{Claim, Name, Result};
use redis::Value;

use crate::connection::replicas::{Patience, Written};
use crate::state::Inner;
use crate::{error, wire};

impl Inner {
    /// Joins these claims concurrently. With `is_try`, a claim that cannot be granted at once is refused instead of
    /// queued.
    pub(crate) fn join(self: &Arc<Self>, claims: &[Claim], is_try: bool) -> Reply<Standing> {
        let (inner, claims) = (Arc::clone(self), Batch::from(claims));
        Reply::new(async move {
            // A pause can begin while the joins wait for a connection.
            if (inner.connection.shared.may_be_paused() || !inner.connection.is_connected())
                && let Err(error) =
                    Box::pin(inner.enforce_pause(claims.iter().map(|claim| claim.name.clone()).collect()))
                        .await
            {
                return Batch::from_elem(Err(error), claims.len()).into();
            }
            let resent = AtomicBool::new(false);
            let results = match &claims[..] {
                [claim] => Batch::from_buf([inner.join_one(claim, is_try, true, &resent).await]),
                claims => join_all(claims.iter().map(|claim| inner.join_one(claim, is_try, false, &resent)))
                    .await
                    .into(),
            };
            Answers { results, resent: resent.into_inner() }
        })
        .passive(true)
    }

    async fn enforce_pause(&self, names: Vec<Name>) -> Result<()> {
        let (session, shared) = (self.connection.session().await?, &self.connection.shared);
        if shared.may_be_paused() { shared.enforce_pause(&session, &names).await } else { Ok(()) }
    }

    /// Joins one claim. `single` is whether the caller passed only this claim. If it passed several, they all use the
    /// general script. With different scripts, a claim could overtake an earlier one that has to be resent because the
    /// server lacks its script. This sets `resent` if redis-rs may have sent the request twice.
    async fn join_one(
        self: &Arc<Self>,
        claim: &Claim,
        is_try: bool,
        single: bool,
        resent: &AtomicBool,
    ) -> Result<Standing> {
        let lock_key = self.lock_key(claim.name.as_str());
        if lock_key.is_reserved() {
            return Err(error::reserved_key(&lock_key.key));
        }
        if is_try {
            // The try removes the claim if it is waiting, so a local handoff must no longer rely on the claim's position.
            self.connection.shared.handoff.gone(claim.id);
        }
        let session = self.connection.confirmed_session().await?;
        let sent = self.connection.shared.env.now();
        let resends = session.possible_resends();
        let raised = session.has_raised(lock_key.slot);
        let exclusive = claim.weight == claim.capacity && claim.at_least.is_zero();
        let fast_path = single && exclusive && (is_try || !self.contended_slots.contains(lock_key.slot));
        self.connection.shared.note_proposal(claim.raise);
        let join = wire::Join::new(lock_key, claim, self.connection.shared.inbox_name, is_try, raised);
        let lock_key = &join.lock_key;
        // The batch script raises the counter to the server's clock only for claims that propose no token. So a claim
        // with a proposal is batched only if this connection has already raised the counter.
        let may_batch = fast_path && (raised || claim.raise.is_none());
        let shared = &self.connection.shared;
        if self.fast_path.is_some() {
            self.replicas.absence.count_join(shared, &session);
        }
        // A try or a contended join would often begin a round in vain. In a cluster, the master is not known yet.
        let may_anticipate = !shared.grants_at_once()
            && !is_try
            && self.fast_path.is_none()
            && shared.config.wait_replicas.is_none()
            && session.batcher.in_flight.load(Relaxed) == 0;
        let mut early = None;
        let answer = if may_batch && may_anticipate {
            let anticipate = async { early = self.replicas.anticipate(shared, &session, lock_key.slot) };
            Box::pin(future::join(session.run_batched(self.scripts(), &join), anticipate)).await.0
        } else if may_batch {
            session.run_batched(self.scripts(), &join).await
        } else {
            let script = if fast_path { &self.scripts().join_exclusive } else { &self.scripts().join };
            let cmd = wire::Join::cmd(script, std::slice::from_ref(&join));
            Box::pin(session.run_at(script, &cmd)).await
        };
        if session.possible_resends() != resends {
            resent.store(true, Relaxed);
        }
        let ran = match answer {
            Ok(ran) => ran,
            Err(error) => return Err(Box::pin(self.explain("lock", &session, lock_key, error)).await),
        };
        if !is_try {
            // Uses the server's raw reply, in which an array means that the claim was not granted. The final standing
            // would hide contention, because a local handoff may have granted the claim meanwhile.
            self.contended_slots.set(lock_key.slot, matches!(ran.value, Value::Array(_)));
        }
        let standing = self.apply_reply("lock", &session, (lock_key, claim.id), &ran, (claim.ttl, sent))?;
        if matches!(standing, Standing::Held { .. }) {
            session.set_raised(lock_key.slot);
            if exclusive
                && !self.connection.shared.is_persistent()
                && let Some(claims) = &self.fast_path
            {
                claims.lock().insert(claim.id);
            }
            let (slots, origin) = (&[lock_key.slot], ran.origin.as_ref());
            let written =
                Written { operation: "lock", what: "lock", slots, origin, patience: Patience::Short(early) };
            self.replicate(&session, written).await?;
        }
        self.connection.shared.claims.joined(claim, &standing, (sent, ran.position()));
        Ok(standing)
    }
}
