//! The case `fleet`: separate clients take turns at one lock. Rounds of all clients alternate with rounds of a few, so that the
//! ratio of their rates survives a noisy machine.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use comfy_table::{Table, presets};
use leasehold_bench::Load;
use leasehold_bench::floor::Connections;
use leasehold_bench::measure::{median, per_second};
use leasehold_core::{Client, Error, ErrorKind, Moment, Result};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::args::Args;
use crate::clients::Clients;
use crate::contest::Contest;
use crate::crowd::hold_turn;

const CLIENTS_DEFAULT: usize = 64;
const HOLD_DEFAULT: Duration = Duration::from_millis(1);
/// The time of all clients' rounds together.
const SPAN_DEFAULT: Duration = Duration::from_secs(10);
/// The number of clients in the rounds for comparison.
const FEW: usize = 4;
/// The longest round of the few clients, whose queue fills at once.
const FEW_SPAN_MAX: Duration = Duration::from_secs(1);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

/// The result. Rates and the ratio are medians over the rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    clients: usize,
    rate_per_s: f64,
    few_per_s: f64,
    ratio: f64,
    /// The fewest clients that got the lock in a round of all.
    served: usize,
    errors: usize,
    last_error: Option<String>,
    /// The most connections that the server had at the end of a round.
    connections: Option<u64>,
}

/// What one client did in one round.
#[derive(Default)]
struct Turns {
    /// Acquisitions before the round's end.
    timed: u64,
    served: bool,
    errors: Vec<Error>,
}

struct Round {
    rate_per_s: f64,
    turns: Vec<Turns>,
    connections: Option<u64>,
}

/// Connects the clients, to the engine or to a lock service over it, and runs the rounds.
pub(crate) async fn run(contest: Contest, args: &Args) -> Result<Row> {
    let mut load = args.holding(CLIENTS_DEFAULT, HOLD_DEFAULT)?;
    let rounds = args.rounds.max(1);
    load.span = args.choice().span.unwrap_or(SPAN_DEFAULT) / rounds;
    if load.tasks < FEW {
        let message = format!("the case `fleet` compares with {FEW} clients; give `--tasks {FEW}` or more");
        return Err(Error::new(ErrorKind::InvalidInput, "bench", message));
    }
    let mut connections = Connections::open(&contest.site()).await?;
    let prefix = contest.site().prefix();
    let connected = Clients::connect(contest, args, &load).await?;
    let clients = &connected.all;
    let short = Load { span: load.span.min(FEW_SPAN_MAX), ..load };
    let (mut few, mut all) = (Vec::new(), Vec::new());
    for nth in 0..rounds {
        few.push(round(&clients[..FEW], &format!("{prefix}/{nth}/few"), short, &mut connections).await?);
        all.push(round(clients, &format!("{prefix}/{nth}/all"), load, &mut connections).await?);
    }
    Ok(Row::new(load.tasks, &few, &all))
}

/// All clients ask at once and take turns until the time is over. Those that wait then have one TTL to get a last turn.
async fn round(clients: &[Client], name: &str, load: Load, connections: &mut Connections) -> Result<Round> {
    let clock = clients[0].clock();
    let (end, inside) = (clock.now() + load.span, Arc::new(AtomicBool::new(false)));
    let mut tasks = JoinSet::new();
    for client in clients {
        tasks.spawn(take_turns(client.clone(), name.to_owned(), load, end, Arc::clone(&inside)));
    }
    clock.sleep_until(end).await;
    let connections = connections.count().await?;
    let turns = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let rate_per_s = per_second(turns.iter().map(|turns| turns.timed).sum(), load.span);
    Ok(Round { rate_per_s, turns, connections })
}

/// Counts the engine's errors, and fails only if two clients hold the lock.
async fn take_turns(
    client: Client,
    name: String,
    load: Load,
    end: Moment,
    inside: Arc<AtomicBool>,
) -> Result<Turns> {
    let (clock, mutex, mut turns) = (client.clock(), client.mutex(&name)?, Turns::default());
    while let Some(acquired) = clock.in_time(end + load.ttl, mutex.lock()).await {
        match acquired {
            Ok(guard) => {
                turns.timed += u64::from(clock.now() < end);
                turns.served = true;
                hold_turn(&**clock, load.hold, &inside).await?;
                turns.errors.extend(guard.release().await.err());
            }
            Err(error) => {
                turns.errors.push(error);
                clock.sleep_until(clock.now() + PAUSE_AFTER_ERROR).await;
            }
        }
        if clock.now() >= end {
            break;
        }
    }
    Ok(turns)
}

impl Row {
    fn new(clients: usize, few: &[Round], all: &[Round]) -> Self {
        let rate = |rounds: &[Round]| median(rounds.iter().map(|round| round.rate_per_s)).unwrap_or(0.0);
        let compared = few.iter().zip(all).filter(|(few, _)| few.rate_per_s > 0.0);
        let served = all.iter().map(|round| round.turns.iter().filter(|turns| turns.served).count());
        let errors = || few.iter().chain(all).flat_map(|round| &round.turns).flat_map(|turns| &turns.errors);
        Self {
            clients,
            rate_per_s: rate(all),
            few_per_s: rate(few),
            ratio: median(compared.map(|(few, all)| all.rate_per_s / few.rate_per_s)).unwrap_or(0.0),
            served: served.min().unwrap_or(0),
            errors: errors().count(),
            last_error: errors().next_back().map(Error::to_string),
            connections: all.iter().filter_map(|round| round.connections).max(),
        }
    }
}

/// The row as a Markdown table, followed by the last error.
pub(crate) fn table(row: &Row) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["clients", "per second", "4 clients", "ratio", "served", "errors", "connections"]);
    table.add_row([
        row.clients.to_string(),
        format!("{:.0}", row.rate_per_s),
        format!("{:.0}", row.few_per_s),
        format!("{:.2}", row.ratio),
        row.served.to_string(),
        row.errors.to_string(),
        row.connections.map_or_else(|| "-".to_owned(), |count| count.to_string()),
    ]);
    let error = row.last_error.as_ref().map(|error| format!("\n\nlast error: {error}"));
    table.trim_fmt() + &error.unwrap_or_default()
}
