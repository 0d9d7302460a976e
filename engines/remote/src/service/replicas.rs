//! Refuses replicas that provably do not share an engine, as when each was started without its engine setting.
//!
//! Different settings prove nothing, because they may lead to the same server. They only start a test, and the proof is that two
//! replicas have granted one lock at the same time. A replica that fails or is late is left out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Error, ErrorKind, Result};
use serde_json::{Value, json};

use crate::connection::call::Call;
use crate::connection::replica::{Replica, ResponseBody};
use crate::connection::transport::Transport;
use crate::wire;

/// How long a silent replica delays connecting.
const INFO_TIMEOUT: Duration = Duration::from_secs(1);
/// How long each request for a test lock may take.
const TEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How many names the test lock can have. Clients that connect together rarely meet, and engines that keep a record of each name keep few.
const TEST_NAMES: u128 = 256;

/// One comparison. It has connections of its own.
pub(super) struct Comparison<'a> {
    transport: &'a Transport,
    any: Replica,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(transport: &'a Arc<Transport>) -> Self {
        Self { transport, any: Replica::new(transport, String::new(), 0) }
    }

    /// The descriptions of the replicas by their addresses, except for the first address, which connecting asks anyway.
    pub(super) async fn describe_others(&self) -> BTreeMap<usize, wire::Info> {
        let others = (1..self.transport.addresses.len()).map(async |address| {
            Some((address, self.ask(address, Call::get("connect", "/v1/info"), INFO_TIMEOUT).await?))
        });
        join_all(others).await.into_iter().flatten().collect()
    }

    /// Fails if two of these replicas grant the same lock.
    pub(super) async fn check(&self, replicas: &BTreeMap<usize, wire::Info>) -> Result<()> {
        let mut digests = BTreeSet::new();
        let mut distinct: Vec<_> = replicas.iter().collect();
        distinct.retain(|(_, info)| {
            info.rights.iter().any(|right| right == "lock")
                && info.engine_digest.as_ref().is_none_or(|digest| digests.insert(digest))
        });
        if distinct.len() < 2 {
            return Ok(());
        }
        let addresses: Vec<_> = distinct.iter().map(|(address, _)| **address).collect();
        let unique = format!("leasehold-replicas-{}", self.transport.env.rng.next() % TEST_NAMES);
        let names: BTreeSet<_> = distinct.iter().flat_map(|(_, info)| test_names(info, &unique)).collect();
        for holders in join_all(names.iter().map(|name| self.holders(name, &addresses))).await {
            if let [one, other, ..] = holders[..] {
                let [one, other] = [one, other].map(|at| {
                    format!("{} (`{}`)", self.transport.addresses[at], replicas[&at].engine.engine)
                });
                let message = format!(
                    "the replicas {one} and {other} do not share an engine: both granted the same test lock; start every \
                     replica with the same engine, which the first line of its log names"
                );
                return Err(Error::new(ErrorKind::InvalidInput, "connect", message));
            }
        }
        Ok(())
    }

    /// Tries a mutex at all addresses, and returns those that held it at the same time, if there are several. The renewals show
    /// that no hold had ended before the last one began.
    async fn holders(&self, name: &str, addresses: &[usize]) -> Vec<usize> {
        let post = async |address, path, body: Value| -> Option<Value> {
            self.ask(address, Call::post("connect", path, &body), TEST_TIMEOUT).await
        };
        let tries = addresses.iter().map(async |&address| {
            Some((address, post(address, "/v1/acquire", json!({"name": name, "fenced": true})).await?))
        });
        let grants: Vec<_> = join_all(tries).await.into_iter().flatten().collect();
        let ends = grants.iter().map(async |(address, held)| {
            let (key, home) = (&held["key"], &held["home"]);
            let renewal = json!({"name": name, "key": key, "home": home, "token": held["token"], "ttl_ms": held["ttl_ms"]});
            let overlaps = grants.len() > 1 && post(*address, "/v1/renew", renewal).await.is_some();
            // If the release fails, the lock expires.
            post(*address, "/v1/release", json!({"name": name, "key": key, "home": home})).await;
            overlaps.then_some(*address)
        });
        join_all(ends).await.into_iter().flatten().collect()
    }

    async fn ask<T: ResponseBody>(&self, address: usize, call: Call, timeout: Duration) -> Option<T> {
        let env = &self.transport.env;
        env.clock.in_time(env.now() + timeout, self.any.request_at(address, &call)).await?.ok()
    }
}

/// Names that contain `unique` and that the caller may lock: one under its first prefix, and one for each route.
fn test_names(info: &wire::Info, unique: &str) -> impl Iterator<Item = String> {
    let routed = info.routes.iter().map(move |route| route.pattern.replace("**", "*").replace('*', unique));
    let names = routed.chain(info.prefixes.first().map(|prefix| format!("{prefix}{unique}")));
    names.filter(move |name| {
        name.contains(unique) && info.prefixes.iter().any(|prefix| name.starts_with(prefix))
    })
}
