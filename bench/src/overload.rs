//! The case `overload`: more and more callers share a few clients, and ask for one of many names with a timeout.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use comfy_table::{Table, presets};
use leasehold_bench::measure::per_second;
use leasehold_core::{Client, Env, IfFree, Moment, Result};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::args::Args;
use crate::clients::Clients;
use crate::contest::Contest;
use crate::crowd::hold_turn;

const CLIENTS_DEFAULT: usize = 8;
const WORK_DEFAULT: Duration = Duration::from_millis(5);
const SPAN_DEFAULT: Duration = Duration::from_secs(6);
/// The callers of each client in the last step. The two steps before it have a 64th and an 8th as many.
const CALLERS_DEFAULT: usize = 256;
const NAMES: usize = 200;
const UNRELATED_TTL_DEFAULT: Duration = Duration::from_secs(10);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);

/// The result of one step.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    callers: usize,
    grants_per_s: f64,
    errors: u64,
}

/// What the callers of one step share.
struct Step {
    /// Each lock's name, and whether a caller holds it.
    locks: Vec<(String, AtomicBool)>,
    timeout: Duration,
    is_skewed: bool,
    work: Duration,
    counted: Range<Moment>,
    env: Env,
}

/// Counts the engine's errors. Fails if a lock has two holders, or if an unrelated lock is lost.
pub(crate) async fn run(contest: Contest, args: &Args) -> Result<Vec<Row>> {
    let load = args.holding(CLIENTS_DEFAULT, WORK_DEFAULT)?;
    let span = args.seconds.unwrap_or(SPAN_DEFAULT);
    let (prefix, env) = (contest.site().prefix(), contest.env().clone());
    let clients = Clients::connect(contest, args, &load).await?;
    let ttl = args.choice().ttl.unwrap_or(UNRELATED_TTL_DEFAULT);
    let unrelated = clients.all[0].mutex(&format!("{prefix}/unrelated"))?.ttl(ttl).lock().await?;
    let mut rows = Vec::new();
    for divisor in [64, 8, 1] {
        let callers = load.tasks * args.callers.unwrap_or(CALLERS_DEFAULT).div_ceil(divisor);
        // The load settles only after the first callers have timed out.
        let start = env.now() + args.timeout + span / 3;
        let step = Arc::new(Step {
            locks: (0..NAMES).map(|nth| (format!("{prefix}/{divisor}/{nth}"), false.into())).collect(),
            timeout: args.timeout,
            is_skewed: args.skewed,
            work: load.hold,
            counted: start..start + span,
            env: env.clone(),
        });
        let each = clients.all.iter().cycle().take(callers);
        let tasks: JoinSet<_> = each.map(|client| Arc::clone(&step).call(client.clone())).collect();
        let (grants, errors): (Vec<u64>, Vec<u64>) =
            tasks.join_all().await.into_iter().collect::<Result<_>>()?;
        rows.push(Row {
            callers,
            grants_per_s: per_second(grants.iter().sum(), span),
            errors: errors.iter().sum(),
        });
    }
    unrelated.release().await?;
    Ok(rows)
}

impl Step {
    /// Chooses the lock and the timeout of a call. If skewed, a lock's popularity is about inverse to its rank.
    fn draw(&self) -> (usize, Duration) {
        let random = self.env.rng.next();
        if !self.is_skewed {
            return ((random % NAMES as u128) as usize, self.timeout);
        }
        let rank = (NAMES as f64).powf(f64::from(random as u32) / f64::from(u32::MAX));
        (rank as usize - 1, self.timeout / 4 * 4u32.pow((random % 3) as u32))
    }

    /// Runs one caller, and returns its numbers of grants and errors.
    async fn call(self: Arc<Self>, client: Client) -> Result<(u64, u64)> {
        let (clock, mut grants, mut errors) = (&*self.env.clock, 0, 0);
        while clock.now() < self.counted.end {
            let (nth, timeout) = self.draw();
            let (name, is_held) = &self.locks[nth];
            let result = match client.mutex(name)?.lock_within(timeout).await.if_free() {
                Ok(Some(guard)) => {
                    grants += u64::from(self.counted.contains(&clock.now()));
                    hold_turn(clock, self.work, is_held).await?;
                    guard.release().await
                }
                other => other.map(drop),
            };
            if result.is_err() {
                errors += 1;
                clock.sleep_until(clock.now() + PAUSE_AFTER_ERROR).await;
            }
        }
        Ok((grants, errors))
    }
}

pub(crate) fn table(rows: &[Row]) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["callers", "grants/s", "errors"]);
    for row in rows {
        table.add_row([row.callers.to_string(), format!("{:.0}", row.grants_per_s), row.errors.to_string()]);
    }
    table.to_string()
}
