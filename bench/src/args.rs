//! The command line.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, Subcommand, ValueEnum};
use leasehold_bench::rounds::ROUNDS_DEFAULT;
use leasehold_bench::{Case, Choice, Load, parse_seconds, parse_tasks};
use leasehold_core::url::{parse_duration, suggestion};
use leasehold_core::{Error, ErrorKind, Result};

use crate::usage::Pattern;

/// Run the same workloads on a leasehold engine, on its bare client (the floor) and on other lock libraries
#[derive(Debug, Parser)]
#[command(name = "leasehold-bench", args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) role: Option<Role>,
    /// The engine; `sqlite:` without a path is a file in a temporary directory
    #[arg(long, value_name = "URL", default_value = "memory:")]
    pub(crate) engine: String,
    /// Start temporary servers and use them as the engine
    #[arg(long, value_name = "WHAT", conflicts_with = "engine")]
    pub(crate) start: Option<Start>,
    /// Only this case: pair, handoff, renew, processes, run, crowd, fleet, usage, overload, link, shop, listing, pool, features, service, polls or election
    #[arg(long)]
    pub(crate) case: Option<Which>,
    /// Only this many tasks, held locks, processes, clients or connections
    #[arg(long, visible_alias = "clients", value_name = "N", value_parser = parse_tasks)]
    tasks: Option<usize>,
    /// Only this hold time; for `crowd` and `polls`, how long the first holder keeps the lock
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    hold: Option<Duration>,
    /// How long each implementation runs per row, summed over all rounds [default: 2; for `fleet` and `pool`, 10; for `usage`, `overload`, `link` and `shop`, 6; for `listing`, 5]
    #[arg(long, value_name = "S", value_parser = parse_seconds)]
    pub(crate) seconds: Option<Duration>,
    /// The TTL of the locks
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// The number of rounds
    #[arg(long, value_name = "N", default_value_t = ROUNDS_DEFAULT)]
    pub(crate) rounds: u32,
    /// Only this implementation, or row of `crowd`, `shop`, `features` or `service`, as the output names it; can be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) only: Vec<String>,
    /// For `usage`: only these patterns
    #[arg(long, value_delimiter = ',')]
    pub(crate) pattern: Vec<Pattern>,
    /// For `listing`: the numbers of held locks [default: 10000,100000]
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = RangedU64ValueParser::<usize>::from(1..=1_000_000))]
    pub(crate) locks: Vec<usize>,
    /// How many callers share each client [default: for `usage`, 1; for the last step of `overload`, 256]
    #[arg(long, value_name = "N", value_parser = parse_tasks)]
    pub(crate) callers: Option<usize>,
    /// The callers' timeout in `overload`, and in the pattern `timeout` of `usage`
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "250ms")]
    pub(crate) timeout: Duration,
    /// For `overload`: some names are far more popular than others, and the timeouts range from a quarter to four times --timeout
    #[arg(long)]
    pub(crate) skewed: bool,
    /// For `fleet`, `usage` and `overload`: add this much to each round trip of a client
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) delay: Option<Duration>,
    /// For `fleet`, `usage`, `overload`, `link`, `shop` and `listing`: start a lock service over the engine, and connect the clients to that
    #[arg(long)]
    pub(crate) through_service: bool,
    /// The `leasehold` command, for the cases `run` and `pool`; by default the one beside this program
    #[arg(long, value_name = "PATH")]
    cli: Option<PathBuf>,
    /// Another build of this program, to run as the floor of pair, handoff and renew in place of all other implementations
    #[arg(long, value_name = "PATH")]
    pub(crate) against: Option<PathBuf>,
    /// Print a JSON array of rows instead of a table
    #[arg(long)]
    pub(crate) json: bool,
}

/// Which servers to start, on free ports of 127.0.0.1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Start {
    /// One MariaDB
    Mariadb,
    /// One MySQL
    Mysql,
    /// One MariaDB, for the locks of `GET_LOCK`
    Getlock,
    /// One PostgreSQL
    Postgres,
    /// One PostgreSQL, for advisory locks
    Advisory,
    /// One PostgreSQL behind PgBouncer in transaction mode
    Pgbouncer,
    /// One Redis
    Redis,
    /// A Redis master and one replica
    Replica,
    /// One Valkey
    Valkey,
    /// Five independent Redis servers, for Redlock
    Five,
    /// A master, two replicas and three Sentinels
    Sentinel,
    /// A cluster of three masters and three replicas
    Cluster,
    /// One ZooKeeper
    Zookeeper,
    /// An ensemble of three ZooKeeper servers
    Zookeeper3,
    /// One etcd member, with fsync
    Etcd,
    /// Three etcd members, with fsync
    Etcd3,
    /// One Consul server, with fsync
    Consul,
    /// A cluster of three Consul servers
    Consul3,
    /// The DynamoDB emulator dynalite
    Dynamodb,
    /// One Kubernetes API server
    Kubernetes,
    /// One MinIO
    S3,
}

/// The roles of this program as a child process.
#[derive(Debug, Subcommand)]
pub(crate) enum Role {
    /// One of the processes of the case `processes`
    #[command(hide = true)]
    Worker(Worker),
    /// The servers of bench/compare.py
    #[command(hide = true)]
    Servers {
        what: Start,
        /// Delay each reply by this much
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        reply_delay: Option<Duration>,
    },
    /// The Rust worker of bench/survey.py
    #[command(hide = true)]
    Survey { engine: String },
    /// The lock service of the cases `service`, `polls` and `fleet`
    #[command(hide = true)]
    Serve {
        /// The engine behind the service
        engine: String,
    },
}

