//! The command line and its help texts.

#[cfg(test)]
mod documented;
mod job;
mod run;
mod tips;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueHint};
use leasehold::url::parse_duration;
use leasehold_bench::{Case, parse_seconds, parse_tasks};
use leasehold_sim::walk::Walk;

use crate::advise::AdviseArgs;
use crate::check::CheckArgs;
use crate::doctor::DoctorArgs;
use crate::elect::ElectArgs;
use crate::guardian;
use crate::history::HistoryArgs;
use crate::leader::LeaderArgs;
use crate::moving::MoveArgs;
use crate::route::RouteArgs;
use crate::service::{ServeArgs, TokenArgs};
use crate::top::TopArgs;

pub(crate) use job::{JobArgs, parse_long_duration};
pub(crate) use run::{Permits, RunArgs};

const EXAMPLES: &str = include_str!("../help/examples.txt");
const LONG_HELP: &str = concat!(include_str!("../help/examples.txt"), include_str!("../help/common.txt"));

/// Run a command under a distributed lock, and inspect locks
#[derive(Debug, Parser)]
#[command(name = "leasehold", version, propagate_version = true, max_term_width = 100)]
#[command(after_help = EXAMPLES, after_long_help = LONG_HELP)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) engine: EngineArgs,

    /// Log the engine, the token, each renewal and the release on stderr
    #[arg(short, long, global = true, help_heading = GLOBAL)]
    pub(crate) verbose: bool,

    /// Print only errors on stderr, for example under cron; overrides -v
    #[arg(short, long, global = true, help_heading = GLOBAL)]
    pub(crate) quiet: bool,

    #[command(subcommand)]
    pub(crate) command: Command,
}

const GLOBAL: &str = "Global options";

// The variables are not declared to clap, which would print their values in the help.
#[derive(Debug, Args)]
pub(crate) struct EngineArgs {
    /// URL of the engine that stores the locks [env: LEASEHOLD_ENGINE] [default: `sqlite:`, per user on this machine]
    ///
    /// The default is a file in your state directory, so it does not exclude other users or other machines.
    /// `sqlite:/path/to/locks.db` shares locks between users, and a server such as `postgres://USER@HOST/DATABASE`
    /// shares them between machines. `leasehold engines` lists all engines.
    ///
    /// Other users can read this argument with `ps`. If the URL contains a password, use --engine-file or
    /// LEASEHOLD_ENGINE instead.
    #[arg(long = "engine", global = true, value_name = "URL", help_heading = GLOBAL)]
    pub(crate) url: Option<String>,

    /// Read the engine URL from a file, which hides its password from `ps` [env: LEASEHOLD_ENGINE_FILE]
    #[arg(long = "engine-file", global = true, value_name = "FILE", help_heading = GLOBAL)]
    #[arg(value_hint = ValueHint::FilePath)]
    pub(crate) file: Option<PathBuf>,

    /// Route locks to several engines by this configuration file [env: LEASEHOLD_CONFIG]
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL, value_hint = ValueHint::FilePath)]
    pub(crate) config: Option<PathBuf>,

    /// Get the engine's password or token from this shell command [env: LEASEHOLD_PASSWORD_COMMAND]
    ///
    /// It prints one line, or a JSON object with `username` and `password`, within 30s. It runs again when the server
    /// refuses its result, and for a new connection after 30s.
    #[arg(long, global = true, value_name = "SHELL", help_heading = GLOBAL, value_hint = ValueHint::CommandString)]
    pub(crate) password_command: Option<OsString>,
}

