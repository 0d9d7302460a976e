//! `leasehold doctor`: examines an engine, or every tier (named engine) and route of a configuration file.
//!
//! [`engine`] and [`routes`] make the findings, [`trial`] takes the doctor's own lock, [`replicas`] tries that lock at
//! each address of a lock service, and [`report`] prints the result.

mod checkup;
mod engine;
mod replicas;
mod report;
mod routes;
mod trial;

use std::time::Duration;

use futures_util::future::join_all;
use leasehold::tiers::Config;
use leasehold::url::parse_duration;
use leasehold::{Credentials, TTL_DEFAULT};

use crate::engine::{LEAVE_PATIENCE, Source, leave, runtime};
use crate::exit::{End, Failure, USAGE};
use crate::output;
use crate::signals::{Blocked, Either};

use checkup::Checkup;
use report::{Report, Section};

const EXIT_CODES: &str = "Exit codes:
  0   fine
  1   warnings
  2   unsafe
  64  invalid usage, engine URL or configuration
  69  the examination is incomplete, and found nothing unsafe";

/// Examine the engine's set-up, and say what to change
///
/// Checks the connection and the server's settings, and whether the TTL is long enough for the time that a request takes.
/// Then it takes a trial lock, hands it over to a second connection, releases it, and checks that the fencing tokens have
/// risen. With a configuration file, it examines every engine and every route. It changes no settings, and is safe to run
/// in production.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct DoctorArgs {
    /// Check the engine for locks with this TTL [default: 30s, or the TTLs in the configuration file]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    ttl: Option<Duration>,

    /// Time limit for each step: connecting, reading the server's settings, and taking a trial lock
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    #[arg(allow_hyphen_values = true)]
    timeout: Duration,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Examines, prints the findings, and exits with the verdict's code.
pub(crate) fn doctor(source: &Source, args: &DoctorArgs) -> Result<End, Failure> {
    for (option, time) in [("--ttl", args.ttl), ("--timeout", Some(args.timeout))] {
        if time == Some(Duration::ZERO) {
            return Err(Failure::new(USAGE, format!("`{option}` is zero; use a time such as `30s`")));
        }
    }
    let config = source.config()?;
    let blocked = Blocked::new().map_err(Failure::internal("signals"))?;
    let runtime = runtime()?;
    let examined = runtime.block_on(async {
        let signals = blocked.listen().map_err(Failure::internal("signals"))?;
        let checkup = Checkup::new(args.timeout);
        let examined = signals.or(examine(&checkup, source, config.as_ref(), args.ttl)).await;
        // After a signal or a timeout, a client may still hold the trial lock.
        join_all(checkup.into_clients().iter().map(|client| leave(client, &signals, LEAVE_PATIENCE))).await;
        examined.map_err(Failure::internal("signals"))
    });
    // A host name lookup may still be running, and cannot be cancelled.
    runtime.shutdown_background();
    let report = match examined? {
        Either::Done(sections) => Report::new(sections?),
        Either::Interrupted(signal) => return Ok(End::Signal(signal)),
    };
    if args.json {
        output::json(&report)?;
    } else {
        output::styled(&report)?;
    }
    Ok(End::Code(report.exit_code()))
}

async fn examine(
    checkup: &Checkup,
    source: &Source,
    config: Option<&Config>,
    ttl: Option<Duration>,
) -> Result<Vec<Section>, Failure> {
    let Some(config) = config else {
        let ttls = [ttl.unwrap_or(TTL_DEFAULT)];
        return Ok(vec![examine_engine(checkup, source.url(), source.credentials(), &ttls).await?]);
    };
    let router = checkup.keep(leasehold::connect(source.url()).credentials(source.credentials()).await?);
    // Open each configured engine by its own URL and not through the router, because the trial lock needs two connections and
    // the `info()` that the server itself reports.
    let tiers = join_all(config.engines.iter().map(async |(name, url)| {
        let ttls = ttl.map_or_else(|| routes::ttls(config, name), |ttl| vec![ttl]);
        let examined = examine_engine(checkup, &url.0, Credentials::default(), &ttls).await;
        Section { tier: Some(name.clone()), ..examined.unwrap_or_else(|error| engine::not_connected(&error)) }
    }));
    let (mut sections, routes) = tokio::join!(tiers, routes::examine(checkup, &router, config));
    // A route repeats the warnings of its engines, so drop those that an engine's section already has.
    let known: Vec<_> = sections.iter().flat_map(|section| section.warnings.clone()).collect();
    sections.extend(routes.into_iter().map(|mut route| {
        route.warnings.retain(|warning| !known.iter().any(|known| warning.message == known.message));
        route.add_warnings("route");
        route
    }));
    Ok(sections)
}

/// Examines one engine, and the certificates that its connections use.
async fn examine_engine(
    checkup: &Checkup,
    url: &str,
    credentials: Credentials,
    ttls: &[Duration],
) -> leasehold::Result<Section> {
    let (section, findings) =
        leasehold::warnings::examine(engine::examine(checkup, url, credentials, ttls)).await;
    let mut section = section?;
    for finding in findings {
        if !section.findings.contains(&finding) {
            section.findings.push(finding);
        }
    }
    Ok(section)
}
