//! What differs between Unix and Windows.

use std::io;
use std::path::Path;

#[cfg(unix)]
pub(crate) async fn connect_socket(path: &Path) -> io::Result<tokio::net::UnixStream> {
    tokio::net::UnixStream::connect(path).await
}

/// Never called, because a configuration with a Unix socket is refused earlier on Windows.
#[cfg(windows)]
pub(crate) async fn connect_socket(_: &Path) -> io::Result<tokio::net::TcpStream> {
    Err(io::ErrorKind::Unsupported.into())
}
