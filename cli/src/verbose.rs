//! The log that `--verbose` and `RUST_LOG` turn on.
//!
//! No global logger is installed, because the database drivers would log statements and credentials to it.

use std::fmt::Display;
use std::sync::{Mutex, OnceLock};

use leasehold::clock::BootClock;
use leasehold::observe::{Event, Observer, What};
use leasehold::{ClaimId, Clock, Moment};
use leasehold_core::sync::Unpoisoned;
use log::{Level, Metadata};

use crate::output::{self, span};

/// The most detailed level that is logged, and when the log started. Unset if the log is off.
static LOG: OnceLock<(Level, Moment)> = OnceLock::new();

static QUEUED: Mutex<Option<ClaimId>> = Mutex::new(None);

/// Turns the log on if the flag or `RUST_LOG` asks for it.
pub(crate) fn init(flag: bool) {
    let level =
        if flag { Some(Level::Debug) } else { std::env::var("RUST_LOG").ok().and_then(|v| level(&v)) };
    if let Some(level) = level {
        LOG.get_or_init(|| (level, BootClock.now()));
    }
}

/// The level that `RUST_LOG` enables for the target `leasehold`. A value that cannot be parsed is ignored without an error,
/// because it may be meant for CMD.
fn level(directives: &str) -> Option<Level> {
    let filter = env_filter::Builder::new().try_parse(directives).ok()?.build();
    let enabled =
        |level: &Level| filter.enabled(&Metadata::builder().target("leasehold").level(*level).build());
    [Level::Debug, Level::Info].into_iter().find(enabled)
}

/// Whether anything is logged.
pub(crate) fn is_on() -> bool {
    LOG.get().is_some()
}

/// Logs a line at the level `info`.
pub(crate) fn info(text: impl Display) {
    write(Level::Info, text);
}

fn write(level: Level, text: impl Display) {
    if let Some((_, start)) = LOG.get().filter(|(max, _)| level <= *max) {
        let elapsed = BootClock.now().since(*start).as_secs_f64();
        output::note(format_args!("[{elapsed:.3}s] {text}"));
    }
}

/// The id of the claim that this process queued last. It is taken from the `Queued` event, because the client reveals the id of
/// a waiting claim in no other way.
pub(crate) fn queued() -> Option<ClaimId> {
    *QUEUED.lock().unpoisoned()
}

/// Logs the events of this process's claims.
#[derive(Debug)]
pub(crate) struct Events;

impl Observer for Events {
    fn observe(&self, event: &Event<'_>) {
        let name = event.name;
        match event.what {
            What::Queued { ahead } => {
                *QUEUED.lock().unpoisoned() = Some(event.id);
                info(format_args!("queued for `{name}`, {ahead} ahead"));
            }
            What::Acquired { token, waited } => {
                info(format_args!("acquired `{name}` with token {token} after {}", span(waited)));
            }
            What::TimedOut { waited } | What::Withdrawn { waited } => {
                info(format_args!("left the queue of `{name}` after {}", span(waited)));
            }
            What::Renewed { remaining } => {
                write(Level::Debug, format_args!("renewed `{name}`, valid for {}", span(remaining)));
            }
            What::RenewalFailed { remaining } => {
                info(format_args!("could not renew `{name}`, still valid for {}; retrying", span(remaining)));
            }
            What::AtRisk { remaining } => {
                info(format_args!("`{name}` expires in {} unless it is renewed", span(remaining)));
            }
            What::Released { held } => info(format_args!("released `{name}` after {}", span(held))),
            What::TokenUnread => output::warning(format_args!(
                "`{name}` was declared fenced, but its token was never read; have the storage check the token"
            )),
            _ => {}
        }
    }

    fn observe_loss(&self, event: &Event<'_>, reason: &str) {
        if let What::Lost { held } = event.what {
            info(format_args!("lost `{}` after {}: {}", event.name, span(held), output::printable(reason)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rust_log_selects_the_level() {
        for (directives, expected) in [
            ("trace", Some(Level::Debug)),
            ("info", Some(Level::Info)),
            ("warn,leasehold=debug", Some(Level::Debug)),
            ("debug,leasehold=off", None),
            ("my_job=trace", None),
            ("a=b=c", None),
            ("", None),
        ] {
            assert_eq!(level(directives), expected, "{directives}");
        }
    }
}
