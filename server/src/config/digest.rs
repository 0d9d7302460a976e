//! The digest by which a client sees that two replicas have the same engine settings, and skips its test of them.

use leasehold::url::EngineUrl;
use ring::digest::{Context, SHA256};

use super::Config;

/// Parts of a URL that leads to another server on each machine: loopback addresses, sockets, and a missing host.
const LOCAL: [&str; 7] = ["localhost", "127.", "::1", "sock", "unix", "%2f", "///"];

impl Config {
    /// Gives the URL of the engine, or those of all engines of a configuration file. Clients compare a digest of these URLs,
    /// without their secrets, and take a test lock at replicas whose digests differ. Without this call, they always do.
    pub fn set_engine_urls<'a>(&mut self, urls: impl IntoIterator<Item = &'a str>) {
        let mut hash = Context::new(&SHA256);
        let described = urls.into_iter().try_for_each(|url| {
            // Containers can have the same host name and the same path, but different files.
            let text = EngineUrl::parse(url)
                .ok()
                .filter(|url| !url.scheme().starts_with("sqlite"))?
                .without_secrets();
            hash.update(text.as_bytes());
            let text = text.to_ascii_lowercase();
            if LOCAL.iter().any(|part| text.contains(part)) {
                hash.update(nix::unistd::gethostname().ok()?.as_encoded_bytes());
            }
            Some(())
        });
        self.engine_digest = described
            .map(|()| hash.finish().as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect());
    }
}
