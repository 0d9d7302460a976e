//! Warns if work is skipped because the caller's own process or one of its ancestors holds the lock. The core does the
//! checks that depend on a job's record.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{LazyLock, Mutex};

use leasehold::clock::BootClock;
use leasehold::{Client, Clock, Moment, Name};
use leasehold_core::sync::Unpoisoned;
use serde_json::Value;

use crate::{Acquired, Connection, Failure, Kind, Owner, Request, Result, Skip};

const NESTED: &str = "this call runs inside the lock's holder; remove one of the two calls, or give the inner one another name";

/// The locks that this connection released after failed work but that a minimum hold keeps taken, each with the time at which
/// that minimum hold ends.
#[derive(Default)]
pub(crate) struct FailedHolds(Mutex<HashMap<Name, Moment>>);

impl FailedHolds {
    pub(crate) fn insert(&self, name: &Name, until: Moment) {
        let (mut holds, now) = (self.0.lock().unpoisoned(), BootClock.now());
        holds.retain(|_, until| *until > now);
        holds.insert(name.clone(), until);
    }

    fn contains(&self, name: &Name) -> bool {
        self.0.lock().unpoisoned().get(name).is_some_and(|until| *until > BootClock.now())
    }
}

/// Whether this process was started, directly or not, by a `leasehold run` of the lock `name`. That run may have ended since,
/// or may use another engine.
fn is_inside_run(name: &Name) -> bool {
    static RUNS: LazyLock<Vec<Value>> = LazyLock::new(|| {
        serde_json::from_str(&std::env::var("LEASEHOLD_ANCESTORS").unwrap_or_default()).unwrap_or_default()
    });
    RUNS.iter().any(|run| run["name"] == name.as_str())
}

impl Request {
    /// Refuses an endless wait for an enclosing `leasehold run`, which keeps its lock until this process has ended.
    pub(crate) async fn refuse_nested(&self, client: &Client) -> Result<()> {
        if self.spec.timeout_ms.is_none()
            && matches!(self.spec.kind, Kind::Mutex | Kind::Write | Kind::All | Kind::Job)
        {
            for name in &self.locks {
                if is_inside_run(name) && Box::pin(client.is_held_by_ancestor(name)).await {
                    return Err(Failure::new(
                        "Deadlock",
                        format!("deadlock: `leasehold run` holds `{name}`, and {NESTED}"),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Warns if this result makes the caller skip work that the lock's current holder is not doing either.
    pub(crate) async fn report_skip(
        &self,
        acquired: &Acquired,
        connection: &Connection,
        client: &Client,
        owner: Owner,
    ) {
        let work = match (acquired, &self.spec.skips) {
            (Acquired::Busy, Some(work)) => work,
            (Acquired::Skipped(Skip::Unfinished, _), work) => work.as_ref().unwrap_or(&self.spec.names[0]),
            _ => return,
        };
        let holds = &connection.process.holds;
        for name in &self.locks {
            let cause = if !holds.own(name, Owner { blocks_thread: false, ..owner }).is_empty() {
                NESTED
            } else if self.spec.kind == Kind::Job {
                continue;
            } else if connection.failed_holds.contains(name) {
                "the minimum hold of a failed attempt keeps the lock; let the call wait, or shorten that hold"
            } else if holds.has_other_work(name, connection, work) {
                "this process holds the lock for another purpose; let the call wait, or give it a lock of its own"
            } else if is_inside_run(name) || Box::pin(client.is_held_by_ancestor(name)).await {
                NESTED
            } else {
                continue;
            };
            self.has_warned.store(true, Relaxed);
            return connection.log.warn(format!(
                "`{work}` was skipped because `{name}` is busy, and its work is not done: {cause}"
            ));
        }
    }
}
