//! The case `link`: one client locks new names at a steady rate, while the replies of an idle engine become slower.

use std::time::Duration;

use comfy_table::{Table, presets};
use leasehold_bench::measure::median;
use leasehold_core::{Client, IfFree, Result};
use leasehold_testkit::proxy::{Rule, Way};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::args::Args;
use crate::clients::Clients;
use crate::contest::Contest;

/// The shortest and the longest delay of a reply on each link, in milliseconds.
const LINKS: [(u64, u64); 3] = [(20, 20), (80, 80), (1, 40)];
const CALLS_PER_SECOND: f64 = 300.0;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const WORK_DEFAULT: Duration = Duration::from_millis(5);
pub(crate) const SPAN_DEFAULT: Duration = Duration::from_secs(6);

/// The result on one link.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    delay_ms: (u64, u64),
    granted_percent: f64,
    median_wait_ms: Option<f64>,
}

/// Each link has a client of its own, which first runs without a delay.
pub(crate) async fn run(contest: Contest, args: &Args) -> Result<Vec<Row>> {
    let mut load = args.holding(1, WORK_DEFAULT)?;
    load.tasks = LINKS.len();
    let (span, prefix) = (args.seconds.unwrap_or(SPAN_DEFAULT), contest.site().prefix());
    let clients = Clients::connect(contest, args, &load).await?;
    let set = |rule| clients.proxies.iter().for_each(|proxy| proxy.set(Way::ToClient, rule));
    let mut rows = Vec::new();
    for (client, (least, most)) in clients.all.chunks(1).zip(LINKS) {
        set(Rule::default());
        steady(client, &format!("{prefix}/{least}/fast"), CALLS_PER_SECOND, span / 3, load.hold).await?;
        let [delay, jitter] = [least, most - least].map(Duration::from_millis);
        set(Rule { delay, jitter, ..Rule::default() });
        let waits =
            steady(client, &format!("{prefix}/{least}/slow"), CALLS_PER_SECOND, span, load.hold).await?;
        rows.push(Row {
            delay_ms: (least, most),
            granted_percent: granted_percent(&waits),
            median_wait_ms: median(waits.iter().flatten().map(|wait| 1000.0 * wait.as_secs_f64())),
        });
    }
    Ok(rows)
}

pub(crate) fn granted_percent(waits: &[Option<Duration>]) -> f64 {
    100.0 * waits.iter().flatten().count() as f64 / waits.len() as f64
}

/// Starts each call on time, whether or not the earlier ones have ended. Returns its wait, if it got the lock.
pub(crate) async fn steady(
    clients: &[Client],
    prefix: &str,
    rate: f64,
    span: Duration,
    work: Duration,
) -> Result<Vec<Option<Duration>>> {
    let (start, mut calls) = (clients[0].clock().now(), JoinSet::new());
    for (nth, client) in (0..=(span.as_secs_f64() * rate) as u32).zip(clients.iter().cycle()) {
        client.clock().sleep_until(start + Duration::from_secs_f64(f64::from(nth) / rate)).await;
        let (mutex, client) = (client.mutex(&format!("{prefix}/{nth}"))?, client.clone());
        calls.spawn(async move {
            let began = client.clock().now();
            let guard = mutex.lock_within(TIMEOUT).await.if_free().ok()??;
            let granted = client.clock().now();
            client.clock().sleep_until(granted + work).await;
            guard.release().await.ok().map(|()| granted.since(began))
        });
    }
    Ok(calls.join_all().await)
}

pub(crate) fn table(rows: &[Row]) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["delay in ms", "granted", "median wait in ms"]);
    for Row { delay_ms: (least, most), granted_percent, median_wait_ms } in rows {
        let wait = median_wait_ms.map_or("-".into(), |wait| format!("{wait:.0}"));
        table.add_row([format!("{least} to {most}"), format!("{granted_percent:.1}%"), wait]);
    }
    table.to_string()
}
