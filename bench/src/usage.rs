//! The case `usage`: the share of time for which a lock that is always wanted is in use, when separate clients wait for it, try it,
//! give a timeout, take permits, or read beside a writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use comfy_table::{Table, presets};
use leasehold_bench::measure::per_second;
use leasehold_core::claim::CAPACITY_MAX;
use leasehold_core::{Client, Env, Error, ErrorKind, IfFree, Moment, Result};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::args::Args;
use crate::clients::Clients;
use crate::contest::Contest;

const CLIENTS_DEFAULT: usize = 60;
const WORK_DEFAULT: Duration = Duration::from_millis(100);
/// How long each pattern runs.
const SPAN_DEFAULT: Duration = Duration::from_secs(6);
const PERMITS: u32 = 20;
/// The longest pause of a client before each call. The pauses are uniformly distributed.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// How the clients ask for the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Pattern {
    /// Wait for a mutex
    Wait,
    /// Try a mutex
    Try,
    /// Wait for a mutex until `--timeout`
    Timeout,
    /// Wait for one of 20 permits
    Permits,
    /// Wait to read, while one client waits to write
    Readers,
    /// Wait for a mutex, with no work and no pauses
    Handoff,
}

/// The result of one pattern.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    pattern: Pattern,
    callers: usize,
    /// The time of all work, divided by the time that the lock offers. Readers count as one while they overlap.
    in_use: f64,
    grants_per_s: f64,
    /// Calls that found the lock busy.
    busy: u64,
    errors: usize,
    last_error: Option<String>,
}

/// What the clients of one pattern share.
struct Run {
    pattern: Pattern,
    name: String,
    work: Duration,
    timeout: Duration,
    end: Moment,
    env: Env,
    /// The weight of the current holders.
    inside: AtomicU32,
    /// Whether the lock has had too many holders.
    overfull: AtomicBool,
}

/// What one caller did.
#[derive(Default)]
struct Calls {
    /// The start and end of each piece of work that began before the run's end.
    work: Vec<(Moment, Moment)>,
    busy: u64,
    errors: Vec<Error>,
}

/// Runs each pattern that the engine supports. Counts the engine's errors, and fails only if a lock has too many holders.
pub(crate) async fn run(contest: Contest, args: &Args) -> Result<Vec<Row>> {
    let load = args.holding(CLIENTS_DEFAULT, WORK_DEFAULT)?;
    let span = args.choice().span.unwrap_or(SPAN_DEFAULT);
    let (prefix, env) = (contest.site().prefix(), contest.env().clone());
    let clients = Clients::connect(contest, args, &load).await?;
    for client in &clients.all {
        client.mutex(&format!("{prefix}/warm"))?.lock().await?.release().await?;
    }
    let info = clients.all[0].info();
    let chosen = if args.pattern.is_empty() { Pattern::value_variants() } else { &args.pattern };
    let mut rows = Vec::new();
    for &pattern in chosen {
        if pattern == Pattern::Permits && !info.permits() || pattern == Pattern::Readers && !info.shared {
            continue;
        }
        let run = Arc::new(Run {
            pattern,
            name: format!("{prefix}/{pattern:?}"),
            work: if pattern == Pattern::Handoff { Duration::ZERO } else { load.hold },
            timeout: args.timeout,
            end: env.now() + span,
            env: env.clone(),
            inside: AtomicU32::new(0),
            overfull: AtomicBool::new(false),
        });
        let mut tasks = JoinSet::new();
        for (nth, client) in
            clients.all.iter().cycle().take(load.tasks * args.callers.unwrap_or(1)).enumerate()
        {
            let (run, client) = (Arc::clone(&run), client.clone());
            tasks.spawn(async move { run.call_until_end(&client, nth == 0).await });
        }
        let calls = tasks.join_all().await;
        if run.overfull.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorKind::Unexpected, "bench", "the lock had too many holders at once"));
        }
        rows.push(Row::new(&run, span, &calls));
    }
    Ok(rows)
}

impl Run {
    async fn call_until_end(&self, client: &Client, is_writer: bool) -> Calls {
        let (clock, mut calls) = (&self.env.clock, Calls::default());
        while clock.now() < self.end {
            if self.pattern != Pattern::Handoff || !calls.errors.is_empty() {
                let pause = PAUSE_MAX / 1024 * (self.env.rng.next() % 1024) as u32;
                clock.sleep_until(clock.now() + pause).await;
            }
            match self.call(client, is_writer, &mut calls).await {
                Ok(is_won) => calls.busy += u64::from(!is_won),
                Err(error) => calls.errors.push(error),
            }
        }
        calls
    }

