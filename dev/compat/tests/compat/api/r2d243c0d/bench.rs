//! What 2d243c0d added to `leasehold-bench`.

use std::fmt::Debug;

use leasehold_bench::Site;
use leasehold_bench::floor::Connections;
use leasehold_core::Result;

// leasehold_bench::floor

implements!(Connections: Debug + Send + Sync + Unpin);
methods!(Connections {
    async fn open(site: &Site<'_>) -> Result<Connections>;
    async fn count(&mut self) -> Result<Option<u64>>;
});
