//! Whether there is no leader. Servers without one close the connection without a word, as if they were not what they are;
//! but they say it to whoever asks in four letters.

use std::io;
use std::net::SocketAddr;

use futures_util::future::join_all;
use leasehold_core::Clock;
use leasehold_core::kit::failover::resolve;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::config::Config;

/// How long a server that runs may take to answer.
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(1);

/// What a server says of itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Says {
    /// It serves, so it leads or has a leader.
    Serves,
    /// It has none.
    Leaderless,
    /// Something else: it may be told not to answer this.
    Nothing,
}

impl Says {
    pub(crate) fn read(answer: &str) -> Self {
        if answer.contains("not currently serving requests") || answer.contains("Mode: read-only") {
            Self::Leaderless
        } else if answer.contains("Mode: ") {
            Self::Serves
        } else {
            Self::Nothing
        }
    }
}

/// Whether there are servers that run, and none of them has a leader.
pub(crate) async fn is_missing(config: &Config, clock: &dyn Clock) -> bool {
    // Who speaks TLS is not asked in the clear.
    if config.tls.is_some() {
        return false;
    }
    let all = join_all(config.servers.iter().map(async |server| {
        let asking = async { ask(&resolve(&server.host, server.port).await?, "srvr").await };
        match clock.in_time(clock.now() + PATIENCE, asking).await {
            Some(Ok(answer)) => Says::read(&answer),
            _ => Says::Nothing,
        }
    }));
    let said = all.await;
    said.contains(&Says::Leaderless) && !said.contains(&Says::Serves)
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
    fn what_servers_say() {
        for (answer, says) in [
            ("This ZooKeeper instance is not currently serving requests\n", Says::Leaderless),
            ("Zookeeper version: 3.8.0\nMode: read-only\nNode count: 5\n", Says::Leaderless),
            ("Zookeeper version: 3.8.0\nMode: follower\nNode count: 5\n", Says::Serves),
            ("Zookeeper version: 3.8.0\nMode: standalone\nNode count: 5\n", Says::Serves),
            ("srvr is not executed because it is not in the whitelist.\n", Says::Nothing),
            ("", Says::Nothing),
        ] {
            assert_eq!(Says::read(answer), says, "{answer}");
        }
    }
}
