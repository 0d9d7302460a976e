//! x

use std::sync::Arc;

use futures_util::future::join_all;
use leasehold_core::engine::{Batch, Reply, Standing};
use leasehold_core::{Claim, Result};
use redis::Value;

use crate::state::Inner;
use crate::{error, wire};

impl Inner {
    pub(crate) fn join(self: &Arc<Self>, claims: &[Claim], is_try: bool) -> Reply<Standing> {
        let (inner, claims) = (Arc::clone(self), Batch::from(claims));
        Reply::later(async move {
            match &claims[..] {
                [claim] => Batch::from_buf([inner.join_one(claim, is_try, true).await]),
                claims => {
                    join_all(claims.iter().map(|claim| inner.join_one(claim, is_try, false))).await.into()
                }
            }
        })
        .passive(self.is_passive())
    }

    /// `single` is whether the claim is the only one of its request. Several claims all use the same script, because one could
    /// overtake another whose script the server has not loaded yet.
    async fn join_one(self: &Arc<Self>, claim: &Claim, is_try: bool, single: bool) -> Result<Standing> {
        let lock_key = self.lock_key(claim.name.as_str());
        if lock_key.is_our_own() {
            return Err(error::our_own_key(&lock_key.key));
        }
        let session = self.connection.confirmed_session().await?;
        let raised = session.has_raised(lock_key.slot);
        let all = claim.weight == claim.capacity && claim.at_least.is_zero();
        let fast_path = single && all && (is_try || !self.busy.has(lock_key.slot));
        self.connection.shared.note_proposal(claim.raise);
        let join = wire::Join::new(lock_key, claim, self.connection.shared.inbox_name, is_try, raised);
        let lock_key = &join.lock_key;
        // A batch raises the counter to the clock only for claims that propose no token.
        let may_batch = fast_path && (raised || claim.raise.is_none());
        let answer = if may_batch && session.replicated.is_none() {
            session.run_batched(self.scripts, &join).await.map(|value| (value, 0))
        } else {
            let script = if fast_path { &self.scripts.join_all } else { &self.scripts.join };
            let cmd = wire::Join::cmd(script, std::slice::from_ref(&join));
            Box::pin(self.run_held(&session, script, &cmd)).await
        };
        let (value, short) = match answer {
            Ok(answer) => answer,
            Err(error) => return Err(Box::pin(self.explain("lock", &session, lock_key, error)).await),
        };
        if !is_try {
            // The server's answer decides, because a claim that a local handoff has granted meanwhile had to wait too.
            self.busy.set(lock_key.slot, matches!(value, Value::Array(_)));
        }
        let standing =
            self.apply_reply("lock", &session, (lock_key, claim.id), &value, (claim.ttl, short))?;
        if matches!(standing, Standing::Held { .. }) {
            session.set_raised(lock_key.slot);
            if all && let Some(alone) = &self.alone {
                alone.lock().insert(claim.id);
            }
        }
        Ok(standing)
    }
}
