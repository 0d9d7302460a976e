//! Detects an ensemble without a leader. Its servers close client connections without giving a reason, but their
//! replies to the `srvr` command show that the leader is missing.

use std::io;
use std::net::SocketAddr;

use futures_util::future::join_all;
use leasehold_core::Clock;
use leasehold_core::kit::failover::resolve;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::config::Config;

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// A server's state, from its reply to `srvr`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Status {
    /// The server is the leader, or follows one.
    Serving,
    Leaderless,
    /// There was no usable reply, for example because the command is not allowed.
    Unknown,
}

impl Status {
    pub(crate) fn read(answer: &str) -> Self {
        if answer.contains("not currently serving requests") || answer.contains("Mode: read-only") {
            Self::Leaderless
        } else if answer.contains("Mode: ") {
            Self::Serving
        } else {
            Self::Unknown
        }
    }
}

/// Whether the ensemble lacks a leader: at least one server reports that it has none, and no server is serving
/// requests.
pub(crate) async fn is_missing(config: &Config, clock: &dyn Clock) -> bool {
    // The command is sent in plain text, which a TLS port does not accept.
    if config.tls.is_some() {
        return false;
    }
    let all = join_all(config.servers.iter().map(async |server| {
        let asking = async { ask(&resolve(&server.host, server.port).await?, "srvr").await };
        match clock.in_time(clock.now() + TIMEOUT, asking).await {
            Some(Ok(answer)) => Status::read(&answer),
            _ => Status::Unknown,
        }
    }));
    let states = all.await;
    states.contains(&Status::Leaderless) && !states.contains(&Status::Serving)
}

/// Sends a four-letter command to the first address that accepts a connection, and returns the reply.
pub(crate) async fn ask(addresses: &[SocketAddr], command: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(addresses).await?;
    stream.write_all(command.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_to_srvr_are_parsed() {
        for (answer, status) in [
            ("This ZooKeeper instance is not currently serving requests\n", Status::Leaderless),
            ("Zookeeper version: 3.8.0\nMode: read-only\nNode count: 5\n", Status::Leaderless),
            ("Zookeeper version: 3.8.0\nMode: follower\nNode count: 5\n", Status::Serving),
            ("Zookeeper version: 3.8.0\nMode: standalone\nNode count: 5\n", Status::Serving),
            ("srvr is not executed because it is not in the whitelist.\n", Status::Unknown),
            ("", Status::Unknown),
        ] {
            assert_eq!(Status::read(answer), status, "{answer}");
        }
    }
}
