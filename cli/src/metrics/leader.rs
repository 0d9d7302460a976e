//! Whether this process leads, for the thread that answers `/leader`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use leasehold::Term;
use leasehold_core::sync::Unpoisoned;

/// The current term of this process, and a flag that says whether its command is running. `None` while it does not lead.
type Lead = Option<(Term, Arc<AtomicBool>)>;

static LEAD: Mutex<Lead> = Mutex::new(None);
static IS_CANDIDATE: AtomicBool = AtomicBool::new(false);

fn lead() -> MutexGuard<'static, Lead> {
    LEAD.lock().unpoisoned()
}

/// Call this before the endpoint starts.
pub(crate) fn declare_candidate() {
    IS_CANDIDATE.store(true, Ordering::Relaxed);
}

/// Whether this process is a candidate that does not lead.
#[cfg(feature = "metrics")]
pub(super) fn is_standby() -> bool {
    IS_CANDIDATE.load(Ordering::Relaxed) && !is_leading()
}

pub(crate) fn publish(new: Lead) {
    *lead() = new;
}

/// Whether this process is the leader and its command is running. This reads the clock, so the answer is correct immediately
/// after the process was suspended, before any task has run.
#[cfg(feature = "metrics")]
pub(super) fn is_leading() -> bool {
    let lead = lead();
    lead.as_ref().is_some_and(|(term, running)| running.load(Ordering::Relaxed) && term.is_current())
}
