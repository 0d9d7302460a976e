//! Compares the server's version with a required one.

/// The text that MariaDB includes in its version string.
pub(super) const MARIADB: &str = "MariaDB";

/// Whether `version` is older than `mariadb` on a MariaDB server, or older than `mysql` on any other.
pub(crate) fn is_before(version: &str, mariadb: (u32, u32, u32), mysql: (u32, u32, u32)) -> bool {
    let mut numbers = version.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().unwrap_or(0u32));
    let mut next = || numbers.next().unwrap_or_default();
    let version_of = (next(), next(), next());
    version_of < if version.contains(MARIADB) { mariadb } else { mysql }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_servers_are_recognized_by_their_version() {
        for old in ["5.7.44-log", "8.0.0-dmr", "10.5.29-MariaDB-1", "5.5.68-MariaDB"] {
            assert!(is_before(old, (10, 6, 0), (8, 0, 4)), "{old}");
        }
        for new in
            ["8.0.4", "8.4.7", "9.5.0", "10.6.0-MariaDB", "10.11.19-MariaDB-0+deb12u1", "12.1.2-MariaDB-log"]
        {
            assert!(!is_before(new, (10, 6, 0), (8, 0, 4)), "{new}");
        }
    }
}
