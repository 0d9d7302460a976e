//! The command line.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use leasehold::EngineInfo;
use libtest_mimic::{Arguments, Failed};

use crate::fault_injection::{self, FaultInjection};
use crate::servers;
use crate::stack::{Layer, Stack};
use crate::suite;
use crate::verdict::note;
use crate::worker::{self, Task};

/// How many tests run at once. The number is high because most tests spend most of their time waiting.
const TEST_THREADS: usize = 12;

/// Runs the conformance suite of leasehold.
#[derive(Parser)]
#[command(name = "leasehold-behavior", args_conflicts_with_subcommands = true)]
struct Args {
    #[arg(long = "engine", value_name = "URL", help = engines_help())]
    engines: Vec<Stack>,
    /// A layer around every engine: `chaos=SEED`; or `fault-injection`, in which one of three servers after the other is killed, paused
    /// or cut off. May be given more than once, the outermost last.
    #[arg(long = "layer", value_name = "LAYER")]
    layers: Vec<Layer>,
    /// Where the random operations of the differential tests start.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write down what the engines' info() excludes, instead of comparing it.
    #[arg(long)]
    pin: bool,
    /// Run the tests that start a cluster or take more than 10 s, instead of the others.
    #[arg(long)]
    long: bool,
    #[command(flatten)]
    harness: Arguments,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Subcommand)]
enum Role {
    /// Injects faults into a cluster, or into replicas of the lock service, while clients lock; then checks the history of holds.
    FaultInjection(FaultInjection),
    /// What the tests start as other processes.
    #[command(hide = true)]
    Worker(Task),
    /// A replica of the lock service, which the `service` stacks start.
    #[command(hide = true)]
    #[cfg(feature = "server")]
    Replica(crate::replica::Args),
}

fn engines_help() -> String {
    let started: Vec<String> = servers::schemes().map(|scheme| format!("`{scheme}:temp`")).collect();
    format!(
        "An engine to test: `memory:`, `record:` (the record engine in memory), `quorum:5` (over so many memory engines), `sqlite:temp`, `sqlite:DIRECTORY` (for \
         the tests' databases) or a server's URL, with layers behind it as in `memory:+chaos=7`. Started for the tests \
         are {}. May be given more than once",
        started.join(", ")
    )
}

/// Runs the suite over the engines that the arguments name, or else over these.
pub fn main(default: &[&str]) -> ExitCode {
    let mut args = Args::parse();
    match args.role {
        Some(Role::Worker(task)) => return worker::main(&task),
        #[cfg(feature = "server")]
        Some(Role::Replica(args)) => return crate::replica::main(&args),
        Some(Role::FaultInjection(options)) => return fault_injection::main(&options),
        None => {}
    }
    if args.engines.is_empty() {
        args.engines = default.iter().map(|text| text.parse().expect("the defaults are good")).collect();
    }
    if args.engines.is_empty() {
        note("name an engine: --engine memory: or --engine sqlite:temp");
        return ExitCode::from(2);
    }
    args.harness.test_threads.get_or_insert(TEST_THREADS);
    for stack in &mut args.engines {
        stack.layers.extend(&args.layers);
    }
    let mut trials = Vec::new();
    for (stack, info) in args.engines.iter().zip(all_info(&args.engines)) {
        let info = match info {
            Ok(info) => info,
            Err(failed) => {
                note(&format!("{stack} cannot be opened: {}", failed.message().unwrap_or("no reason given")));
                return ExitCode::from(2);
            }
        };
        introduce(stack, &info, args.seed);
        trials.extend(suite::trials(stack, &info, args.seed, args.pin, args.long));
    }
    libtest_mimic::run(&args.harness, trials).exit_code()
}

/// The `info()` of each engine. All are queried concurrently, because most of the time goes into waiting for their servers.
fn all_info(stacks: &[Stack]) -> Vec<Result<EngineInfo, Failed>> {
    std::thread::scope(|scope| {
        let asked: Vec<_> = stacks.iter().map(|stack| scope.spawn(|| suite::info(stack))).collect();
        asked.into_iter().map(|info| info.join().unwrap_or_else(|_| Err("it panicked".into()))).collect()
    })
}

/// Prints what is tested and what is not.
fn introduce(stack: &Stack, info: &EngineInfo, seed: u64) {
    let layers: Vec<String> = stack.layers.iter().map(Layer::to_string).collect();
    let layers = if layers.is_empty() { "none".to_owned() } else { layers.join(", ") };
    let mut text = format!("engine {}, layers: {layers}, seed {seed}", stack.engine);
    for (name, lacks) in suite::excluded(stack, info) {
        text += &format!("\n  excluded by info(): {name} (needs {lacks})");
    }
    note(&text);
}