impl Cli {
    /// Parses a command line, whose first word is the program.
    pub(crate) fn read(words: &[OsString]) -> Result<Self, clap::Error> {
        let cli = Self::try_parse_from(words).map_err(|error| tips::improve(error, words))?;
        if let Command::Run(args) = &cli.command {
            args.check_name_is_present(words)?;
        }
        Ok(cli)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Run(Box<RunArgs>),
    History(HistoryArgs),
    Elect(Box<ElectArgs>),
    Leader(LeaderArgs),
    Ls(LsArgs),
    Show(ShowArgs),
    Watch(WatchArgs),
    Top(TopArgs),
    Unlock(UnlockArgs),
    Serve(Box<ServeArgs>),
    Token(TokenArgs),
    Check(CheckArgs),
    Route(RouteArgs),
    Move(MoveArgs),
    Doctor(DoctorArgs),
    Advise(AdviseArgs),
    Engines(EnginesArgs),
    Schema(SchemaArgs),
    Bench(BenchArgs),
    Simulate(SimulateArgs),
    Completions(CompletionsArgs),
    Man(ManArgs),
    #[command(hide = true)]
    Guardian(guardian::Task),
}

impl Command {
    /// The lock name or name prefix, if the subcommand takes one.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Run(args) => Some(&args.name),
            Self::History(args) => args.name.as_deref(),
            Self::Elect(args) => Some(&args.name),
            Self::Leader(args) => Some(&args.name),
            Self::Top(args) => Some(&args.prefix),
            Self::Route(args) => Some(&args.name),
            Self::Show(ShowArgs { name, .. }) | Self::Unlock(UnlockArgs { name, .. }) => Some(name),
            Self::Ls(LsArgs { prefix, .. }) | Self::Watch(WatchArgs { prefix, .. }) => Some(prefix),
            _ => None,
        }
    }
}

/// List the locks that have a holder or a waiter
///
/// With a configuration file, lists all of its engines. If one is down, lists the others and exits with code 69.
#[derive(Debug, Args)]
pub(crate) struct LsArgs {
    /// List only locks whose names start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Show the holders and waiters of one lock
///
/// A hold is `ending` if it is no longer renewed: `unlock` has revoked it, or it was released and only its minimum hold
/// remains. A program with more than 16 waiters for the lock can keep the rest in a local queue, which is not shown.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Name of the lock
    pub(crate) name: String,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Print changes of holders and waiters until interrupted
///
/// Prints the current holders and waiters first, then one line for each change. In JSON the events are `holds`,
/// `waits`, `revoked` (a hold is no longer renewed), `ended` (a holder is gone) and `left` (a waiter is gone). The
/// engine is polled, so a hold that starts and ends between two polls is not reported.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Watch only locks whose names start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,

    /// Poll interval; each poll costs as much as `ls`, which on DynamoDB scans the whole table
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    #[arg(allow_hyphen_values = true)]
    pub(crate) every: Duration,

    /// Print one JSON object per line
    #[arg(long)]
    pub(crate) json: bool,
}

/// Revoke a lock from its holders
///
/// Without --force this is safe: the lock can no longer be renewed, its holder is notified, and the next waiter
/// acquires it when the holder releases it or the TTL expires. All holders of the lock are revoked. Waiters keep their
/// positions.
#[derive(Debug, Args)]
pub(crate) struct UnlockArgs {
    /// Name of the lock
    pub(crate) name: String,

    /// Free the lock immediately, although the old holder may still be working
    ///
    /// Prints how long the old holder may consider its lease valid, and the token to which you must raise the fence
    /// so that the storage rejects the old holder's writes. On `postgres+advisory` and `mysql+getlock` this terminates
    /// the holder's database session, which releases all locks of that session.
    #[arg(long)]
    pub(crate) force: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// List the engines with their URLs, features and guarantees
#[derive(Debug, Args)]
pub(crate) struct EnginesArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Measure the engine's throughput and latency
///
/// `pair`: 1 task, then 64 tasks, each acquiring and releasing its own lock in a loop.
///
/// `handoff`: 8 tasks, then 16 tasks, contending for one lock. It counts changes of holder, because with an empty
/// critical section a count of acquisitions would favour engines whose waiters poll.
///
/// `renew`: holds 10,000 locks and counts the requests that renew them. On DynamoDB every lock leaves an item that
/// stores its token, so there `renew` runs only with `--case renew`.
///
/// The benchmark runs in one process and uses its own lock names. Wait times are measured from request to acquisition.
/// Fairness is Jain's index: 1 if all n tasks acquired the lock equally often, 1/n if only one task did.
#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// Run only this case: pair, handoff or renew
    #[arg(long)]
    pub(crate) case: Option<Case>,

    /// Number of tasks; for `renew`, number of locks
    #[arg(long, value_name = "N", value_parser = parse_tasks, allow_hyphen_values = true)]
    pub(crate) tasks: Option<usize>,

    /// Hold each lock this long [default: 0, and for `handoff` also 1ms]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) hold: Option<Duration>,

