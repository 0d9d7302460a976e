//! `leasehold advise`: whether a lock is needed and, if so, on which engine.
//!
//! [`questions`] collects the answers, [`tree`] decides, and [`advice`] words the result.

mod advice;
mod questions;
#[cfg(all(
    test,
    feature = "consul",
    feature = "dynamodb",
    feature = "etcd",
    feature = "kubernetes",
    feature = "mysql",
    feature = "postgres",
    feature = "redlock",
    feature = "s3",
    feature = "zookeeper"
))]
mod tests;
mod tree;

use std::io::{self, IsTerminal};

use crate::exit::{End, Failure, USAGE};
use crate::output;

use advice::Advice;
use questions::{Alternative, Dialog, SecondHolder, Server, Speed};
use tree::Needs;

/// Decide whether you need a lock, and on which engine
///
/// Asks up to four questions on stderr, and reads one answer per line from stdin. Each question also has an option, with
/// which you can answer it in advance. The command then recommends either an alternative to locking, or an engine URL and a
/// TTL, with its reasons and some code to start with. It connects to nothing.
#[derive(Debug, clap::Args)]
pub(crate) struct AdviseArgs {
    /// A technique that you could use instead of a lock
    ///
    /// If you leave this option out, and pass --second-holder, --speed or --running, the answer is `none`.
    #[arg(long, value_name = "WHAT", ignore_case = true)]
    alternative: Option<Alternative>,

    /// What happens if two processes hold the lock at once
    #[arg(long, value_name = "EFFECT", ignore_case = true)]
    second_holder: Option<SecondHolder>,

    /// How fast locking must be
    #[arg(long, ignore_case = true)]
    speed: Option<Speed>,

    /// The servers that you already run, separated by commas
    #[arg(long, value_name = "SERVERS", value_delimiter = ',', ignore_case = true)]
    running: Vec<Server>,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Asks the questions that no option has answered, and prints the advice.
pub(crate) fn advise(args: &AdviseArgs) -> Result<End, Failure> {
    let stdin = io::stdin();
    let mut dialog =
        Dialog { is_interactive: stdin.is_terminal(), input: stdin.lock(), prompts: io::stderr() };
    let is_about_locks = args.second_holder.is_some() || args.speed.is_some() || !args.running.is_empty();
    let alternative = dialog.one(args.alternative.or(is_about_locks.then_some(Alternative::None)))?;
    let advice = match Advice::without_lock(alternative) {
        Some(advice) => advice,
        None => {
            let needs = Needs {
                second_holder: dialog.one(args.second_holder)?,
                speed: dialog.one(args.speed)?,
                running: dialog.many(&args.running)?,
            };
            let engines: Vec<_> = leasehold::engines().into_iter().zip(leasehold::url_forms()).collect();
            let choice = tree::choose(&needs, &engines).map_err(|why| Failure::new(USAGE, why))?;
            Advice::with_lock(&needs, &choice)
        }
    };
    if args.json {
        output::json(&advice)?;
    } else {
        output::data(&advice)?;
    }
    Ok(End::Code(0))
}
