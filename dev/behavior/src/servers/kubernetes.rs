//! The Kubernetes API server, for the suite and for fault injection.

use std::io;

use leasehold_testkit::kubernetes::Kubernetes;

use super::running::Servers;
use super::unreplicated::Unreplicated;

impl Servers for Kubernetes {
    /// Under chaos, a test holds 46 locks with a TTL of 5 s. Their renewals alone exceed the default rate.
    fn url(&self) -> String {
        format!("{}&rate=100", self.url())
    }
}

/// An API server and its etcd, for fault injection.
pub(super) fn unreplicated() -> io::Result<Unreplicated<Kubernetes>> {
    let cluster = Kubernetes::builder().durable().start()?;
    Unreplicated::new(cluster, |cluster| vec![cluster, cluster.etcd()], Kubernetes::url_via)
}
