//! Fault injection: clients lock while the members of a cluster, or the replicas of the lock service, fail one after the other.
//! Afterwards every client must get every lock, no conflicting holds may overlap, tokens must have risen, and no claim may be left.

mod client;
pub(crate) mod history;
mod plain;

use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use leasehold::{Client, Engine, EngineInfo, Env};
use leasehold_core::engine::Query;
use tokio::sync::watch;

use crate::servers::ensemble::Kind;
use crate::servers::nemesis::{Fault, FaultCounts, FaultInjector, Plan};
use crate::verdict::{Failure, Verdict, ensure, note};
use crate::wait::{Waits, within};
use client::{Record, SHORT_HOLDS, Workload};
use plain::Plain;

/// The prefix of all lock names in this test.
const PREFIX: &str = "faults/";
/// After the last fault, every waiter must get its lock within this time.
const PEACE: Duration = Duration::from_secs(60);
/// The default TTL, unless the engine's shortest is longer.
const TTL_MS: u64 = 2_000;

/// The options of a run.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct FaultInjection {
    /// Which servers to start.
    #[arg(value_enum)]
    kind: Kind,
    /// How long, in seconds.
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// Decides who does what when; times are real, so two runs of a seed are alike but not the same.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Clients, each with a session of its own. The service gets as many again that use its plain routes.
    #[arg(long, default_value_t = 4)]
    clients: usize,
    /// Tasks of each client.
    #[arg(long, default_value_t = 4)]
    tasks: usize,
    /// Locks that they all want.
    #[arg(long, default_value_t = 3)]
    locks: usize,
    /// The TTL of every lock, in milliseconds; 0 for the shortest that the engine offers, or 2 s if that is less.
    #[arg(long, default_value_t = 0)]
    ttl_ms: u64,
    /// The faults. The default is `kill,pause,cut-off`, and for the service `kill,stop,pause`.
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<Fault>,
}

/// Injects the faults and prints a line of statistics. The exit code is 0 for a pass, 1 for a violation, and 2 if the test
/// could not be carried out.
pub(crate) fn main(options: &FaultInjection) -> ExitCode {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    let (text, code) = match runtime.block_on(run(options)) {
        Ok(figures) => (figures, 0),
        Err(failure @ (Failure::Violation(_) | Failure::Timeout { .. })) => (failure.to_string(), 1),
        Err(failure @ Failure::Trouble(_)) => (failure.to_string(), 2),
    };
    // A closed stdout does not change the result.
    drop(writeln!(std::io::stdout(), "{text}"));
    ExitCode::from(code)
}

impl FaultInjection {
    fn plan(&self) -> Plan {
        let mut plan = Plan::new(self.kind, self.seed);
        if !self.faults.is_empty() {
            plan.faults.clone_from(&self.faults);
        }
        if self.kind.is_service() {
            plan.pause_extra = self.ttl_wanted();
        }
        plan
    }

    fn ttl_wanted(&self) -> Duration {
        Duration::from_millis(if self.ttl_ms == 0 { TTL_MS } else { self.ttl_ms })
    }

    fn ttl(&self, info: &EngineInfo) -> Duration {
        if self.ttl_ms == 0 { self.ttl_wanted().max(info.ttl_min) } else { self.ttl_wanted() }
    }

    /// How many locks there are. On the service, each client adds one that is held for long.
    fn all_locks(&self) -> usize {
        self.locks + if self.kind.is_service() { self.clients } else { 0 }
    }

    /// The workload of one task. On the service, the first task of each client holds its lock for long enough to renew it,
    /// and to be holding it when a replica fails.
    fn workload(&self, task: usize, ttl: Duration, over: &watch::Sender<bool>) -> Workload {
        let (locks, holds) = if self.kind.is_service() && task % (self.clients * self.tasks) < self.clients {
            (self.locks..self.all_locks(), ttl / 4..ttl * 5 / 4)
        } else {
            (0..self.locks, SHORT_HOLDS)
        };
        let seed = self.seed.wrapping_mul(1_000_003).wrapping_add(task as u64);
        Workload { locks, holds, seed, over: over.subscribe() }
    }
}