    /// Seconds to measure each row [default: 2; `renew` takes at least 10]
    #[arg(long, value_name = "S", value_parser = parse_seconds, allow_hyphen_values = true)]
    pub(crate) seconds: Option<Duration>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Show step by step how a lock behaves, in simulated time
///
/// Two clients, A and B, contend for one lock. The clients, their renewals, the nodes and the fence are leasehold's
/// real code. Time is simulated: work is instantaneous, and each message takes half of --latency. No engine is needed.
#[derive(Debug, Args)]
pub(crate) struct SimulateArgs {
    /// The scenario
    #[arg(value_name = "SCENARIO")]
    pub(crate) walk: Walk,

    /// Time to live of the lock
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    #[arg(allow_hyphen_values = true)]
    pub(crate) ttl: Duration,

    /// Number of nodes: 1 is a single server, 3 or more is Redlock [default: 5 for normal and partition, otherwise 1]
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    pub(crate) nodes: Option<usize>,

    /// Round-trip time of a request to a node
    #[arg(long, value_name = "TIME", default_value = "1ms", value_parser = parse_duration)]
    #[arg(allow_hyphen_values = true)]
    pub(crate) latency: Duration,

    /// Also write a diagram to this file
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,

    /// Print JSON, including every message
    #[arg(long)]
    pub(crate) json: bool,
}

/// Print the statements that set up a database for an engine or a fence
#[derive(Debug, Args)]
pub(crate) struct SchemaArgs {
    #[command(subcommand)]
    pub(crate) what: Schema,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Schema {
    #[cfg(feature = "dynamodb")]
    Dynamodb(SchemaDynamodbArgs),
    Fence(SchemaFenceArgs),
    /// Print the tables and procedures of the MySQL and MariaDB engine
    ///
    /// The engine creates them itself if its user has the privileges. Otherwise, ask an administrator to run this
    /// output once with the command-line client, including the grants listed at the top.
    #[cfg(feature = "mysql")]
    #[command(alias = "mariadb")]
    Mysql,
    /// Print the tables and functions of the PostgreSQL engine
    ///
    /// The engine creates them itself if its user has the privileges. Otherwise, ask an administrator to run this
    /// output once, including the grants listed at the top.
    #[cfg(feature = "postgres")]
    Postgres,
}

/// Print the commands that create the table of the DynamoDB engine, or create it
///
/// The engine URL names the table, as in `--engine 'dynamodb://locks?region=eu-central-1'`. With a configuration
/// file, this covers each of its DynamoDB engines. The table is billed per request.
#[cfg(feature = "dynamodb")]
#[derive(Debug, Args)]
pub(crate) struct SchemaDynamodbArgs {
    /// Create the table if it does not exist, and wait until it is ready
    #[arg(long)]
    pub(crate) apply: bool,
}

/// Print the table of a fence, and triggers that reject writes with a missing or stale token
///
/// With --table and --lock, the database itself rejects any program's write to that table if it has no fencing token,
/// or one that is lower than a later holder's. Comments in the output explain how to declare a token.
#[derive(Debug, Args)]
pub(crate) struct SchemaFenceArgs {
    /// SQL dialect: postgres, mysql (also for MariaDB) or sqlite
    #[arg(long, value_name = "NAME")]
    pub(crate) dialect: String,

    /// The table to protect
    #[arg(long, requires = "lock")]
    pub(crate) table: Option<String>,

    /// Name of the lock that protects a row, with columns in braces: `inventory/{id}`
    #[arg(long, value_name = "NAME", requires = "table", allow_hyphen_values = true)]
    pub(crate) lock: Option<String>,

    /// The table that stores the highest token of each lock
    #[arg(long, value_name = "TABLE", default_value = "leasehold_fence")]
    pub(crate) marks: String,
}

/// Print a completion script for a shell
///
/// For bash, add `source <(leasehold completions bash)` to ~/.bashrc.
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell
    pub(crate) shell: clap_complete::Shell,
}

/// Print or install the man pages
///
/// To read a page without installing it, run `leasehold man run | man -l -`.
#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// Print the page of this subcommand instead of the main page
    pub(crate) subcommand: Vec<String>,

    /// Write all pages into this directory, such as /usr/local/share/man/man1
    #[arg(long, conflicts_with = "subcommand", value_hint = ValueHint::DirPath)]
    pub(crate) dir: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// Parses `line`, split as a shell would.
    pub(super) fn read(line: &str) -> Result<Cli, clap::Error> {
        let words = shlex::split(&format!("leasehold {line}")).unwrap();
        Cli::read(&words.into_iter().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }
}
