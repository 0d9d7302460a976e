//! The whole command line. Each subcommand declares its own arguments, and none imports this module.

#[cfg(test)]
mod documented;
#[cfg(test)]
mod reference;
mod tips;

use std::ffi::OsString;

use clap::{CommandFactory, Parser, Subcommand};

use crate::advise::AdviseArgs;
use crate::bench::BenchArgs;
use crate::check::CheckArgs;
use crate::doctor::DoctorArgs;
use crate::elect::ElectArgs;
use crate::engine::{EngineArgs, GLOBAL};
use crate::engines::EnginesArgs;
use crate::guardian;
use crate::history::HistoryArgs;
use crate::leader::LeaderArgs;
use crate::ls::LsArgs;
use crate::manual::{CompletionsArgs, ManArgs};
use crate::moving::MoveArgs;
#[cfg(feature = "kubernetes")]
use crate::prune::PruneArgs;
use crate::reservation::{ExtendArgs, ReleaseArgs};
use crate::route::RouteArgs;
use crate::run::{ReserveArgs, RunArgs};
use crate::schema::SchemaArgs;
use crate::service::{ServeArgs, TokenArgs};
use crate::show::ShowArgs;
use crate::simulate::SimulateArgs;
use crate::top::TopArgs;
use crate::unlock::UnlockArgs;
use crate::watch::WatchArgs;

const EXAMPLES: &str = include_str!("../help/examples.txt");
const LONG_HELP: &str = concat!(include_str!("../help/examples.txt"), include_str!("../help/common.txt"));

/// Run a command under a distributed lock, and inspect locks
#[derive(Debug, Parser)]
#[command(name = "leasehold", version, propagate_version = true, max_term_width = 100)]
#[command(after_help = EXAMPLES, after_long_help = LONG_HELP)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) engine: EngineArgs,

    /// Log on stderr which engine is used, the fencing token, each renewal and the release
    #[arg(short, long, global = true, help_heading = GLOBAL)]
    pub(crate) verbose: bool,

    /// Print only errors and the most important warnings on stderr, for example under cron; overrides -v
    #[arg(short, long, global = true, help_heading = GLOBAL)]
    pub(crate) quiet: bool,

    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Parses a command line, whose first word is the program.
    pub(crate) fn read(words: &[OsString]) -> Result<Self, clap::Error> {
        let cli =
            Self::try_parse_from(words).map_err(|error| tips::improve(error, words, &Self::command()))?;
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
    Reserve(Box<ReserveArgs>),
    Extend(ExtendArgs),
    Release(ReleaseArgs),
    Elect(Box<ElectArgs>),
    Leader(LeaderArgs),
    Ls(LsArgs),
    Show(ShowArgs),
    Watch(WatchArgs),
    Top(TopArgs),
    Unlock(UnlockArgs),
    #[cfg(feature = "kubernetes")]
    Prune(PruneArgs),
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
            Self::Reserve(args) => Some(&args.name),
            Self::Extend(ExtendArgs { name, .. }) | Self::Release(ReleaseArgs { name, .. }) => Some(name),
            Self::Elect(args) => Some(&args.name),
            Self::Leader(args) => Some(&args.name),
            Self::Top(args) => Some(&args.prefix),
            #[cfg(feature = "kubernetes")]
            Self::Prune(args) => Some(&args.prefix),
            Self::Route(args) => Some(&args.name),
            Self::Show(ShowArgs { name, .. }) | Self::Unlock(UnlockArgs { name, .. }) => Some(name),
            Self::Ls(LsArgs { prefix, .. }) | Self::Watch(WatchArgs { prefix, .. }) => Some(prefix),
            _ => None,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Parses `line`, split as a shell would.
    pub(crate) fn read(line: &str) -> Result<Cli, clap::Error> {
        let words = shlex::split(&format!("leasehold {line}")).unwrap();
        Cli::read(&words.into_iter().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }
}
