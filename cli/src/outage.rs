//! Waits for an unreachable engine, and logs its outages.

use std::convert::Infallible;
use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::{Client, Clock, EngineInfo, Error, ErrorKind, Lease, Name};

use crate::engine::{Source, connect_for};
use crate::exit::Failure;
use crate::output::{note, one_line, span};

/// The delay between two attempts to connect, and between two checks of a lease.
const INTERVAL: Duration = Duration::from_secs(1);
const RECOVERED: &str = "the engine is reachable again";

/// Connects to the engine of a lock, and retries an unreachable one for `limit`. Also returns how long the retries took.
pub(crate) async fn reach(
    source: &Source,
    name: &Name,
    limit: Duration,
) -> Result<(Client, EngineInfo, Duration), Failure> {
    let (began, mut is_down) = (BootClock.now(), false);
    loop {
        match connect_for(source, name).await {
            Err(failure) if failure.is_passing && BootClock.now() + INTERVAL < began + limit => {
                if !std::mem::replace(&mut is_down, true) {
                    let limit = match limit {
                        Duration::MAX => String::new(),
                        limit => format!(" for {} (see `--wait`)", span(limit)),
                    };
                    note(format_args!("the engine is unreachable; retrying{limit}: {}", failure.message));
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

/// Logs each outage once with its cause, and once when the engine has answered again.
#[derive(Default)]
pub(crate) struct Outages {
    is_down: bool,
}

impl Outages {
    /// Takes the current state, from [`Roles::outage`](leasehold::Roles::outage).
    pub(crate) fn report(&mut self, outage: Option<&Error>) {
        match (std::mem::replace(&mut self.is_down, outage.is_some()), outage) {
            (false, Some(error)) => note(format_args!("{}; retrying", one_line(&error.report()))),
            (true, None) => note(RECOVERED),
            _ => {}
        }
    }

    /// Reports the outages that a lease's renewals meet.
    pub(crate) async fn monitor(&mut self, lease: &Lease) -> Infallible {
        loop {
            BootClock.sleep_until(BootClock.now() + INTERVAL).await;
            match lease.renewal_error() {
                // A loss has its own message.
                Some(error) if error.kind() == ErrorKind::Lost => {}
                error => self.report(error.as_ref()),
            }
        }
    }
}
