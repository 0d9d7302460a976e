//! What 05e0205 added to `leasehold-fence`.

use std::time::Duration;

use leasehold_core::{Lease, Mode};
use leasehold_fence::Sequencer;
use leasehold_fence::etcd::Entered;
use leasehold_fence::file::Fence;
use leasehold_fence::tower::FenceLayer;

// leasehold_fence

methods!(Sequencer {
    fn from_lease(lease: &Lease, mode: Mode) -> Sequencer;
    fn ancestors(&self) -> &[Sequencer];
});

// leasehold_fence::etcd

methods!([C] Entered<C> {
    fn ancestors(&self) -> impl Iterator<Item = (&[u8], i64)>;
});

// leasehold_fence::file

methods!(Fence {
    fn timeout(self, timeout: Duration) -> Fence;
});

// leasehold_fence::tower

methods!(FenceLayer {
    fn hierarchy(self, root: &str) -> FenceLayer;
    fn grace(self, grace: Duration) -> FenceLayer;
});
