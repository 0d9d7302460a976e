//! The Prometheus recorder, and the thread that serves it and updates the textfile.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::metrics::{BUCKETS, Metrics, facade};
use leasehold::{Clock, Pattern};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use nix::sys::signal::{SigSet, SigmaskHow};
use tokio::runtime::Runtime;

use super::MetricsArgs;
use super::textfile::Textfile;
use crate::engine::{Source, runtime};
use crate::exit::{CANNOT_CREATE, End, Failure, USAGE};
use crate::output;

/// The pause between updates of the textfile doubles from the first value to the second, so that short runs show too.
const UPDATE_PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// Set once the recorder is installed.
pub(super) static OBSERVER: OnceLock<Metrics> = OnceLock::new();

pub(super) fn exported(
    args: &MetricsArgs,
    source: Result<Source, Failure>,
    subcommand: impl FnOnce(Source) -> Result<End, Failure>,
) -> Result<End, Failure> {
    let file = args.file.as_deref().map(Textfile::create).transpose();
    let file = file.map_err(|message| Failure::new(CANNOT_CREATE, message))?.map(Arc::new);
    let mut recorder = None;
    let end = source.and_then(|source| {
        let observer = observer(args, &source)?;
        recorder = Some(start(args.address, file.clone())?);
        OBSERVER.get_or_init(|| observer);
        subcommand(source)
    });
    let samples = recorder.as_ref().map(PrometheusHandle::render).unwrap_or_default();
    // The exit code stays that of CMD, which has run.
    if let Some(Err(message)) = file.map(|file| file.finish(&samples, &end)) {
        output::warning(message);
    }
    end
}

fn observer(args: &MetricsArgs, source: &Source) -> Result<Metrics, Failure> {
    let mut groups = args.groups.clone();
    if groups.is_empty() {
        groups = source.config()?.map(|config| config.metric_groups).unwrap_or_default();
    }
    Ok(Metrics::with_groups(groups.iter().map(Pattern::as_str))?)
}

/// Installs the recorder and starts the exporter. It has a thread of its own, so that a scrape or a slow disk delays no renewal.
fn start(address: Option<SocketAddr>, file: Option<Arc<Textfile>>) -> Result<PrometheusHandle, Failure> {
    let mut builder = PrometheusBuilder::new();
    for (name, bounds) in BUCKETS {
        let histogram = Matcher::Full(name.into());
        builder = builder.set_buckets_for_metric(histogram, bounds).map_err(Failure::internal("metrics"))?;
    }
    if let Some(file) = &file {
        builder = builder.add_global_label("textfile", file.label());
    }
    let runtime = runtime()?;
    let recorder = match address {
        None => builder.build_recorder(),
        Some(address) => {
            let _runtime = runtime.enter();
            let (recorder, server) =
                builder.with_http_listener(address).build().map_err(|error| cannot_listen(address, error))?;
            runtime.spawn(server);
            recorder
        }
    };
    let handle = recorder.handle();
    facade::set_global_recorder(recorder).map_err(Failure::internal("metrics"))?;
    if let Some(file) = file {
        runtime.spawn(keep_updated(file, handle.clone()));
    }
    run_in_thread(runtime).map_err(Failure::internal("starting the metrics thread"))?;
    Ok(handle)
}

fn cannot_listen(address: SocketAddr, error: BuildError) -> Failure {
    let cause = match error {
        BuildError::FailedToCreateHTTPListener(cause) => cause,
        other => other.to_string(),
    };
    let message = format!(
        "cannot serve metrics at {address}: {cause}; give `--metrics` a free port on this machine, or use `--metrics-file`"
    );
    Failure::new(USAGE, message)
}

/// Runs the runtime's tasks until the process exits. The thread blocks all signals: the subcommand reads them from a descriptor, and
/// one that was delivered to this thread would end the process instead.
fn run_in_thread(runtime: Runtime) -> io::Result<()> {
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let spawned = thread::Builder::new()
        .name("metrics".into())
        .spawn(move || runtime.block_on(std::future::pending::<()>()));
    mask.thread_set_mask()?;
    spawned.map(drop)
}

async fn keep_updated(file: Arc<Textfile>, recorder: PrometheusHandle) {
    let (mut pause, mut warned) = (UPDATE_PAUSES.0, false);
    loop {
        BootClock.sleep_until(BootClock.now() + pause).await;
        pause = (pause * 2).min(UPDATE_PAUSES.1);
        if let Err(message) = file.update(&recorder.render())
            && !std::mem::replace(&mut warned, true)
        {
            output::note_unless_blocked(message);
        }
    }
}
