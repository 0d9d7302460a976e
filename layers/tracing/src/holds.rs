//! The spans of the locks that are held, so that the driver's logs belong to the holder's trace.

use std::collections::HashMap;
use std::sync::{Mutex, OnceLock};

use leasehold_core::ClaimId;
use leasehold_core::sync::Unpoisoned;
use tracing::Span;

/// Unset until the first span is enabled, so that no mutex is locked while all spans are filtered out.
#[derive(Debug, Default)]
pub(crate) struct HoldSpans(OnceLock<Mutex<HashMap<ClaimId, Span>>>);

impl HoldSpans {
    pub(crate) fn insert(&self, claim: ClaimId, span: Span) {
        if !span.is_disabled() {
            self.0.get_or_init(Mutex::default).lock().unpoisoned().insert(claim, span);
        }
    }

    pub(crate) fn get(&self, claim: ClaimId) -> Span {
        self.0
            .get()
            .and_then(|spans| spans.lock().unpoisoned().get(&claim).cloned())
            .unwrap_or_else(Span::none)
    }

    /// Removes a span and records its outcome. It closes when the result is dropped.
    pub(crate) fn end(&self, claim: ClaimId, outcome: &str) -> Span {
        let span = self
            .0
            .get()
            .and_then(|spans| spans.lock().unpoisoned().remove(&claim))
            .unwrap_or_else(Span::none);
        span.record("outcome", outcome);
        span
    }
}
