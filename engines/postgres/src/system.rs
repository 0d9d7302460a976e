//! What differs between Unix and Windows: sockets, and the locations of libpq's files.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};

use leasehold_core::url::EngineUrl;
use tokio::net::TcpStream;
use tokio_postgres::config::{Config, Host};
use tokio_util::either::Either;

/// libpq's default socket directories: the first on Debian and Red Hat, and the second elsewhere. In a password file,
/// `localhost` matches them.
pub(crate) const SOCKET_DIRECTORIES: [&str; 2] = ["/var/run/postgresql", "/tmp"];

#[cfg(unix)]
pub(crate) type Socket = Either<TcpStream, tokio::net::UnixStream>;
#[cfg(windows)]
pub(crate) type Socket = Either<TcpStream, tokio::io::Empty>;

/// libpq's default for `PGSYSCONFDIR` is compiled in; this is Debian's.
pub(crate) const CONFIG_DIRECTORY: Option<&str> =
    if cfg!(unix) { Some("/etc/postgresql-common") } else { None };

/// Connects to the server's Unix socket, if it has one.
pub(crate) async fn connect_socket(server: &Config) -> io::Result<Option<Socket>> {
    match server.get_hosts() {
        #[cfg(unix)]
        [Host::Unix(directory)] => {
            let path = directory.join(format!(".s.PGSQL.{}", server.get_ports()[0]));
            Ok(Some(Either::Right(tokio::net::UnixStream::connect(path).await?)))
        }
        _ => Ok(None),
    }
}

pub(crate) fn is_socket(host: &Host) -> bool {
    !matches!(host, Host::Tcp(_))
}

/// The host's name, or the directory of its socket.
pub(crate) fn host_text(host: &Host) -> Cow<'_, str> {
    match host {
        Host::Tcp(name) => name.into(),
        #[cfg(unix)]
        Host::Unix(directory) => directory.to_string_lossy(),
    }
}

pub(crate) fn add_host(server: &mut Config, host: &Host) {
    match host {
        Host::Tcp(name) => server.host(name),
        #[cfg(unix)]
        Host::Unix(directory) => server.host_path(directory),
    };
}

/// Where libpq connects if no host is named.
pub(crate) fn default_host() -> &'static str {
    if cfg!(windows) {
        return "localhost";
    }
    let existing = SOCKET_DIRECTORIES.into_iter().find(|directory| Path::new(directory).is_dir());
    existing.unwrap_or(SOCKET_DIRECTORIES[0])
}

/// The path of one of the user's libpq files. `name` is the file's name in a Unix home directory.
pub(crate) fn home_file(url: &EngineUrl, name: &str) -> Option<PathBuf> {
    if cfg!(unix) {
        return Some(Path::new(&url.variable("HOME")?).join(name));
    }
    let directory = Path::new(&url.variable("APPDATA")?).join("postgresql");
    Some(match name {
        ".postgresql" => directory,
        ".pgpass" => directory.join("pgpass.conf"),
        _ => directory.join(name),
    })
}
