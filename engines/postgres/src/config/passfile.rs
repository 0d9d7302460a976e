//! libpq's password file, `~/.pgpass`: lines of `HOST:PORT:DATABASE:USER:PASSWORD`.

use std::path::Path;
use std::{fs, io};

use leasehold_core::text::{self, FILE_BYTES_MAX};

/// Reads a password file. As in libpq, it must be a regular file that only its owner can access.
pub(crate) fn read(file: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(file)?;
    if !metadata.is_file() {
        return Err(io::Error::new(io::ErrorKind::IsADirectory, "it is not a regular file"));
    }
    if leasehold_core::system::mode(&metadata).is_some_and(|mode| mode & 0o077 != 0) {
        return Err(io::Error::other("its group or others have access; run `chmod 600` on it"));
    }
    text::read(file, FILE_BYTES_MAX).map(String::into_bytes)
}

/// The password of the first line that matches one of `hosts`, and the port, database and user in `login`.
pub(crate) fn find(contents: &[u8], hosts: &[&str], login: [&str; 3]) -> Option<Vec<u8>> {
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
