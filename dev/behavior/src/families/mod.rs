//! Properties that only some engines share, or whose tests need more of a server than its URL. Each test names its stacks.

mod copies;
mod late;
mod leaders;
mod names;
mod network;
mod outage;
mod plain;
mod proxies;
mod requeued;
mod sessions;
mod table;

use std::slice;
use std::time::Duration;

use leasehold::{Error, Outcome, Result};
use leasehold_core::{Claim, Standing};

use crate::probe::Probe;
use crate::test::Test;
use crate::verdict::{Verdict, ensure};

/// Engines that keep their queues in SQL tables.
const TABLES: &[&str] = &["mariadb", "postgres"];

/// Engines whose locks belong to a SQL session.
const SESSION_LOCKS: &[&str] = &["mariadb+getlock", "postgres+advisory"];

/// Engines that keep ordered keys under a session.
const ORDERED: &[&str] = &["consul", "etcd", "zookeeper"];

const SECOND: Duration = Duration::from_secs(1);

/// A TTL that outlasts a test's steps.
const TTL: Duration = Duration::from_secs(30);

pub(crate) fn tests() -> Vec<Test> {
    [
        copies::tests(),
        requeued::tests(),
        names::tests(),
        network::tests(),
        leaders::tests(),
        table::tests(),
        plain::tests(),
        outage::tests(),
        sessions::tests(),
        proxies::tests(),
        late::tests(),
    ]
    .concat()
}

/// A `join` that is never retried.
async fn join_once(probe: &Probe, claim: &Claim) -> Result<Standing> {
    probe.engine.join(slice::from_ref(claim)).await.remove(0)
}

/// Checks the reply to a request that a paused server has not answered.
fn timed_out(reply: &Result<Standing>) -> Verdict {
    let is_timeout = |error: &Error| error.is_transient() && error.outcome() == Outcome::Unknown;
    ensure!(reply.as_ref().is_err_and(is_timeout), "the reply of a paused server is {reply:?}");
    Ok(())
}
