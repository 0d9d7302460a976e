//! Finds the engine and connects to it.

mod args;
pub(crate) mod config;
mod default;
mod hidden;
pub(crate) mod observers;
mod password;
pub(crate) mod samples;
mod source;
pub(crate) mod url;

use std::time::Duration;

use leasehold::examine::exclusion_at_risk;
use leasehold::{Client, EngineInfo, Guarantee, Name, Reach};
use leasehold_core::kit::dns::despite_slow_dns;

use crate::exit::{Failure, USAGE};
use crate::signals::{Either, Signals};
use crate::{output, verbose};

pub(crate) use args::{EngineArgs, GLOBAL};
pub(crate) use hidden::hide_secret;
pub(crate) use source::Source;

/// How long the engine gets to confirm the release of this process's claims.
pub(crate) const LEAVE_PATIENCE: Duration = Duration::from_secs(5);

/// A single-threaded runtime, because starting more threads would take longer than most commands do.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    leasehold_core::system::runtime(&mut tokio::runtime::Builder::new_current_thread())
        .map_err(Failure::without_runtime)
}

/// Connects to an engine that other processes can share. The engines of a configuration connect at their first request.
pub(crate) async fn connect(source: &Source) -> Result<Client, Failure> {
    despite_slow_dns(|| connect_once(source)).await
}

pub(crate) async fn connect_once(source: &Source) -> Result<Client, Failure> {
    // Read the configuration file now, so that `Source::withhold` knows which secrets to keep from the command even if the file
    // changes later.
    source.config_file()?;
    let mut connect = leasehold::connect_once(source.url()).credentials(source.credentials());
    if let Some(owner) = &source.owner {
        connect = connect.owner(owner);
    }
    let client = observers::observed(connect).await?;
    if client.engine().router().is_none() {
        require_shareable(client.info())?;
    }
    verbose::info(format_args!("engine {}, owner {}", describe(source, client.info()), client.owner()));
    client.info().findings.iter().for_each(output::finding);
    Ok(client)
}

/// The engine's name, its location and the option that chose it, without secrets.
pub(crate) fn describe(source: &Source, info: &EngineInfo) -> String {
    let location = source.location().map(|location| format!(" at {location}")).unwrap_or_default();
    format!("{}{} (from {})", info.engine, output::printable(&location), source.origin())
}

/// Connects to the engine of one lock, and returns the features and guarantees that apply to that lock.
pub(crate) async fn connect_for(source: &Source, name: &Name) -> Result<(Client, EngineInfo), Failure> {
    let client = connect(source).await?;
    let info = connect_route(&client, name).await?;
    Ok((client, info))
}

/// Like [`connect_for`], but uses an existing client.
pub(crate) async fn connect_route(client: &Client, name: &Name) -> Result<EngineInfo, Failure> {
    despite_slow_dns(|| connect_route_once(client, name)).await
}

pub(crate) async fn connect_route_once(client: &Client, name: &Name) -> Result<EngineInfo, Failure> {
    let route = client.connect_route(name).await?;
    if let Some(warning) = client.engine().name_warning(name) {
        output::finding(&warning);
    }
    let Some(route) = route else {
        return Ok(client.info().clone());
    };
    require_shareable(&route.info)?;
    verbose::info(format_args!("route `{}`, engine {}", route.pattern, route.info.engine));
    let printed = &client.info().findings;
    route.info.findings.iter().filter(|warning| !printed.contains(warning)).for_each(output::finding);
    Ok(route.info.clone())
}

fn require_shareable(info: &EngineInfo) -> Result<(), Failure> {
    if info.lacks(Guarantee::Reach(Reach::Host)).is_none() {
        return Ok(());
    }
    let message = format!(
        "the engine `{}` locks only within one process; use `sqlite:`, which needs no server either",
        info.engine
    );
    Err(Failure::new(USAGE, message))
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
        output::warning_even_if_quiet(exclusion_at_risk(format_args!(
            "`{short}` looks like an engine URL, but is used as a lock name here; to choose the engine, use \
             `--engine URL` or set LEASEHOLD_ENGINE"
        )));
        if url::may_have_secret(name) {
            output::redact(name, short);
        }
    }
}
