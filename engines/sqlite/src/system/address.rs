//! Reaches a Unix socket whose path is too long for a socket address.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use leasehold_core::clock::{Rng, SystemRng};

/// The longest path that fits into a socket address on macOS. Linux allows 107 bytes.
const ADDRESS_MAX: usize = 103;

/// On Linux, returns a short `/proc/self/fd` alias of `directory`. On other systems and in unit tests, returns
/// `path`.
pub(super) fn short_path(directory: &File, path: &Path) -> PathBuf {
    if cfg!(all(target_os = "linux", not(test))) {
        format!("/proc/self/fd/{}", directory.as_raw_fd()).into()
    } else {
        path.into()
    }
}

/// Calls `call` with an address for the socket at the absolute `path`. If `path` is too long for a socket address, the
/// address goes through a temporary symbolic link to the socket's directory.
///
/// The link exists only during the call, because a long-lived link would be left behind by a killed process, and could
/// vanish whenever the system cleans `/tmp`.
pub(super) fn with_address<T>(path: &Path, call: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let is_long = path.as_os_str().len() > ADDRESS_MAX;
    let (true, Some(directory), Some(name)) = (is_long, path.parent(), path.file_name()) else {
        return call(path);
    };
    let link_in = |parent: PathBuf| {
        let link = parent.join(format!("leasehold-{:016x}", SystemRng.next() as u64));
        symlink(directory, &link).map(|()| link)
    };
    let link = link_in("/tmp".into()).or_else(|_| link_in(std::env::temp_dir())).map_err(|cause| {
        io::Error::other(format!(
            "the path is too long for a socket, and no link to it can be created ({cause}); set `TMPDIR` to a writable directory \
             with a short path"
        ))
    })?;
    let result = call(&link.join(name));
    let _ = fs::remove_file(link);
    result
}

#[cfg(test)]
mod tests {
    use leasehold_core::Env;

    use super::*;
    use crate::connection::paths::Paths;
    use crate::system::{bind, is_open};
    use crate::{Config, Sqlite};

    #[test]
    fn only_long_paths_get_a_link_which_a_failure_removes() {
        for length in [103, 104] {
            let path = PathBuf::from(format!("/{}/s", "d".repeat(length - 3)));
            let mut used = PathBuf::new();
            let refuse = |address: &Path| {
                used = address.into();
                Err::<(), _>(io::ErrorKind::ConnectionRefused.into())
            };
            assert_eq!(with_address(&path, refuse).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
            assert_eq!(used == path, length == 103);
            assert!(used.as_os_str().len() < 104 && !used.parent().unwrap().is_symlink(), "{used:?}");
        }
    }

    #[tokio::test]
    async fn a_database_at_a_long_path_opens_and_has_working_sockets() {
        let directory = tempfile::Builder::new().prefix(&"d".repeat(200)).tempdir().unwrap();
        let path = directory.path().join("locks.db");
        let _engine = Sqlite::open(Config::new(&path), Env::system()).await.unwrap();
        assert!(is_open(&path));
        let paths = Paths::prepare(&Config::new(&path)).unwrap();
        let (sender, receiver, sockets) = bind(&paths.peers, "s", paths.mode).unwrap();
        sender.send_to(b"grant", &sockets.join("s")).unwrap();
        assert_eq!(receiver.recv(&mut [0; 8]).await.unwrap(), 5);
    }
}
