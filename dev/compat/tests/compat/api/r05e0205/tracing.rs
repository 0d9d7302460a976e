//! The public API of `leasehold-tracing` at 05e0205.

use std::fmt::Debug;

use leasehold_core::observe::Observer;
use leasehold_tracing::Tracing;

use super::AutoTraits;

// leasehold_tracing

implements!(Tracing: Debug + Default + Observer + AutoTraits);
methods!(Tracing {
    fn new() -> Tracing;
    fn log_fence_refusals();
});
