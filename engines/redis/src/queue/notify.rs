//! Makes the server's notification for a waiting claim reach this engine.

use std::sync::Arc;

use futures_util::StreamExt;
use leasehold_core::kit::forward::is_forwarding;
use leasehold_core::{ClaimRef, Hint, Hints};
use redis::Value;

use crate::config::Target;
use crate::state::Inner;
use crate::wire;

impl Inner {
    /// Returns the stream of a waiting claim's notifications. Two cases need a request in the background. In a cluster,
    /// the inbox must be subscribed in the lock's slot. In the lock service, the claim may have joined through another
    /// instance of the service, so its notification must be redirected to this engine's inbox.
    pub(crate) fn watch(self: &Arc<Self>, claim: &ClaimRef) -> Hints {
        let shared = &self.connection.shared;
        let state = Arc::clone(shared);
        let checked = move |hint| if state.grants_at_once() { hint } else { Hint::Look };
        let hints = Box::pin(shared.inbox.watch(claim.id).map(checked));
        let subscribes = matches!(self.config().target, Target::Cluster(_));
        let redirects = is_forwarding() && !shared.as_node;
        if !subscribes && !redirects {
            return hints;
        }
        let (inner, id, lock_key) = (Arc::clone(self), claim.id, self.lock_key(claim.name.as_str()));
        shared.runtime.spawn(async move {
            let (shared, script) = (&inner.connection.shared, &inner.scripts().redirect);
            // Errors are ignored here, because the waiter also learns of its grant by polling.
            let Ok(session) = inner.connection.session().await else { return };
            let mut may_have_missed = subscribes && shared.watch_slot(&session, &lock_key).await;
            if redirects {
                let cmd = wire::redirect(script, &lock_key, id, shared.inbox_name);
                may_have_missed |= matches!(session.run(script, &cmd).await, Ok(Value::Int(1)));
            }
            if may_have_missed {
                shared.inbox.deliver(id, Hint::Look);
            }
        });
        hints
    }
}
