//! The addresses that `--listen` and `--metrics` take.

use std::net::SocketAddr;

/// Parses `IP:PORT`, `localhost:PORT`, or `:PORT` for all interfaces.
pub(crate) fn parse(text: &str) -> Option<SocketAddr> {
    match text.rsplit_once(':') {
        Some(("", port)) => format!("0.0.0.0:{port}").parse().ok(),
        Some(("localhost", port)) => format!("127.0.0.1:{port}").parse().ok(),
        _ => text.parse().ok(),
    }
}
