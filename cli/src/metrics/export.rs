//! The Prometheus recorder, and the threads that serve it and update the textfile.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::metrics::{BUCKETS, Metrics, facade};
use leasehold::tiers::Connector;
use leasehold::{Clock, Env, Name, Pattern, UrlConnector};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::sync::watch;

use super::endpoint::{Endpoint, Scrapes, listen};
use super::textfile::Textfile;
use super::{MAY_BE_SKIPPED, MetricsArgs, losses};
use crate::engine::observers::METRICS;
use crate::engine::{Source, runtime};
use crate::exit::{End, Failure, USAGE};
use crate::output;
use crate::signals::Blocked;

/// How often the recorder's upkeep runs. The recorder keeps each sample in memory until it is rendered or the upkeep runs.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between updates of the textfile doubles from the first value to the second, so that short runs show too.
const UPDATE_PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

pub(super) fn exported(
    args: &MetricsArgs,
    name: &str,
    source: Result<Source, Failure>,
    subcommand: impl FnOnce(Source) -> Result<End, Failure>,
) -> Result<End, Failure> {
    let file = args.file.as_deref().map(Textfile::create).transpose()?.map(Arc::new);
    let (mut recorder, mut scrapes) = (None, None);
    let end = source.and_then(|source| {
        let observer = observer(args, &source)?.only_for(name);
        let handle = recorder.insert(install(file.as_deref())?);
        scrapes = args.address.map(|address| serve(address, handle.clone())).transpose()?;
        if let Some(file) = &file {
            let (file, handle) = (Arc::clone(file), handle.clone());
            spawn("metrics file", move || keep_updated(&file, &handle))?;
        }
        METRICS.get_or_init(|| observer);
        subcommand(source)
    });
    let samples = recorder.as_ref().map(PrometheusHandle::render).unwrap_or_default();
    // Leave out the age gauges. Every hold and wait is over, but ages are sampled only once a second, so they may be out of
    // date.
    let samples: String =
        samples.split_inclusive('\n').filter(|line| !line.contains("leasehold_oldest_")).collect();
    // CMD has run, so a failure to write the file does not replace its exit code.
    if let Some(Err(message)) = file.map(|file| file.finish(&samples, &end)) {
        output::warning(message);
    }
    // Wait for a scrape to show a lost lock only if the subcommand has failed. If `elect` has lost a lock and still ends
    // without a failure, a signal has asked it to exit, so it should not linger.
    if let Some(scrapes) = scrapes.filter(|_| end.is_err()) {
        await_scrape(scrapes, losses(&samples).map(|(_, count)| count).sum());
    }
    end
}

pub(super) fn register_election(source: &Source, name: &Name) -> Option<()> {
    let metrics = METRICS.get()?;
    let config = source.config().ok()?;
    let engine = match &config {
        Some(config) => config.locate(name).ok()?.engine,
        None => UrlConnector::new(Env::system()).describe(source.url()).ok()?.engine,
    };
    metrics.register_election(engine, name.as_str());
    Some(())
}

fn observer(args: &MetricsArgs, source: &Source) -> Result<Metrics, Failure> {
    let mut groups = args.groups.clone();
    if groups.is_empty() {
        groups = source.config()?.map(|config| config.metric_groups).unwrap_or_default();
    }
    Ok(Metrics::with_groups(groups.iter().map(Pattern::as_str))?)
}

fn install(file: Option<&Textfile>) -> Result<PrometheusHandle, Failure> {
    let mut builder = PrometheusBuilder::new();
    for (name, bounds) in BUCKETS {
        let histogram = Matcher::Full(name.into());
        builder = builder.set_buckets_for_metric(histogram, bounds).map_err(Failure::internal("metrics"))?;
    }
    if let Some(file) = file {
        builder = builder.add_global_label("textfile", file.label());
    }
    let recorder = builder.build_recorder();
    let handle = recorder.handle();
    facade::set_global_recorder(recorder).map_err(Failure::internal("metrics"))?;
    Ok(handle)
}

/// Starts the endpoint. It has its own thread, so that a scrape cannot delay a renewal and a slow disk cannot delay a probe.
fn serve(address: SocketAddr, recorder: PrometheusHandle) -> Result<watch::Receiver<Scrapes>, Failure> {
    let runtime = runtime()?;
    let listener = runtime.block_on(async { listen(address) }).map_err(|error| {
        let message = format!(
            "cannot serve metrics at {address}: {error}; give `--metrics` a free port on this machine, or use `--metrics-file`"
        );
        Failure::new(USAGE, message)
    })?;
    let (scrapes, seen) = watch::channel(Scrapes::new(BootClock.now()));
    runtime.spawn(keep_up(recorder.clone()));
    spawn("metrics", move || runtime.block_on(Endpoint { recorder, scrapes }.serve(listener)))?;
    Ok(seen)
}

/// Starts a thread that runs until the process exits.
fn spawn(name: &str, work: impl FnOnce() -> Infallible + Send + 'static) -> Result<(), Failure> {
    crate::signals::spawn_thread(name, work).map_err(Failure::internal("starting the metrics thread"))
}

async fn keep_up(recorder: PrometheusHandle) {
    loop {
        BootClock.sleep_until(BootClock.now() + UPKEEP_INTERVAL).await;
        recorder.run_upkeep();
    }
}

fn keep_updated(file: &Textfile, recorder: &PrometheusHandle) -> Infallible {
    let (mut pause, mut warned) = (UPDATE_PAUSES.0, false);
    loop {
        thread::sleep(pause);
        pause = (pause * 2).min(UPDATE_PAUSES.1);
        if let Err(message) = file.update(&recorder.render(), MAY_BE_SKIPPED.load(Ordering::Relaxed))
            && !std::mem::replace(&mut warned, true)
        {
            output::note(message);
        }
    }
}

/// Keeps the process alive until a scrape has returned these losses, the next scrape is overdue, or a signal arrives. The
/// command has ended and the lock is released by now.
fn await_scrape(mut scrapes: watch::Receiver<Scrapes>, losses: u64) -> Option<()> {
    let (clock, seen): (&dyn Clock, _) = (&BootClock, *scrapes.borrow());
    let left = seen.next_by().since(clock.now());
    if seen.losses >= losses || left.is_zero() {
        return None;
    }
    let left = output::span(left);
    output::note(format_args!("waiting up to {left} for a scrape of `--metrics` to show the loss"));
    runtime().ok()?.block_on(async {
        let signals = Blocked::new().ok()?.listen().ok()?;
        let shown = clock.in_time(seen.next_by(), scrapes.wait_for(|scrapes| scrapes.losses >= losses));
        signals.or(shown).await.ok().map(drop)
    })
}
