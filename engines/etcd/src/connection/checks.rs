//! Turns the status that a cluster reports into findings, without I/O. Connecting and `doctor` share these checks.

use leasehold_core::Error;
use leasehold_core::examine::{Finding, Severity};

use crate::wire::messages::{ListedMember, StatusResponse};

/// The default of `--quota-backend-bytes`.
const QUOTA_DEFAULT: u64 = 2 << 30;
/// The share of the quota, in percent, from which the database counts as nearly full.
const NEARLY_FULL: u64 = 80;

/// The finding for a check whose request failed.
pub(crate) fn unknown(check: &'static str, what: &str, error: &Error) -> Finding {
    if error.kind() == leasehold_core::ErrorKind::Denied {
        let message = format!("this user may not check {what}");
        return Finding::new(check, Severity::Unknown, message, "check once as a user with the role `root`");
    }
    Finding::new(
        check,
        Severity::Unknown,
        format!("cannot check {what} ({error})"),
        "check again once that is resolved",
    )
}

/// The number of voting members; `None` if a gRPC proxy lists only itself.
pub(crate) fn voters(members: &[ListedMember]) -> Option<usize> {
    members
        .iter()
        .any(|member| member.id != 0)
        .then(|| members.iter().filter(|member| !member.is_learner).count())
}

/// Reports the size of the cluster, and warns if it has one member or a proxy hides them. Takes the result of
/// [`voters`].
pub(crate) fn size(voters: Result<Option<usize>, &Error>) -> Finding {
    const CHECK: &str = "replication";
    match voters {
        Ok(None) => Finding::new(
            "pooler",
            Severity::Warning,
            "a gRPC proxy hides the members, so a single one is assumed, and it delays heartbeats",
            "connect directly, or use a TTL of 10 s or more",
        ),
        Ok(Some(1)) => {
            let message = "the cluster has only one member, so locks are unavailable while it is down";
            Finding::new(CHECK, Severity::Warning, message, "run three members")
        }
        Ok(Some(count)) => Finding::fine(CHECK, format!("the cluster has {count} voting members")),
        Err(error) => {
            let message = format!("cannot list the members, so a single one is assumed: {error}");
            Finding::new(CHECK, Severity::Unknown, message, "check with `etcdctl member list` as `root`")
        }
    }
}

/// Checks that locks stay available if one member fails, given that the URL reaches `serving` of the `voters`.
/// `has_aliases` is true if one member answered at several addresses.
pub(crate) fn tolerance(serving: usize, voters: usize, has_aliases: bool) -> Finding {
    let found = format!("the URL reaches {serving} of {voters} voting members");
    if serving >= voters && voters > 2 {
        return Finding::fine("replication", format!("{found}, and they have a leader"));
    }
    if has_aliases && voters > 2 {
        let message =
            format!("{found}; one answers at several addresses, so a load balancer may hide the others");
        return Finding::new("replication", Severity::Unknown, message, "check that it reaches all of them");
    }
    let message = format!("{found}, so a single failure may make locks unavailable");
    let remedy = "run three or five members, and name all of them in the URL unless a load balancer does";
    Finding::new("replication", Severity::Warning, message, remedy)
}

/// The alarms and the database size of the member at `address`.
pub(crate) fn limits(address: &str, status: &StatusResponse) -> Finding {
    if !status.errors.is_empty() {
        let message = format!(
            "the member {address} reports `{}`, so it may refuse locks",
            status.errors.join(", ").trim()
        );
        let remedy =
            "see `etcdctl alarm list`; for `NOSPACE`, compact, defragment and run `etcdctl alarm disarm`";
        return Finding::new("limits", Severity::Warning, message, remedy);
    }
    if status.db_size == 0 {
        let message = format!("the member {address} does not report the size of its database");
        return Finding::new(
            "limits",
            Severity::Unknown,
            message,
            "check it against the quota on the server",
        );
    }
    // Members report their quota only from etcd 3.6 on, so assume the default for older ones.
    let (quota, which) = match status.db_size_quota {
        ..=0 => (QUOTA_DEFAULT, "the default"),
        quota => (quota.unsigned_abs(), "its"),
    };
    let size = status.db_size.unsigned_abs();
    let found = format!(
        "the database of the member {address} takes {} MiB of {which} quota of {} MiB",
        size >> 20,
        quota >> 20
    );
    if size.saturating_mul(100) / quota < NEARLY_FULL {
        return Finding::fine("limits", format!("{found}, and there is no alarm"));
    }
    let message = format!("{found}; at the quota, no client can connect or lock");
    Finding::new(
        "limits",
        Severity::Warning,
        message,
        "compact and defragment it, or raise `--quota-backend-bytes`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_size_is_checked_against_the_reported_or_default_quota() {
        let of = |mib: i64, quota: i64| {
            let status = StatusResponse {
                db_size: mib << 20,
                db_size_quota: quota << 20,
                ..StatusResponse::default()
            };
            limits("a", &status).severity
        };
        assert_eq!([of(1600, 0), of(1700, 8192)], [Severity::Fine; 2]);
        assert_eq!([of(1700, 0), of(90, 100)], [Severity::Warning; 2]);
        assert_eq!(of(0, 0), Severity::Unknown);
    }

    #[test]
    fn a_load_balancer_hides_how_many_members_the_url_reaches() {
        assert_eq!(
            [false, true].map(|aliases| tolerance(1, 3, aliases).severity),
            [Severity::Warning, Severity::Unknown]
        );
    }
}