async fn run(options: &FaultInjection) -> Verdict<String> {
    note(&format!("{options:?}"));
    let (kind, plan) = (options.kind, options.plan());
    let mut injector = tokio::task::spawn_blocking(move || FaultInjector::start(kind, plan)).await??;
    let url = injector.ensemble.url();
    let clients = open(options, &url).await?;
    let record = Arc::new(Record::default());
    let counts = run_clients(options, &mut injector, &clients, &record).await?;
    aftermath(options, &url, &clients).await?;
    let holds = std::mem::take(&mut *record.holds());
    let was_hit =
        if kind.is_service() { counts.total() >= options.plan().faults.len() } else { counts.leaders > 0 };
    judge(figures(options, &holds, &record, counts), holds, was_hit)
}

/// `was_hit` says whether a fault has hit the leader or, where there is none, whether every kind of fault was injected.
fn judge(figures: String, holds: Vec<history::Hold>, was_hit: bool) -> Verdict<String> {
    let is_conclusive = !holds.is_empty() && was_hit;
    let violations = history::check(holds);
    if let Some(first) = violations.first() {
        let message = format!("{figures}, {} violations; the first: {first}", violations.len());
        return Err(Failure::Violation(message));
    }
    // A run without holds or without enough faults proves nothing.
    if !is_conclusive {
        return Err(Failure::Trouble(format!(
            "{figures}; no lock was held or too few faults hit; raise --seconds"
        )));
    }
    Ok(format!("{figures}, no violation, nothing left"))
}

/// Opens an engine. The cluster may be without a leader just then.
async fn connect(url: &str) -> Verdict<Arc<dyn Engine>> {
    Waits { bound: PEACE, faults: true }.ask(async || leasehold::open(url).await).await
}

async fn open(options: &FaultInjection, url: &str) -> Verdict<Vec<Client>> {
    let mut clients = Vec::new();
    for _ in 0..options.clients {
        let engine = connect(url).await?;
        let ttl = options.ttl(engine.info());
        clients.push(Client::builder_dyn(engine).ttl(ttl).spawn()?);
    }
    Ok(clients)
}

/// Runs the clients while faults are injected.
async fn run_clients(
    options: &FaultInjection,
    injector: &mut FaultInjector,
    clients: &[Client],
    record: &Arc<Record>,
) -> Verdict<FaultCounts> {
    let over = watch::Sender::new(false);
    let replicas: Vec<_> = injector.ensemble.members().iter().map(|member| member.addr()).collect();
    let (mut tasks, count) = (Vec::new(), clients.len() * options.tasks);
    for (nth, client) in clients.iter().cycle().take(count).enumerate() {
        let ttl = options.ttl(client.info());
        tasks.push(tokio::spawn(client::live(
            client.clone(),
            options.workload(nth, ttl, &over),
            Arc::clone(record),
        )));
        if options.kind.is_service() {
            let workload = options.workload(count + nth, ttl, &over);
            tasks.push(tokio::spawn(Plain::new(replicas.clone(), ttl, workload, Arc::clone(record)).live()));
        }
    }
    let clock = Env::system().clock;
    for second in 1..=options.seconds {
        clock.sleep_until(clock.now() + Duration::from_secs(1)).await;
        if second % 10 == 0 {
            let holds = record.holds().len();
            note(&format!("{second} s of {}: {holds} holds", options.seconds));
        }
    }
    let counts = tokio::task::block_in_place(|| injector.peace())?;
    // The faults are over. Every waiter now gets its lock, and then all tasks finish.
    over.send_replace(true);
    within(PEACE, "everybody gets in once there is peace", async {
        for task in tasks {
            task.await??;
        }
        Ok(counts)
    })
    .await?
}