    /// Takes the lock, works and releases it. Returns `false` if the lock is busy.
    async fn call(&self, client: &Client, is_writer: bool, calls: &mut Calls) -> Result<bool> {
        let name = &self.name;
        let guard = match self.pattern {
            Pattern::Wait | Pattern::Handoff => Some(client.mutex(name)?.lock().await?),
            Pattern::Try => client.mutex(name)?.try_lock().await.if_free()?,
            Pattern::Timeout => client.mutex(name)?.lock_within(self.timeout).await.if_free()?,
            Pattern::Readers if is_writer => Some(client.rwlock(name)?.write().await?),
            Pattern::Readers => Some(client.rwlock(name)?.read().await?),
            Pattern::Permits => {
                let permit = client.semaphore(name, PERMITS)?.acquire().await?;
                calls.work.extend(self.do_work(is_writer).await);
                return permit.release().await.map(|()| true);
            }
        };
        let Some(guard) = guard else { return Ok(false) };
        calls.work.extend(self.do_work(is_writer).await);
        guard.release().await.map(|()| true)
    }

    /// Works unless the run has ended, and returns when.
    async fn do_work(&self, is_writer: bool) -> Option<(Moment, Moment)> {
        let began = Some(self.env.now()).filter(|now| *now < self.end)?;
        let (weight, capacity) = match self.pattern {
            Pattern::Permits => (1, PERMITS),
            Pattern::Readers => (if is_writer { CAPACITY_MAX } else { 1 }, CAPACITY_MAX),
            _ => (1, 1),
        };
        if self.inside.fetch_add(weight, Ordering::AcqRel) > capacity - weight {
            self.overfull.store(true, Ordering::Relaxed);
        }
        if !self.work.is_zero() {
            self.env.clock.sleep_until(self.env.now() + self.work).await;
        }
        self.inside.fetch_sub(weight, Ordering::AcqRel);
        Some((began, self.env.now().min(self.end)))
    }
}

impl Row {
    fn new(run: &Run, span: Duration, calls: &[Calls]) -> Self {
        let mut work: Vec<_> = calls.iter().flat_map(|calls| &calls.work).copied().collect();
        work.sort_unstable();
        let used = if run.pattern == Pattern::Permits {
            work.iter().map(|(began, ended)| ended.since(*began)).sum::<Duration>() / PERMITS
        } else {
            covered(&work)
        };
        let errors = || calls.iter().flat_map(|calls| &calls.errors);
        Self {
            pattern: run.pattern,
            callers: calls.len(),
            in_use: used.div_duration_f64(span),
            grants_per_s: per_second(work.len() as u64, span),
            busy: calls.iter().map(|calls| calls.busy).sum(),
            errors: errors().count(),
            last_error: errors().next_back().map(Error::to_string),
        }
    }
}

/// The length of the union of these intervals, which are sorted by their starts.
fn covered(intervals: &[(Moment, Moment)]) -> Duration {
    let (mut total, mut reached) = (Duration::ZERO, Moment::BOOT);
    for &(began, ended) in intervals {
        total += ended.since(began.max(reached));
        reached = reached.max(ended);
    }
    total
}

/// The rows as a Markdown table, followed by the last error of each.
pub(crate) fn table(rows: &[Row]) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["pattern", "callers", "in use", "grants/s", "busy", "errors"]);
    let mut errors = Vec::new();
    for row in rows {
        let pattern = leasehold_core::engine::word(&row.pattern);
        errors.extend(row.last_error.as_ref().map(|error| format!("\n\nlast error of {pattern}: {error}")));
        table.add_row([
            pattern,
            row.callers.to_string(),
            if row.pattern == Pattern::Handoff { "-".into() } else { format!("{:.0}%", row.in_use * 100.0) },
            format!("{:.0}", row.grants_per_s),
            row.busy.to_string(),
            row.errors.to_string(),
        ]);
    }
    table.trim_fmt() + &errors.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_work_counts_once() {
        let intervals = [(0, 10), (2, 4), (8, 15), (20, 21)];
        let intervals =
            intervals.map(|(began, ended)| (Moment::from_nanos(began), Moment::from_nanos(ended)));
        assert_eq!(covered(&intervals), Duration::from_nanos(16));
    }
}
