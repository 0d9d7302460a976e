//! `leasehold serve`: starts the lock service, and stops it at a signal.

use std::io;
use std::mem::ManuallyDrop;

use leasehold::url::EngineUrl;
use leasehold::{Engine, sqlite};
use leasehold_core::kit::dns::despite_slow_dns;
use leasehold_server::{Config, Server, Tls};
use log::Level;
use nix::sys::signal::Signal;
use tokio::sync::oneshot;

use super::args::ServeArgs;
use super::logging;
use crate::engine::url::is_sqlite;
use crate::engine::{EngineArgs, Source};
use crate::exit::{End, Failure};
use crate::output;
use crate::signals::{Blocked, Signals};

/// The signals that stop the service. It ignores the other [`Blocked`] signals, such as SIGHUP.
const STOP_SIGNALS: [Signal; 3] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT];

/// Serves until a signal stops it.
pub(crate) fn serve(engine: &EngineArgs, args: &ServeArgs) -> Result<End, Failure> {
    let source = Source::find_for(engine, true)?;
    let mut config = config(args);
    // Read the configuration file, if there is one, even when its metric groups are not needed, so that its problems are
    // reported in the same way as by the other subcommands.
    let routing = source.config()?;
    match &routing {
        Some(routing) => config.set_engine_urls(routing.engines.values().map(|url| &*url.0)),
        None => config.set_engine_urls([source.url()]),
    }
    if let Some(routing) = routing.filter(|_| args.groups.is_empty()) {
        config.metric_groups = routing.metric_groups;
    }
    // Validate the configuration before opening the engine, because opening can create a file or tables.
    config.check()?;
    // This also works as process 1 of a container: the kernel discards signals for which that process has no handler, but not
    // if they are blocked.
    let blocked = Blocked::new().map_err(Failure::internal("signals"))?;
    // The runtime is never dropped, even by a panic. Dropping it would make the engine's tasks close their sessions, which
    // would free locks that the service's clients still rely on.
    let runtime = ManuallyDrop::new(super::runtime::start()?);
    runtime.block_on(async {
        let signals = blocked.listen().map_err(Failure::internal("signals"))?;
        let server = tokio::select! {
            server = start(&source, config) => server?,
            stop = stop_signal(&signals) => return stop.map(|_| End::Code(0)).map_err(Failure::internal("signals")),
        };
        run(server, &signals).await.map_err(Failure::internal("signals"))
    })
}

fn config(args: &ServeArgs) -> Config {
    let mut config = Config::default();
    config.listen = args.listen;
    config.tokens.clone_from(&args.tokens);
    config.tls =
        args.tls_cert.clone().zip(args.tls_key.clone()).map(|(certificate, key)| Tls { certificate, key });
    config.behind_proxy = args.behind_proxy;
    config.limits.max_ttl = args.max_ttl;
    config.limits.polls = args.max_polls;
    config.limits.claims = args.max_claims;
    config.limits.connections = args.max_connections;
    config.metric_groups.clone_from(&args.groups);
    config.log = logging::write;
    config
}

/// Opens the engine and binds the address. The line with the address comes last, so that a script can wait for it.
async fn start(source: &Source, config: Config) -> Result<Server, Failure> {
    let scheme = if config.tls.is_some() { "https" } else { "http" };
    let engine = despite_slow_dns(|| leasehold_server::open_with(source.url(), source.credentials())).await?;
    let server = Server::bind(engine.clone(), config).await?;
    let info = engine.info();
    let location = location(source).map(|location| format!(" at {location}")).unwrap_or_default();
    let reach = if is_sqlite(source.url()) { "only this machine shares the locks of the " } else { "" };
    logging::write(Level::Info, &format!("{reach}engine {}{location}", info.engine));
    let other_default = sqlite_config(source).and_then(|config| config.other_default_in_use());
    for warning in info.findings.iter().chain(&other_default).filter(|warning| output::is_shown(warning)) {
        logging::write(Level::Warn, &warning.to_string());
    }
    logging::write(Level::Info, &binding(&*engine));
    logging::write(Level::Info, &format!("listening on {scheme}://{}", server.address()));
    Ok(server)
}

/// The engine's hosts or file, without secrets. The service's default file is not that of the other subcommands.
fn location(source: &Source) -> Option<String> {
    let Some(config) = sqlite_config(source) else { return source.location() };
    Some(config.path.canonicalize().ok()?.display().to_string())
}

fn sqlite_config(source: &Source) -> Option<sqlite::Config> {
    let url = EngineUrl::parse(source.url()).ok().filter(|_| is_sqlite(source.url()))?;
    Some(sqlite::Config::from_url(url).ok()?.for_service())
}

/// Describes which claims can be renewed only through this process.
fn binding(engine: &dyn Engine) -> String {
    let routes = engine.router().map(|router| router.routes()).unwrap_or_default();
    let bound = routes.iter().filter(|route| !route.info.portable_claims);
    let bound: Vec<_> = bound.map(|route| format!("`{}`", route.pattern)).collect();
    let which = match &bound[..] {
        [] if engine.info().portable_claims => {
            return "claims are not bound to this replica: they survive its restart, and any replica serves them".into();
        }
        [] => String::new(),
        patterns => format!(" on {}", patterns.join(", ")),
    };
    format!(
        "claims{which} are bound to this replica: other replicas answer 421, and after it stops they expire"
    )
}

/// Serves until the first signal. Then finishes the requests in flight, unless a second signal arrives.
async fn run(server: Server, signals: &Signals) -> io::Result<End> {
    let (stop, stopped) = oneshot::channel::<()>();
    let second_signal = async {
        stop_signal(signals).await?;
        logging::write(Level::Info, "stopping; held locks stay held until their TTL expires");
        drop(stop);
        stop_signal(signals).await
    };
    tokio::select! {
        () = server.run(async { drop(stopped.await) }) => Ok(End::Code(0)),
        signal = second_signal => signal.map(End::Signal),
    }
}

async fn stop_signal(signals: &Signals) -> io::Result<u8> {
    loop {
        let number = signals.next().await?.number;
        if STOP_SIGNALS.iter().any(|&signal| signal as i32 == i32::from(number)) {
            return Ok(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};

    /// The help text repeats the library's defaults, because a build without the service has that help too.
    #[test]
    fn the_defaults_are_those_of_the_library() {
        let Command::Serve(args) = Cli::parse_from(["leasehold", "serve"]).command else { panic!() };
        let (ours, theirs) = (config(&args), Config::default());
        assert_eq!(ours.listen, theirs.listen);
        assert_eq!(format!("{:?}", ours.limits), format!("{:?}", theirs.limits));
    }
}
