//! `--metrics`, `--metrics-file` and `--metrics-group`.

#[cfg(feature = "metrics")]
mod endpoint;
#[cfg(feature = "metrics")]
mod export;
pub(crate) mod leader;
#[cfg(feature = "metrics")]
mod textfile;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use clap::ValueHint;
use leasehold::{Name, Pattern};

use crate::engine::Source;
use crate::exit::{End, Failure};

pub(crate) const HEADING: &str = "Metrics";

static MAY_BE_SKIPPED: AtomicBool = AtomicBool::new(false);
static IS_STOPPED: AtomicBool = AtomicBool::new(false);
static NEXT_SUCCESS: OnceLock<SystemTime> = OnceLock::new();

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("metrics_output").multiple(true))]
pub(crate) struct MetricsArgs {
    /// Serve Prometheus metrics at this address, such as 127.0.0.1:9464, or :9464 for all interfaces
    #[arg(id = "metrics_address", long = "metrics", value_name = "ADDR", value_parser = parse_address)]
    #[arg(group = "metrics_output", help_heading = HEADING)]
    address: Option<SocketAddr>,

    /// Write metrics and the exit code to this .prom file, for node_exporter's textfile collector
    ///
    /// If a call does not run CMD, for example because another host has run the job, the file keeps the metrics of earlier
    /// runs. If the disk is full, `leasehold` only warns.
    #[arg(id = "metrics_file", long = "metrics-file", value_name = "PATH", value_parser = parse_file)]
    #[arg(value_hint = ValueHint::FilePath, group = "metrics_output", help_heading = HEADING)]
    file: Option<PathBuf>,

    /// Use this pattern, such as 'jobs/*', as the metrics' `group` label if it matches NAME; repeatable [default: the
    /// patterns from the configuration file; if no pattern matches, the label is `other`]
    #[arg(id = "metrics_group", long = "metrics-group", value_name = "PATTERN", value_parser = Pattern::new)]
    #[arg(requires = "metrics_output", help_heading = HEADING)]
    groups: Vec<Pattern>,
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    crate::address::parse(text).filter(|address| address.port() != 0).ok_or(
        "expected an IP address and a port from 1 to 65535, such as 127.0.0.1:9464, or :9464 for all interfaces",
    )
}

fn parse_file(text: &str) -> Result<PathBuf, &'static str> {
    Some(PathBuf::from(text))
        .filter(|path| text.ends_with(".prom") && path.extension().is_some())
        .ok_or("expected a file name such as backup.prom, because node_exporter reads only .prom files")
}

/// Runs a subcommand on the lock `name`, and exports its metrics as `args` say. A failure to find the engine is exported too.
pub(crate) fn exported(
    args: &MetricsArgs,
    name: &str,
    source: Result<Source, Failure>,
    subcommand: impl FnOnce(Source) -> Result<End, Failure>,
) -> Result<End, Failure> {
    if args.address.is_none() && args.file.is_none() {
        return source.and_then(subcommand);
    }
    #[cfg(feature = "metrics")]
    return export::exported(args, name, source, subcommand);
    #[cfg(not(feature = "metrics"))]
    {
        let _ = (&args.groups, name);
        let message = "this build of leasehold has no metrics; install it with the Cargo feature `metrics`, or remove \
                       `--metrics` and `--metrics-file`";
        Err(Failure::new(crate::exit::USAGE, message))
    }
}

/// Records whether this process may still exit without running its command, for example because the lock is busy. As long as
/// that is possible, it does not overwrite a textfile that another run has written.
pub(crate) fn set_may_be_skipped(may_be_skipped: bool) {
    MAY_BE_SKIPPED.store(may_be_skipped, Ordering::Relaxed);
}

/// Records that the job was stopped, so that the textfile reports no success, whatever the exit code.
pub(crate) fn note_stop() {
    IS_STOPPED.store(true, Ordering::Relaxed);
}

/// Records by when the job should succeed again. That time is written to the textfile if this run succeeds.
pub(crate) fn expect_next_success(time: SystemTime) {
    NEXT_SUCCESS.get_or_init(|| time);
}

/// Exports the metric that marks this process as started with `run --daemon`.
pub(crate) fn declare_daemon() {
    #[cfg(feature = "metrics")]
    {
        use leasehold::metrics::facade::{describe_gauge, gauge};
        describe_gauge!("leasehold_run_daemon", "1 if the command is meant to run until it is stopped.");
        gauge!("leasehold_run_daemon").set(1.0);
    }
}

/// Exports the series of an election before its engine is reached. If the engine's name cannot be determined, connecting
/// reports why.
pub(crate) fn register_election(source: &Source, name: &Name) {
    #[cfg(feature = "metrics")]
    export::register_election(source, name);
    #[cfg(not(feature = "metrics"))]
    let _ = (source, name);
}

/// The series of lost locks in Prometheus's text format, with their values.
#[cfg(feature = "metrics")]
fn losses(samples: &str) -> impl Iterator<Item = (&str, u64)> {
    samples.lines().filter(|line| line.starts_with(leasehold::metrics::raw::LOST)).filter_map(|line| {
        let (series, count) = line.rsplit_once(' ')?;
        Some((series, count.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_need_a_port() {
        for (text, expected) in [(":1", "0.0.0.0:1"), ("localhost:1", "127.0.0.1:1"), ("[::1]:1", "[::1]:1")]
        {
            assert_eq!(parse_address(text).unwrap().to_string(), expected);
        }
        for text in ["", "9464", ":0", ":65536", "127.0.0.1", "http://127.0.0.1:1"] {
            assert!(parse_address(text).is_err(), "{text}");
        }
    }
}
