//! Resolves and caches the endpoint's IP addresses. The address that most recently served a request is tried first.

use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use leasehold_core::kit::failover::resolve;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Env, Moment};

/// How long the result of a DNS lookup is used while requests succeed.
const CACHED_FOR: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Addresses {
    pub(crate) host: String,
    port: u16,
    cache: Mutex<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    addresses: Vec<SocketAddr>,
    expires: Moment,
}

impl Addresses {
    pub(crate) fn new(host: &str, port: u16) -> Self {
        Self { host: host.to_owned(), port, cache: Mutex::default() }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unpoisoned()
    }

    /// The addresses in the order in which to try them. If a lookup fails, or takes more than a third of the time left, the
    /// previous addresses stay in use: a DNS outage must not stop renewals.
    pub(crate) async fn get(&self, env: &Env, until: Moment) -> io::Result<Vec<SocketAddr>> {
        let now = env.now();
        let until = {
            let mut cache = self.cache();
            if !cache.addresses.is_empty() && now < cache.expires {
                return Ok(cache.addresses.clone());
            }
            // The expiry is extended before the lookup, so that concurrent requests use the cached addresses instead of
            // repeating it.
            cache.expires = now + CACHED_FOR;
            if cache.addresses.is_empty() { until } else { now + until.since(now) / 3 }
        };
        let found = env.clock.in_time(until, resolve(&self.host, self.port)).await;
        let mut cache = self.cache();
        match found.unwrap_or_else(|| Err(io::Error::other("the DNS lookup timed out"))) {
            Ok(found) => {
                let current = cache.addresses.first().copied();
                cache.addresses = found;
                cache.addresses.sort_by_key(|address| Some(*address) != current);
            }
            Err(cause) if cache.addresses.is_empty() => return Err(cause),
            Err(_) => {}
        }
        Ok(cache.addresses.clone())
    }

    /// Makes later requests try this address first.
    pub(crate) fn prefer(&self, served: SocketAddr) {
        self.cache().addresses.sort_by_key(|address| *address != served);
    }

    /// Makes the next request repeat the DNS lookup.
    pub(crate) fn expire(&self) {
        self.cache().expires = Moment::BOOT;
    }

    /// Replaces the result of the lookup.
    #[cfg(test)]
    pub(crate) fn set(&self, addresses: Vec<SocketAddr>) {
        *self.cache() = Cache { addresses, expires: Moment::NEVER };
    }
}
