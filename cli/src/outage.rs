//! Logs an engine's outages for the commands that run without end.

use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::{Client, Clock, Error, ErrorKind, Lease, Name};

use crate::engine::{Source, connect_for};
use crate::exit::Failure;
use crate::output::{note, one_line};

/// The delay between two attempts to connect, and between two checks of a lease.
const INTERVAL: Duration = Duration::from_secs(1);

/// Logs each outage once with its cause, and once when the engine has answered again.
#[derive(Default)]
pub(crate) struct Outages {
    is_down: bool,
}

impl Outages {
    /// Takes the current state, from [`Roles::outage`](leasehold::Roles::outage).
    pub(crate) fn report(&mut self, outage: Option<&Error>) {
        match outage {
            Some(error) => self.begin(one_line(&error.report())),
            None if std::mem::take(&mut self.is_down) => note("the engine is reachable again"),
            None => {}
        }
    }

    fn begin(&mut self, cause: impl Display) {
        if !std::mem::replace(&mut self.is_down, true) {
            note(format_args!("{cause}; retrying"));
        }
    }

    /// Connects to the engine of a lock, and retries for as long as it is unreachable.
    pub(crate) async fn connect(&mut self, source: &Source, name: &Name) -> Result<Client, Failure> {
        loop {
            match connect_for(source, name).await {
                Err(failure) if failure.is_passing => self.begin(one_line(&failure.message)),
                connected => return connected.map(|(client, _)| client),
            }
            BootClock.sleep_until(BootClock.now() + INTERVAL).await;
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
