//! What 05e0205 added to `leasehold-bench`.

use leasehold_bench::Site;

// leasehold_bench

methods!(['a] Site<'a> {
    fn prefix(&self) -> String;
});

// leasehold_bench::floor

functions!(leasehold_bench::floor {
    fn etcd_member(site: &Site<'_>) -> Option<String>;
});
