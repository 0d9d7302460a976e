//! Detects etcd versions with known faults that can admit two holders.

use leasehold_core::examine::{Finding, Severity};

/// The first release of each series in which a stalled leader checks that it still leads, the renewal of a revoked lease is not
/// confirmed, and a paused member returns no outdated data.
const FIRST_FIXED: [(u32, u32, u32); 3] = [(3, 4, 42), (3, 5, 28), (3, 6, 9)];
const REMEDY: &str = "use 3.4.42, 3.5.28, 3.6.9 or later";

/// Warns if `version` lacks one of the fixes.
pub(crate) fn check(version: &str) -> Finding {
    let Some(parts) = parts(version) else {
        let message = format!("cannot tell whether the version `{version}` has known faults");
        return Finding::new("version", Severity::Unknown, message, REMEDY);
    };
    let series = FIRST_FIXED.iter().find(|first| (first.0, first.1) == (parts.0, parts.1));
    if parts >= *series.unwrap_or(&FIRST_FIXED[2]) {
        return Finding::fine("version", format!("etcd {version} has the fixes for stalled members"));
    }
    let message =
        format!("etcd {version} has known faults, by which a stalled member can give a lock two holders");
    Finding::new("version", Severity::Warning, message, REMEDY)
}

/// Parses a version such as `3.5.13` or `3.6.0-rc.1`.
fn parts(version: &str) -> Option<(u32, u32, u32)> {
    let release = version.split(['-', '+']).next()?;
    let mut parts = release.split('.').map(str::parse);
    Some((parts.next()?.ok()?, parts.next()?.ok()?, parts.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions() {
        let warning = |version| check(version).warning();
        for fixed in ["3.4.42", "3.5.28", "3.5.28+dirty", "3.6.9", "3.7.0-rc.1", "3.10.2", "4.0.0"] {
            assert_eq!(warning(fixed), None);
        }
        for faulty in ["3.4.23", "3.4.41", "3.5.27", "3.6.8", "3.3.27", "2.3.8"] {
            assert!(warning(faulty).is_some(), "{faulty}");
        }
        for unreadable in ["", "3.x", "Not provided"] {
            assert_eq!(check(unreadable).severity, Severity::Unknown, "{unreadable}");
        }
        insta::assert_snapshot!(warning("3.4.23").unwrap());
    }
}
