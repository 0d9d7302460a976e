//! The addresses that the client library gets for a session.
//!
//! The library tries them in random order, one at a time, and keeps the list for reconnecting. Each silent address
//! costs a full timeout. For a host name, the library uses only the first IP address that accepts a connection.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use leasehold_core::Env;
use leasehold_core::kit::failover::resolve;
use zookeeper_client::{Connector, Error as Cause};

use crate::config::{Address, Config};
use crate::spawner;

/// How long to wait for DNS. After that, the library resolves the name by itself.
const LOOKUP_MAX: Duration = Duration::from_millis(500);
/// How long to wait for the remaining probes after one has reached a working server.
const PROBE_GRACE: Duration = Duration::from_millis(250);

/// The configured servers, and the IP addresses of each name that has several.
pub(crate) async fn all(config: &Config, env: &Env) -> Vec<String> {
    if config.tls.is_some() {
        // The library checks the certificate against the host that it is given, so that must be the name.
        return config.servers.iter().map(|server| format!("tcp+tls://{server}")).collect();
    }
    let expanded = join_all(config.servers.iter().map(async |server| {
        let found = env.clock.in_time(env.now() + LOOKUP_MAX, resolve(&server.host, server.port)).await;
        expand(server, found.into_iter().flatten().flatten().map(|address| address.ip()).collect())
    }));
    expanded.await.concat()
}

/// Lists the server's IP addresses if it has several, and always its name, which may resolve differently later.
fn expand(server: &Address, mut ips: Vec<IpAddr>) -> Vec<String> {
    if ips.len() == 1 {
        ips.clear();
    }
    let numeric = ips.iter().map(|ip| Address { host: ip.to_string(), port: server.port });
    numeric.chain([server.clone()]).map(|address| format!("tcp://{address}")).collect()
}

/// Probes all addresses at once with `connector`, and returns those that answer no later than [`PROBE_GRACE`] after the
/// first working server.
///
/// An address that refuses the connection is kept: trying it costs no time, and its server may come back.
pub(crate) async fn without_silent(addresses: &[String], connector: Connector, env: &Env) -> Vec<String> {
    let connector = connector.with_fail_eagerly();
    let probe = async |address: &String| {
        (address.clone(), spawner::connect(connector.clone(), address).await.map(drop))
    };
    let mut probes: FuturesUnordered<_> = addresses.iter().map(probe).collect();
    let mut answered = Vec::new();
    while let Some((address, result)) = probes.next().await {
        answered.push(address);
        if matches!(result, Ok(()) | Err(Cause::AuthFailed)) {
            break;
        }
    }
    let rest = probes.take_until(env.clock.sleep_until(env.now() + PROBE_GRACE));
    answered.extend(rest.map(|(address, _)| address).collect::<Vec<_>>().await);
    answered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_several_addresses_stands_for_each_of_them() {
        let server = Address { host: "zk".to_owned(), port: 7 };
        let of = |ips: &[&str]| expand(&server, ips.iter().map(|ip| ip.parse().unwrap()).collect());
        assert_eq!([of(&[]), of(&["127.0.0.1"])], [["tcp://zk:7"]; 2]);
        assert_eq!(of(&["127.0.0.1", "::1"]), ["tcp://127.0.0.1:7", "tcp://[::1]:7", "tcp://zk:7"]);
    }
}