/// One of several processes.
#[derive(Debug, clap::Args)]
pub(crate) struct Worker {
    /// Which entrant
    #[arg(long)]
    pub(crate) entrant: String,
    /// The engine
    #[arg(long)]
    pub(crate) engine: String,
    /// Where the floors' files are
    #[arg(long)]
    pub(crate) place: PathBuf,
    /// For how long
    #[arg(long)]
    pub(crate) nanos: u64,
}

/// A case: one of those that every user has, or one of ours.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Which {
    /// Of the library.
    Of(Case),
    /// Processes, each with a lock of its own.
    Processes,
    /// The whole command `leasehold run NAME -- true`.
    Run,
    /// Thousands of waiters or held locks, compared with a few. It runs only when it is named.
    Crowd,
    /// Many separate clients on one lock, compared with a few. It runs only when it is named.
    Fleet,
    /// How much of the time a wanted lock is in use, by how its callers ask. It runs only when it is named.
    Usage,
    /// The rate of grants as the number of callers grows. It runs only when it is named.
    Overload,
    /// The share of calls that get a free lock after the link has become slower. It runs only when it is named.
    Link,
    /// Free locks beside contended ones, after the link or the load has changed. It runs only when it is named.
    Shop,
    /// The cost of listing all locks, as their number grows. It runs only when it is named.
    Listing,
    /// The round trips of each operation. It runs only when it is named.
    Trips,
    /// How much of the time a pool's members are in use. It runs only when it is named.
    Pool,
    /// Routing, cached reads and monitoring, each compared with leasehold without it. It runs only when it is named.
    Features,
    /// Pairs and handoffs through the lock service. It runs only when it is named.
    Service,
    /// Thousands of long polls at the lock service. It runs only when it is named.
    Polls,
    /// A change of leader on Kubernetes, compared with kube-scheduler. It starts its own servers, and runs only when it is named.
    Election,
}

impl fmt::Display for Which {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Of(case) => case.fmt(f),
            Self::Processes => f.write_str("processes"),
            Self::Run => f.write_str("run"),
            Self::Crowd => f.write_str("crowd"),
            Self::Fleet => f.write_str("fleet"),
            Self::Usage => f.write_str("usage"),
            Self::Overload => f.write_str("overload"),
            Self::Link => f.write_str("link"),
            Self::Shop => f.write_str("shop"),
            Self::Listing => f.write_str("listing"),
            Self::Trips => f.write_str("trips"),
            Self::Pool => f.write_str("pool"),
            Self::Features => f.write_str("features"),
            Self::Service => f.write_str("service"),
            Self::Polls => f.write_str("polls"),
            Self::Election => f.write_str("election"),
        }
    }
}

impl FromStr for Which {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let all = Case::ALL.map(Self::Of).into_iter().chain([
            Self::Processes,
            Self::Run,
            Self::Crowd,
            Self::Fleet,
            Self::Usage,
            Self::Overload,
            Self::Link,
            Self::Shop,
            Self::Listing,
            Self::Trips,
            Self::Pool,
            Self::Features,
            Self::Service,
            Self::Polls,
            Self::Election,
        ]);
        let named: Vec<(String, Self)> = all.map(|which| (which.to_string(), which)).collect();
        let found = named.iter().find(|(name, _)| name == text).map(|(_, which)| *which);
        found.ok_or_else(|| {
            let hint = suggestion(text, named.iter().map(|(name, _)| name.as_str()), "there are none");
            Error::new(ErrorKind::InvalidInput, "bench", format!("there is no case `{text}`; {hint}"))
        })
    }
}

impl Args {
    /// What was chosen of what the library offers.
    pub(crate) fn choice(&self) -> Choice {
        let case = match self.case {
            Some(Which::Of(case)) => Some(case),
            _ => None,
        };
        Choice { case, tasks: self.tasks, hold: self.hold, span: self.seconds, ttl: self.ttl }
    }

    /// The load of a case of ours: pairs, by `tasks` unless told otherwise.
    pub(crate) fn alone(&self, tasks: usize) -> Result<Load> {
        let tasks = self.tasks.unwrap_or(tasks);
        let pairs = Choice { case: Some(Case::Pair), tasks: Some(tasks), hold: None, ..self.choice() };
        let load = pairs.loads()?.into_iter().next();
        load.ok_or_else(|| Error::new(ErrorKind::Unexpected, "bench", "no row was planned"))
    }

    /// The load of a case with a first holder, given its defaults.
    pub(crate) fn holding(&self, tasks: usize, hold: Duration) -> Result<Load> {
        Ok(Load { hold: self.hold.unwrap_or(hold), ..self.alone(tasks)? })
    }

    /// Where the command is.
    pub(crate) fn cli(&self) -> Result<PathBuf> {
        let beside = || std::env::current_exe().ok().map(|own| own.with_file_name("leasehold"));
        let path = self.cli.clone().or_else(beside).filter(|path| path.is_file());
        path.ok_or_else(|| {
            let message = "the `leasehold` binary was not found; build leasehold-cli, or pass --cli PATH";
            Error::new(ErrorKind::InvalidInput, "bench", message)
        })
    }
}
