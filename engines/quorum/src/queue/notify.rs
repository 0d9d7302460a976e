//! Forwards notifications (`Hint`s) to a waiting claim from the node on which it is queued.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use leasehold_core::engine::{Hint, Hints};
use leasehold_core::{ClaimId, ClaimRef};

use crate::state::shared::Shared;

/// A hint stream that follows a waiting claim when it moves to another node.
struct Watcher {
    shared: Arc<Shared>,
    claim: ClaimId,
    /// The watched node, the claim's id there, and that node's hints.
    source: Option<(usize, ClaimRef, Hints)>,
}

impl Shared {
    pub(crate) fn watch(self: &Arc<Self>, claim: &ClaimRef) -> Hints {
        Box::pin(Watcher { shared: Arc::clone(self), claim: claim.id, source: None })
    }
}

impl Stream for Watcher {
    type Item = Hint;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Hint>> {
        let Self { shared, claim, source } = self.get_mut();
        let waits = shared.claims.with(*claim, |entry| {
            entry.watcher = Some(cx.waker().clone());
            entry.queue.map(|node| (node, entry.key(node)))
        });
        // End the stream once the claim has been removed from the local registry.
        let Some(waits) = waits else { return Poll::Ready(None) };
        let Some((node, key)) = waits else { return Poll::Pending };
        let watched = source.take().filter(|(at, same, _)| *at == node && *same == key);
        let (.., hints) = source.insert(watched.unwrap_or_else(|| {
            let hints = shared.nodes[node].engine.watch(&key);
            (node, key, hints)
        }));
        let Poll::Ready(hint) = hints.poll_next_unpin(cx) else { return Poll::Pending };
        if let Some(Hint::Held(token)) = hint {
            shared.observe_token(token);
            // One node's grant is not a majority, so `Held` must never reach the client. `Look` makes it refresh, which
            // asks the other nodes.
            shared.claims.with(*claim, |entry| entry.is_head = entry.queue == Some(node));
        }
        Poll::Ready(hint.map(|_| Hint::Look))
    }
}
