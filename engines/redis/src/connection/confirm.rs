//! Confirms that the server that Sentinels have named is still their master.
//!
//! A master that is cut off by a network partition keeps accepting writes, and never learns that it has been replaced.
//! The engine therefore uses a master only while recent evidence rules out a failover. Either of these is such
//! evidence:
//! - At least half of the Sentinels name it as the master, because the others are then too few to authorize a failover.
//! - All its replicas are connected to it, because a replica that had been promoted would have disconnected.

use std::cmp::Reverse;
use std::convert::Infallible;
use std::time::Duration;

use leasehold_core::{Error, ErrorKind, Moment, Result};
use redis::cmd;

use crate::config::{Address, Target};
use crate::connection::sentinel::ASK_EVERY;
use crate::connection::session::Session;
use crate::connection::shared::Shared;
use crate::wire::info::Facts;
use crate::wire::sentinel::{Report, Reports};

/// How long a confirmation lasts.
const VALIDITY: Duration = Duration::from_secs(5);
/// How often the master is asked for its replicas while the Sentinels do not confirm it.
const RECHECK: Duration = Duration::from_secs(1);

/// Runs for the life of a session, and extends its `confirmed_until` whenever there is new evidence.
pub(crate) async fn monitor(shared: &Shared, session: &Session) -> Infallible {
    let (Target::Sentinel { sentinels, .. }, Some(master)) = (&shared.config.target, &session.master) else {
        return std::future::pending().await;
    };
    let (env, mut reports) = (&shared.env, shared.reports.subscribe());
    let confirm =
        |at: Moment| session.confirmed_until.send_modify(|until| *until = (*until).max(at + VALIDITY));
    loop {
        let (confirmed, replicas) = {
            let reports = reports.borrow_and_update();
            let replicas = reports.values().map(|report| report.replicas).max().unwrap_or(0);
            (by_sentinels(&reports, &master.address, sentinels.len()), replicas)
        };
        confirmed.map(confirm);
        if confirmed.is_none_or(|at| env.now().since(at) > ASK_EVERY + RECHECK) {
            by_replicas(env.now(), session, replicas).await.map(confirm);
        }
        env.clock.in_time(env.now() + RECHECK, reports.changed()).await;
    }
}

/// The latest time at which at least half of the Sentinels named this master, or were in contact with a Sentinel that
/// did. `listed` is the number of Sentinels in the URL.
fn by_sentinels(reports: &Reports, master: &Address, listed: usize) -> Option<Moment> {
    let total = reports.values().map(|report| report.sentinels).max()?;
    let mut naming: Vec<&Report> =
        reports.values().filter(|report| report.master.address == *master).collect();
    naming.sort_unstable_by_key(|report| Reverse(report.asked));
    let enough = |(report, count): &(&Report, usize)| match report.usable {
        Some(usable) => 2 * usable.max(*count) >= total,
        // Without the right to `CKQUORUM`, nothing is known about Sentinels that are not in the URL, so only the listed
        // ones count.
        None => 2 * count >= total.min(listed),
    };
    naming.into_iter().zip(1..).find(enough).map(|(report, _)| report.asked)
}

/// The latest time at which all `known` replicas were following this master. `None` if there are none, or one is
/// missing.
async fn by_replicas(now: Moment, session: &Session, known: usize) -> Option<Moment> {
    let last = known.checked_sub(1)?;
    let facts = Facts::from(session.send(cmd("INFO").arg("replication")).await).ok()?;
    let following = facts.promotable().into_iter().filter(|replica| !replica.is_loading);
    let mut lags: Vec<u64> = following.map(|replica| replica.lag.as_secs()).collect();
    lags.sort_unstable();
    // The server rounds the lag down to whole seconds, so one second is added.
    let age = lags.get(last)?.saturating_add(1).saturating_mul(1_000_000_000);
    now.as_nanos().checked_sub(age).map(Moment::from_nanos)
}

/// Whether requests may rely on the session's server now.
pub(crate) fn is_confirmed(shared: &Shared, session: &Session) -> bool {
    session.master.is_none() || *session.confirmed_until.borrow() > shared.env.now()
}

/// Waits for the next confirmation, up to the timeout.
pub(crate) async fn wait_for_confirmation(shared: &Shared, session: &Session) -> Result<()> {
    let Shared { env, config, .. } = shared;
    let mut until = session.confirmed_until.subscribe();
    let confirmed = async { Ok(until.wait_for(|until| *until > env.now()).await.is_ok()) };
    if let Some(Ok(true)) =
        env.clock.in_time(env.now() + config.timeout, session.unless_replaced(confirmed)).await
    {
        return Ok(());
    }
    let message = format!(
        "neither half of the Sentinels nor all replicas have confirmed in the last {VALIDITY:?} that the server is still the \
         master; restore the connection to them, or remove those that no longer exist with `SENTINEL RESET`"
    );
    Err(Error::new(ErrorKind::Unavailable, "connect", message).with("server", &config.target))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::sentinel::Master;

    /// Calls `by_sentinels` for the master at port 1, in a deployment of three Sentinels. Each report consists of the
    /// port of the master that it names, the time of the request, and the number of usable Sentinels.
    fn confirmed(listed: usize, reports: &[(u16, u64, Option<usize>)]) -> Option<u64> {
        let address = |port| Address { host: "h".to_owned(), port };
        let report = |(&(port, asked, usable), nth)| {
            let master = Master { generation: 0, epoch: 0, address: address(port) };
            (address(nth), Report { asked: Moment::from_nanos(asked), usable, ..Report::example(master) })
        };
        by_sentinels(&reports.iter().zip(100..).map(report).collect(), &address(1), listed)
            .map(Moment::as_nanos)
    }

    #[test]
    fn half_of_the_sentinels_must_name_the_master() {
        assert_eq!(confirmed(3, &[(1, 9, Some(2))]), Some(9));
        assert_eq!(confirmed(1, &[(1, 9, Some(1))]), None);
        assert_eq!(confirmed(3, &[(1, 9, Some(1)), (2, 9, Some(2))]), None);
        // Without `CKQUORUM`.
        assert_eq!(confirmed(3, &[(1, 9, None)]), None);
        assert_eq!(confirmed(3, &[(1, 9, None), (1, 2, None), (1, 5, None)]), Some(5));
        assert_eq!(confirmed(1, &[(1, 9, None)]), Some(9));
    }
}
