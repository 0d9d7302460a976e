//! Finds the engine and connects to it.

mod source;
pub(crate) mod url;

use std::time::Duration;

use leasehold::{Client, Guarantee, Reach};

use crate::exit::{Failure, USAGE};
use crate::signals::{Either, Signals};
use crate::{output, verbose};

pub(crate) use source::Source;

/// How long the engine gets to confirm the release of this process's claims.
pub(crate) const LEAVE_PATIENCE: Duration = Duration::from_secs(5);

/// A single-threaded runtime, because starting more threads would take longer than most commands do.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::internal("runtime"))
}

/// Connects to an engine that other processes can share.
pub(crate) async fn connect(source: &Source) -> Result<Client, Failure> {
    let client = crate::metrics::observed(leasehold::connect(source.url())).await?;
    let engine = client.info().engine;
    if client.info().lacks(Guarantee::Reach(Reach::Host)).is_some() {
        let message = format!(
            "the engine `{engine}` locks only within one process; use `sqlite:`, which needs no server either"
        );
        return Err(Failure::new(USAGE, message));
    }
    let location = source.location().map(|location| format!(" at {location}")).unwrap_or_default();
    verbose::info(format_args!(
        "engine {engine}{location} (from {}), owner {}",
        source.origin(),
        client.owner()
    ));
    for warning in &client.info().warnings {
        output::warning(warning);
    }
    Ok(client)
}

/// Shuts the client down. Waits for the engine's confirmation until `patience` is over or a signal arrives.
pub(crate) async fn leave(client: &Client, signals: &Signals, patience: Duration) {
    if let Ok(Either::Done(Err(e))) = signals.or(client.shutdown(patience)).await {
        output::note(e);
    }
}

/// Warns if a lock name or prefix is an engine URL, and keeps the URL's secrets out of all later output.
pub(crate) fn warn_if_url(name: &str) {
    if url::is_engine_url(name) {
        let short = url::abbreviated(name);
        output::warning(format_args!(
            "`{short}` looks like an engine URL, but is used as a lock name here; to choose the engine, use \
             `--engine URL` or set LEASEHOLD_ENGINE"
        ));
        if url::may_have_secret(name) {
            output::redact(name, short);
        }
    }
}
