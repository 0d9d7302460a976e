//! MinIO, for the suite and for fault injection.

use std::io;

use leasehold_testkit::s3::{Kind, S3};

use super::running::Servers;
use super::unreplicated::Unreplicated;

/// Shortens the handoffs between processes.
const POLL: &str = "poll=50ms";

impl Servers for S3 {
    fn url(&self) -> String {
        format!("{}&{POLL}", self.engine_url())
    }
}

/// One MinIO, for fault injection.
pub(super) fn unreplicated() -> io::Result<Unreplicated<S3>> {
    let url = |store: &S3, proxy| Ok(format!("{}&{POLL}", store.engine_url_at(proxy)));
    Unreplicated::new(S3::start_kind(Kind::Minio)?, |store| vec![store], url)
}
