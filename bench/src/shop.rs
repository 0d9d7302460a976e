//! The case `shop`: orders lock new names at a steady rate, and buyers compete for a few items. Then the link or the load changes.

use std::ops::Range;
use std::time::Duration;

use comfy_table::{Table, presets};
use leasehold_bench::measure::per_second;
use leasehold_core::{Client, Env, IfFree, Moment, Result};
use leasehold_testkit::proxy::{Rule, Way};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::args::Args;
use crate::clients::Clients;
use crate::contest::Contest;
use crate::link::{SPAN_DEFAULT, WORK_DEFAULT, granted_percent, steady};

const ORDERS_PER_SECOND: f64 = 200.0;
const HELD_TTL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Change {
    name: &'static str,
    /// The shortest and the longest delay of a reply afterwards.
    delay_ms: (u64, u64),
    clients: usize,
    items: u128,
    /// Before and after.
    buyers: (usize, usize),
    timeout: Duration,
}

const JITTER: Change = Change {
    name: "jitter",
    delay_ms: (1, 100),
    clients: 1,
    items: 20,
    buyers: (60, 60),
    timeout: Duration::from_secs(1),
};
const CHANGES: [Change; 3] = [
    JITTER,
    Change { name: "far", delay_ms: (250, 250), ..JITTER },
    Change {
        name: "surge",
        delay_ms: (0, 0),
        clients: 8,
        items: 200,
        buyers: (32, 1500),
        timeout: Duration::from_millis(500),
    },
];

/// The result after one change.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    change: &'static str,
    orders_percent: f64,
    buyers_grants_per_s: f64,
}

/// Each change has clients of its own. Fails if one of them loses a lock that it holds throughout.
pub(crate) async fn run(contest: Contest, args: &Args) -> Result<Vec<Row>> {
    let changes = CHANGES
        .iter()
        .filter(|change| args.only.is_empty() || args.only.iter().any(|name| name == change.name));
    let mut load = args.holding(1, WORK_DEFAULT)?;
    load.tasks = changes.clone().map(|change| change.clients).sum();
    let (span, prefix, env) =
        (args.seconds.unwrap_or(SPAN_DEFAULT), contest.site().prefix(), contest.env().clone());
    let connected = Clients::connect(contest, args, &load).await?;
    let set = |rule| connected.proxies.iter().for_each(|proxy| proxy.set(Way::ToClient, rule));
    let (mut rows, mut unused) = (Vec::new(), connected.all.iter().cloned());
    for change in changes {
        set(Rule::default());
        let clients: Vec<_> = unused.by_ref().take(change.clients).collect();
        let prefix = format!("{prefix}/{}", change.name);
        let held = clients[0].mutex(&format!("{prefix}/held"))?.ttl(HELD_TTL).lock().await?;
        let (start, mut buyers) = (env.now() + span / 3, JoinSet::new());
        let mut add_buyers = |count| {
            for client in clients.iter().cycle().take(count) {
                buyers.spawn(buy(
                    client.clone(),
                    env.clone(),
                    prefix.clone(),
                    change,
                    load.hold,
                    start..start + span,
                ));
            }
        };
        add_buyers(change.buyers.0);
        steady(&clients, &format!("{prefix}/before"), ORDERS_PER_SECOND, span / 3, load.hold).await?;
        let [least, most] = <[u64; 2]>::from(change.delay_ms).map(Duration::from_millis);
        set(Rule { delay: least, jitter: most - least, ..Rule::default() });
        add_buyers(change.buyers.1 - change.buyers.0);
        let orders = steady(&clients, &format!("{prefix}/after"), ORDERS_PER_SECOND, span, load.hold).await?;
        let grants = buyers.join_all().await.into_iter().sum::<Result<u64>>()?;
        held.release().await?;
        rows.push(Row {
            change: change.name,
            orders_percent: granted_percent(&orders),
            buyers_grants_per_s: per_second(grants, span),
        });
    }
    Ok(rows)
}

/// Runs one buyer, and returns its number of grants within `counted`.
async fn buy(
    client: Client,
    env: Env,
    prefix: String,
    change: &Change,
    work: Duration,
    counted: Range<Moment>,
) -> Result<u64> {
    let mut grants = 0;
    while env.now() < counted.end {
        let item = client.mutex(&format!("{prefix}/{}", env.rng.next() % change.items))?;
        if let Ok(Some(guard)) = item.lock_within(change.timeout).await.if_free() {
            env.clock.sleep_until(env.now() + work).await;
            grants += u64::from(guard.release().await.is_ok() && counted.contains(&env.now()));
        }
    }
    Ok(grants)
}

pub(crate) fn table(rows: &[Row]) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["change", "orders granted", "buyers' grants/s"]);
    for row in rows {
        table.add_row([
            row.change.into(),
            format!("{:.1}%", row.orders_percent),
            format!("{:.0}", row.buyers_grants_per_s),
        ]);
    }
    table.to_string()
}
