//! What differs between Unix and Windows.

#[cfg(unix)]
mod tunnel;

use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::url::EngineUrl;

#[cfg(unix)]
pub(crate) use crate::system::tunnel::connect as connect_by_tunnel;

/// The idle time before the first TCP keepalive probe.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(10);
/// Always fails, because the TLS tunnel needs a Unix socket that only this user can reach.
#[cfg(windows)]
pub(crate) async fn connect_by_tunnel(
    _: &mysql_async::Opts,
    _: std::net::SocketAddr,
    _: std::sync::Arc<rustls::ClientConfig>,
) -> mysql_async::Result<mysql_async::Conn> {
    let message = "these TLS certificates cannot be verified on Windows; use `sslmode=verify-full` with certificates of X.509 \
                   version 3, of which the server's names its host, is signed by the CA, and is not itself a CA";
    Err(mysql_async::Error::Other(message.into()))
}

/// The machine's option files, in the order in which they override each other.
pub(crate) fn global_option_files(url: &EngineUrl) -> Vec<PathBuf> {
    if cfg!(unix) {
        return vec!["/etc/my.cnf".into(), "/etc/mysql/my.cnf".into()];
    }
    let directories = url.variable("WINDIR").into_iter().chain([r"C:\".to_owned()]).map(PathBuf::from);
    directories.flat_map(|directory| ["my.ini", "my.cnf"].map(|name| directory.join(name))).collect()
}
