//! libpq's password file, `~/.pgpass`: lines of `HOST:PORT:DATABASE:USER:PASSWORD`.

use std::path::Path;
use std::{fs, io};

use leasehold_core::text::{self, FILE_BYTES_MAX};

use super::Endpoint;
use crate::system;

/// Reads a password file. As in libpq, it must be a regular file that only its owner can access. The result has
/// [`text::INVALID`] in place of invalid bytes.
pub(crate) fn read(file: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(file)?;
    if !metadata.is_file() {
        return Err(io::Error::new(io::ErrorKind::IsADirectory, "it is not a regular file"));
    }
    if leasehold_core::system::mode(&metadata).is_some_and(|mode| mode & 0o077 != 0) {
        return Err(io::Error::other("its group or others have access; run `chmod 600` on it"));
    }
    text::decode_lossy(&text::read_bytes(file, FILE_BYTES_MAX)?).map(String::into_bytes)
}

/// The password for a login at `endpoint`.
pub(crate) fn password(contents: &[u8], endpoint: &Endpoint, database: &str, user: &str) -> Option<Vec<u8>> {
    let host = &*system::host_text(&endpoint.host);
    let alias = if system::SOCKET_DIRECTORIES.contains(&host) { "localhost" } else { host };
    find(contents, &[host, alias], [&endpoint.port.to_string(), database, user])
}

/// The passwords for the configured servers.
pub(super) fn passwords(contents: &[u8], server: &tokio_postgres::Config) -> Vec<Vec<u8>> {
    let user = server.get_user().unwrap_or_default();
    let database = server.get_dbname().unwrap_or(user);
    Endpoint::all(server).iter().filter_map(|endpoint| password(contents, endpoint, database, user)).collect()
}

/// The password of the first line that matches one of `hosts`, and the port, database and user in `login`.
fn find(contents: &[u8], hosts: &[&str], login: [&str; 3]) -> Option<Vec<u8>> {
    let mut lines = contents.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
    lines.find_map(|line| {
        let mut rest = line;
        for accepted in [hosts, &login[..1], &login[1..2], &login[2..]] {
            let (value, next) = field(rest);
            if !rest.starts_with(b"*:") && !accepted.iter().any(|text| text.as_bytes() == value) {
                return None;
            }
            rest = next?;
        }
        Some(field(rest).0)
    })
}

/// The first field without its backslash escapes, and what follows its colon.
fn field(line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let (mut value, mut bytes) = (Vec::new(), line.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => return (value, Some(bytes.as_slice())),
            b'\\' => value.push(*bytes.next().unwrap_or(byte)),
            _ => value.push(*byte),
        }
    }
    (value, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_gives_the_password() {
        for (contents, expected) in [
            ("h:5432:db:me:one\nh:5432:db:me:two", Some("one")),
            ("other:*:*:*:no\nh:5433:*:*:no\n*:*:other:*:no\n*:*:*:you:no\n*:*:*:*:any", Some("any")),
            ("#h:*:*:*:no\n\nh:*:*:*:last\n", Some("last")),
            (r"\:\:1:*:*:*:a\:b\\c:comment", Some(r"a:b\c")),
            (r"\*:*:*:*:no", None),
            ("h:5432:db:me", None),
        ] {
            let found = find(contents.as_bytes(), &["h", "::1"], ["5432", "db", "me"]);
            assert_eq!(found.as_deref(), expected.map(str::as_bytes), "{contents}");
        }
    }
}
