//! The case `crowd`: each workload runs at a small and at a large size, and the ratio of the rates shows how it scales.

mod workloads;

use std::time::Duration;

use comfy_table::{Table, presets};
use leasehold_bench::Load;
use leasehold_core::{Client, Error, ErrorKind, Result};
use nix::sys::resource::{UsageWho, getrusage};
use serde::Serialize;

use crate::contest::Contest;
use workloads::Run;
pub(crate) use workloads::hold_turn;

#[derive(Clone, Copy, Debug)]
enum Workload {
    /// This many clients take turns at one mutex.
    Waiters { clients: usize },
    /// Readers wait behind a writer.
    Readers,
    /// One client takes distinct locks and keeps them.
    Held,
}

/// The rows: a name for `--only`, the workload, and its small and large size. Those with one client come first, so that the
/// process's peak memory is theirs.
const ROWS: [(&str, Workload, usize, usize); 5] = [
    ("waiters-2000", Workload::Waiters { clients: 1 }, 20, 2000),
    ("waiters-9000", Workload::Waiters { clients: 1 }, 20, 9000),
    ("readers", Workload::Readers, 20, 2000),
    ("clients", Workload::Waiters { clients: 20 }, 20, 2000),
    ("held", Workload::Held, 10_000, 100_000),
];

/// The result of one workload.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    name: &'static str,
    small: usize,
    small_per_s: f64,
    large: usize,
    large_per_s: f64,
    ratio: f64,
    /// The peak resident memory of the process so far.
    peak_mb: f64,
}

/// Runs the rows that `only` names, or all that the engine supports. `load.hold` is how long a first holder keeps each large
/// crowd waiting.
pub(crate) async fn run(contest: &Contest, load: Load, only: &[String]) -> Result<Vec<Row>> {
    let names = ROWS.map(|(name, ..)| name);
    if let Some(unknown) = only.iter().find(|name| !names.contains(&name.as_str())) {
        let message = format!("the case `crowd` has no row `{unknown}`; choose from {}", names.join(", "));
        return Err(Error::new(ErrorKind::InvalidInput, "bench", message));
    }
    let mut rows = Vec::new();
    for (name, workload, small, large) in ROWS {
        if !only.is_empty() && !only.iter().any(|chosen| chosen == name) {
            continue;
        }
        let mut clients = Vec::new();
        for _ in 0..if let Workload::Waiters { clients } = workload { clients } else { 1 } {
            clients.push(Client::builder_dyn(leasehold::open(contest.url()).await?).ttl(load.ttl).spawn()?);
        }
        if matches!(workload, Workload::Readers) && !clients[0].info().shared {
            continue;
        }
        let measure = async |size, first_hold| {
            let prefix = format!("leasehold-bench/{:08x}", contest.env().rng.next() >> 96);
            let run = Run { clients: &clients, prefix, size, span: load.span, first_hold };
            let rate = match workload {
                Workload::Waiters { .. } => run.waiters().await,
                Workload::Readers => run.readers().await,
                Workload::Held => run.held().await,
            };
            rate.map_err(|error| error.with("row", name).with("size", size))
        };
        // The small size runs before and after the large one, which evens out a drift of the machine.
        let before = measure(small, Duration::ZERO).await?;
        let large_per_s = measure(large, load.hold).await?;
        let small_per_s = f64::midpoint(before, measure(small, Duration::ZERO).await?);
        let ratio = large_per_s / small_per_s;
        rows.push(Row { name, small, small_per_s, large, large_per_s, ratio, peak_mb: peak_mb()? });
        for client in clients {
            client.shutdown(load.ttl).await?;
        }
    }
    Ok(rows)
}

fn peak_mb() -> Result<f64> {
    let usage = getrusage(UsageWho::RUSAGE_SELF).map_err(|e| {
        Error::new(ErrorKind::Unexpected, "bench", "cannot read the peak memory").with_source(e)
    })?;
    // Linux reports kibibytes.
    Ok(usage.max_rss() as f64 * 1024.0 / 1e6)
}

/// The rows as a Markdown table.
pub(crate) fn table(rows: &[Row]) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["row", "small", "per second", "large", "per second", "ratio", "peak MB"]);
    for row in rows {
        table.add_row([
            row.name.to_owned(),
            row.small.to_string(),
            format!("{:.0}", row.small_per_s),
            row.large.to_string(),
            format!("{:.0}", row.large_per_s),
            format!("{:.2}", row.ratio),
            format!("{:.0}", row.peak_mb),
        ]);
    }
    table.trim_fmt()
}