/// Checks that after the faults every client can acquire every lock, and that no claim is left afterwards.
async fn aftermath(options: &FaultInjection, url: &str, clients: &[Client]) -> Verdict {
    let clock = Env::system().clock;
    within(PEACE, "every client gets every lock", async {
        for client in clients {
            for nth in 0..options.all_locks() {
                client.rwlock(&format!("{PREFIX}{nth}"))?.write().await?.release().await?;
            }
            client.shutdown(PEACE).await?;
        }
        Ok::<_, Failure>(())
    })
    .await??;
    let onlooker = Client::builder_dyn(connect(url).await?).spawn()?;
    let query = || Query { prefix: PREFIX.into(), limit: 100, ..Query::default() };
    within(PEACE, "nothing is left", async {
        while !onlooker.inspect(query()).await?.queues.is_empty() {
            clock.sleep_until(clock.now() + Duration::from_millis(50)).await;
        }
        Ok::<_, Failure>(())
    })
    .await??;
    ensure!(onlooker.inspect(query()).await?.queues.is_empty(), "something has come back");
    Ok(())
}

fn figures(
    options: &FaultInjection,
    holds: &[history::Hold],
    record: &Record,
    counts: FaultCounts,
) -> String {
    let tally = *record.tally();
    let FaultCounts { kills, stops, pauses, cuts, leaders } = counts;
    let detail = if options.kind.is_service() {
        format!("{} holds through the plain routes", tally.plain)
    } else {
        format!("{cuts} cuts, {leaders} of them of the leader")
    };
    let exclusive = holds.iter().filter(|hold| client::is_exclusive(hold)).count();
    format!(
        "{:?}, {} s, seed {}: {} holds ({exclusive} exclusive), {} lost, {} given up, {} errors, longest without a grant {:.1} s; \
         {kills} kills, {stops} stops, {pauses} pauses, {detail}",
        options.kind,
        options.seconds,
        options.seed,
        holds.len(),
        tally.lost,
        tally.given_up,
        tally.errors,
        client::longest_gap(holds).as_secs_f64(),
    )
}

#[cfg(test)]
mod tests {
    use leasehold::Memory;

    use super::*;
    use crate::broken::{queue, with};
    use history::Violation;

    /// The violations that are found after this many holds on this engine.
    async fn history_of(engine: Arc<dyn Engine>, holds: usize) -> Vec<Violation> {
        let record = Arc::new(Record::default());
        let (over, watching) = watch::channel(false);
        let tasks: Vec<_> = (0..8)
            .map(|nth| {
                let client = Client::builder_dyn(Arc::clone(&engine)).spawn().unwrap();
                let workload =
                    Workload { locks: 0..1, holds: SHORT_HOLDS, seed: nth, over: watching.clone() };
                tokio::spawn(client::live(client, workload, Arc::clone(&record)))
            })
            .collect();
        let env = Env::system();
        while record.holds().len() < holds {
            env.clock.sleep_until(env.now() + Duration::from_millis(5)).await;
        }
        over.send_replace(true);
        for task in tasks {
            task.await.unwrap().unwrap();
        }
        history::check(std::mem::take(&mut *record.holds()))
    }

    #[test]
    fn a_run_in_which_nothing_happened_says_nothing() {
        let hold = |from: u64| history::Hold {
            lock: 0,
            mode: leasehold::Mode::Exclusive,
            token: from,
            from: leasehold::Moment::from_nanos(from),
            until: leasehold::Moment::from_nanos(from + 1),
        };
        let trouble =
            |holds, was_hit| matches!(judge(String::new(), holds, was_hit), Err(Failure::Trouble(_)));
        assert!(trouble(vec![], true) && trouble(vec![hold(1)], false));
        judge(String::new(), vec![hold(1), hold(2)], true).unwrap();
    }

    #[tokio::test]
    async fn an_engine_that_hands_over_too_early_is_found_out_and_a_sound_one_is_not() {
        let sound: Arc<dyn Engine> = Arc::new(Memory::new(Env::system()));
        assert!(history_of(Arc::clone(&sound), 50).await.is_empty());
        let broken = with::<queue::HintsTooEarly>(sound, &Env::system());
        assert!(!history_of(broken, 50).await.is_empty());
    }
}
