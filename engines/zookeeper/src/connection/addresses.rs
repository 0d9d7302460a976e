//! Builds the list of addresses that is passed to the client library for a session.
//!
//! The library tries the addresses one at a time, in random order, and keeps the list for reconnecting. Each address
//! that does not respond costs a full timeout. For a host name, the library uses only the first IP address that accepts
//! a connection.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use leasehold_core::kit::dns;
use leasehold_core::kit::failover::resolve;
use leasehold_core::{Env, Moment};
use zookeeper_client::{Connector, Error as Cause};

use crate::config::{Address, Config};
use crate::connection::spawner;

/// How long to wait for the other host names once the first is resolved. Names that take longer are passed on
/// unresolved, and the library resolves them itself.
const LOOKUP_MAX: Duration = Duration::from_millis(500);
/// How long to wait for the remaining probes after one has reached a working server.
const PROBE_GRACE: Duration = Duration::from_millis(250);

/// The addresses of the configured servers. Without TLS, a host name with several IP addresses adds each of them.
pub(crate) async fn all(config: &Config, env: &Env, mut until: Moment) -> Vec<String> {
    let look_up = |nth: usize| async move { (nth, resolve(&config.servers[nth].host, 0).await) };
    let mut lookups: FuturesUnordered<_> = (0..config.servers.len()).map(look_up).collect();
    if config.tls.is_some() {
        // Pass only the host names, because the library checks the certificate against the host that it is given. The
        // lookups are started but not awaited, so that a later timeout error can report a slow DNS lookup as its cause.
        lookups.count().now_or_never();
        return config.servers.iter().map(|server| format!("tcp+tls://{server}")).collect();
    }
    let mut expanded: Vec<_> = config.servers.iter().map(|server| expand(server, &[], false)).collect();
    while let Some(Some((nth, found))) = env.clock.in_time(until, lookups.next()).await {
        let (server, Ok(found)) = (&config.servers[nth], found) else { continue };
        expanded[nth] = expand(server, &found, dns::slow_host(&server.host).is_some());
        until = until.min(env.now() + LOOKUP_MAX);
    }
    expanded.concat()
}

/// Lists the server's IP addresses if it has several, followed by its name, which may resolve differently later. If
/// resolving the name is slow, lists only the IP addresses, because the library's own lookup would time out.
fn expand(server: &Address, found: &[SocketAddr], is_slow: bool) -> Vec<String> {
    let found = found.iter().filter(|_| is_slow || found.len() > 1);
    let numeric = found.map(|address| Address { host: address.ip().to_string(), port: server.port });
    numeric.chain((!is_slow).then(|| server.clone())).map(|address| format!("tcp://{address}")).collect()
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
    fn a_host_name_expands_to_all_its_addresses() {
        let server = Address { host: "zk".to_owned(), port: 7 };
        let found = ["127.0.0.1:0", "[::1]:0"].map(|address| address.parse().unwrap());
        assert_eq!([0, 1].map(|count| expand(&server, &found[..count], false)), [["tcp://zk:7"]; 2]);
        assert_eq!(expand(&server, &found, false), ["tcp://127.0.0.1:7", "tcp://[::1]:7", "tcp://zk:7"]);
        assert_eq!(expand(&server, &found[..1], true), ["tcp://127.0.0.1:7"]);
    }
}
