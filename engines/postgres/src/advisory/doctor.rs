//! `examine` for advisory locks.

use std::sync::Arc;

use leasehold_core::Result;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::session_lock::Sessions;

use crate::advisory::allowance::LOCKS;
use crate::advisory::server::AdvisoryServer;
use crate::connection::checks::{self, Check};
use crate::doctor::{self, DATABASES, SLOTS, judge_slots};

const FREE_SLOTS: Check = Check {
    name: "limits",
    sql: SLOTS,
    judge: |row| {
        judge_slots(row, |free| {
            format!("which leaves room for {free} more clients, or {} that wait", free / 2)
        })
    },
};

const LOCK_TABLE: Check = Check {
    name: "limits",
    sql: LOCKS,
    judge: |row| {
        let (used, most) = (row.number("used"), row.number("most"));
        let found =
            format!("the server has {used} advisory locks, and leasehold refuses new ones from {most} on");
        if used * 5 < most * 4 {
            return Finding::fine("limits", found);
        }
        let remedy = "raise `max_locks_per_transaction`, or use `postgres://`, which keeps locks in a table";
        Finding::new("limits", Severity::Warning, found, remedy)
    },
};

/// Runs all checks on the side session, which holds no locks.
pub(super) async fn all(sessions: &Arc<Sessions<AdvisoryServer>>) -> Result<Vec<Finding>> {
    let (context, side) = (&sessions.server().context, sessions.side().await?);
    let mut findings = context.step_of("examine", checks::of_advisory_locks(context, side.client())).await?;
    findings.extend(doctor::run(context, side.client(), &[DATABASES, FREE_SLOTS, LOCK_TABLE]).await?);
    Ok(findings)
}
