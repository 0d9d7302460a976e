//! The spans of the locks that are held, so that the driver's logs belong to the holder's trace.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use leasehold_core::ClaimId;
use tracing::Span;

/// Unset until the first span is enabled, so that no mutex is locked while all spans are filtered out.
#[derive(Debug, Default)]
pub(crate) struct HoldSpans(OnceLock<Mutex<HashMap<ClaimId, Span>>>);

impl HoldSpans {
    pub(crate) fn insert(&self, claim: ClaimId, span: Span) {
        if !span.is_disabled() {
            lock(self.0.get_or_init(Mutex::default)).insert(claim, span);
        }
    }

    pub(crate) fn get(&self, claim: ClaimId) -> Span {
        self.0.get().and_then(|spans| lock(spans).get(&claim).cloned()).unwrap_or_else(Span::none)
    }

    /// Removes a span and records its outcome. It closes when the result is dropped.
    pub(crate) fn end(&self, claim: ClaimId, outcome: &str) -> Span {
        let span = self.0.get().and_then(|spans| lock(spans).remove(&claim)).unwrap_or_else(Span::none);
        span.record("outcome", outcome);
        span
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
