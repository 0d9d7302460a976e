//! Waits for an unreachable engine, and logs its outages.

use std::convert::Infallible;
use std::sync::Mutex;
use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::observe::{EngineRequest, Event, Observer};
use leasehold::{Client, Clock, EngineInfo, Error, ErrorKind, Lease, Moment, Name, Query};
use leasehold_core::kit::outage::OutageLog;
use leasehold_core::sync::Unpoisoned;

use crate::engine::{Source, connect_for, connect_once, connect_route_once};
use crate::exit::{Failure, UNAVAILABLE};
use crate::output::{note, one_line, span};

/// The delay between two attempts to connect, and between two checks of a lease.
const INTERVAL: Duration = Duration::from_secs(1);
const RECOVERED: &str = "the engine is reachable again";
/// The timeout of the request that finds the cause of an outage.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time since which every join and renewal request of this process has failed; `None` if the latest one succeeded.
static FAILING_SINCE: Mutex<Option<Moment>> = Mutex::new(None);

/// Connects to the engine of a lock, and retries an unreachable one for `limit`. Also returns how long the retries took.
pub(crate) async fn reach(
    source: &Source,
    name: &Name,
    limit: Duration,
) -> Result<(Client, EngineInfo, Duration), Failure> {
    if limit.is_zero() {
        return connect_for(source, name).await.map(|(client, info)| (client, info, limit));
    }
    let attempt = async || {
        let client = connect_once(source).await?;
        connect_route_once(&client, name).await.map(|info| (client, info))
    };
    let (began, mut is_down, mut causes) = (BootClock.now(), false, OutageLog::default());
    loop {
        match attempt().await {
            Err(failure) if failure.is_passing && BootClock.now() + INTERVAL < began + limit => {
                let change =
                    causes.update(Some(&Error::new(ErrorKind::Unavailable, "connect", &failure.message)));
                if !std::mem::replace(&mut is_down, true) {
                    let limit = match limit {
                        Duration::MAX => String::new(),
                        limit => format!(" for {} (see `--wait`)", span(limit)),
                    };
                    note(format_args!("the engine is unreachable; retrying{limit}: {}", failure.message));
                } else if let Some(change) = change {
                    note(one_line(&change));
                }
                BootClock.sleep_until(BootClock.now() + INTERVAL).await;
            }
            connected => {
                let (client, info) = connected?;
                if !is_down {
                    return Ok((client, info, Duration::ZERO));
                }
                note(RECOVERED);
                return Ok((client, info, BootClock.now().since(began)));
            }
        }
    }
}

/// Tracks the failures of requests for [`longer_than`].
#[derive(Debug)]
pub(crate) struct Requests;

impl Observer for Requests {
    fn observe(&self, _: &Event<'_>) {}

    /// Returns true to say that the campaign's messages are logged, so that the library does not print them too. `elect` logs
    /// them through [`Outages`], which also covers the leader's renewals.
    fn log_campaign(&self, _: &str, _: bool) -> bool {
        true
    }

    fn request_ended(&self, request: &EngineRequest) {
        // Ignore `leave`: an engine can end a claim of a lost session without contacting its server, so a success proves
        // nothing.
        if request.verb != "leave" {
            let mut since = FAILING_SINCE.lock().unpoisoned();
            *since = request.error.map(|_| since.unwrap_or_else(|| BootClock.now()));
        }
    }
}

/// Resolves once the requests of a waiter have failed for `limit`.
pub(crate) async fn longer_than(limit: Duration, client: &Client, name: &Name) -> Failure {
    let since = || *FAILING_SINCE.lock().unpoisoned();
    while since().is_none_or(|since| BootClock.now() < since + limit) {
        BootClock.sleep_until(BootClock.now() + INTERVAL).await;
    }
    let clock = client.clock();
    let cause = match clock.in_time(clock.now() + CAUSE_TIMEOUT, client.inspect(Query::exactly(name))).await {
        Some(Err(error)) => error.report(),
        Some(Ok(_)) => {
            "it lists locks but does not change them; `leasehold doctor` may find the cause".into()
        }
        None => "it does not answer; check the server and the network".into(),
    };
    let limit = span(limit);
    let message = format!(
        "gave up waiting for `{name}`, because the engine has been unavailable for {limit} (see `--wait`): {cause}"
    );
    Failure::new(UNAVAILABLE, message)
}

/// Logs each cause of an outage once, and logs again when the engine has recovered.
#[derive(Default)]
pub(crate) struct Outages(OutageLog);

impl Outages {
    /// Logs a change of state. `outage` is the current error, if any, as [`Roles::outage`](leasehold::Roles::outage) returns
    /// it.
    pub(crate) fn report(&mut self, outage: Option<&Error>) {
        if let Some(change) = self.0.update(outage) {
            note(one_line(&change));
        }
    }

    /// Reports the outages that affect a lease's renewals.
    pub(crate) async fn monitor(&mut self, lease: &Lease) -> Infallible {
        loop {
            BootClock.sleep_until(BootClock.now() + INTERVAL).await;
            match lease.renewal_error() {
                // A lost lock is not an outage, and is reported elsewhere.
                Some(error) if error.kind() == ErrorKind::Lost => {}
                error => self.report(error.as_ref()),
            }
        }
    }
}
