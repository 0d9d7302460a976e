//! The `leasehold` command: runs a command under a lock, inspects and revokes locks, and serves them over HTTP.
//!
//! Each subcommand is a module. They share [`engine`] (connecting), [`view`] (reading a queue), [`output`] and
//! [`verbose`] (printing), and [`exit`] (exit codes).

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("the `leasehold` command supports only Linux and macOS");

mod address;
mod advise;
mod args;
mod bench;
mod check;
mod doctor;
mod duration;
mod elect;
mod engine;
mod engines;
mod exit;
mod guardian;
mod history;
mod leader;
mod ls;
mod manual;
mod members;
mod metrics;
mod moving;
mod outage;
mod output;
#[cfg(feature = "kubernetes")]
mod prune;
mod reservation;
mod route;
mod run;
mod schema;
mod service;
mod show;
mod signals;
mod simulate;
mod top;
mod unlock;
mod verbose;
mod view;
mod watch;

use std::process::ExitCode;

use args::{Cli, Command};
use clap::CommandFactory;
use engine::Source;
use exit::{End, Failure, USAGE};

/// musl's own allocator has one lock for all threads.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = match Cli::read(&std::env::args_os().collect::<Vec<_>>()) {
        Ok(cli) => cli,
        Err(error) => {
            // clap also returns `--help` and `--version` as errors, but they exit with 0.
            let code = if error.use_stderr() { USAGE } else { 0 };
            // If the terminal is gone, the message cannot be shown anywhere.
            let _ = error.print();
            return code.into();
        }
    };
    if cli.quiet {
        output::be_quiet();
    } else {
        verbose::init(cli.verbose);
    }
    leasehold::warnings::set_handler(|warning| output::warning(output::printable(warning)));
    // `--quiet` must not hide that a lock stays busy after a crash, or that exclusion is at risk.
    leasehold_core::warnings::set_urgent_handler(|warning| {
        output::warning_even_if_quiet(output::printable(warning))
    });
    // These subcommands must not block on stderr, because they renew locks, serve requests or read signals from a
    // descriptor.
    if matches!(
        cli.command,
        Command::Run(_)
            | Command::Reserve(_)
            | Command::Elect(_)
            | Command::Leader(_)
            | Command::Serve(_)
            | Command::Guardian(_)
    ) {
        output::stderr::never_block();
    }
    let end = execute(cli).unwrap_or_else(|failure| {
        output::error(&failure.message);
        End::Code(failure.code)
    });
    output::stderr::flush();
    end.into()
}

fn execute(mut cli: Cli) -> Result<End, Failure> {
    cli.engine.url = cli.engine.url.map(engine::hide_secret).transpose()?;
    if matches!(cli.command, Command::Run(_) | Command::Elect(_)) && rustix::process::getpid().is_init() {
        return run::as_init();
    }
    let called = history::now();
    if let Some(name) = cli.command.name() {
        engine::warn_if_url(name);
    }
    // Look for the engine only on demand, so that subcommands that need none work even if its environment variables are
    // invalid.
    let source = || Source::find(&cli.engine);
    match cli.command {
        Command::Run(args) => {
            let (metrics, name) = (args.metrics.clone(), args.name.clone());
            metrics::set_may_be_skipped(true);
            metrics::exported(&metrics, &name, source(), |source| run::run(source, *args, called))
        }
        Command::Elect(args) => {
            metrics::leader::declare_candidate();
            metrics::exported(&args.metrics, &args.name, source(), |source| elect::elect(source, &args))
        }
        Command::Reserve(args) => run::reserve(source()?, &args),
        Command::Extend(args) => reservation::extend(&source()?, &args),
        Command::Release(args) => reservation::release(&source()?, &args),
        Command::Leader(args) => leader::leader(&source()?, &args),
        Command::History(args) => history::history(&source()?, &args),
        Command::Ls(args) => ls::ls(&source()?, &args),
        Command::Show(args) => show::show(&source()?, &args),
        Command::Watch(args) => watch::watch(&source()?, &args),
        Command::Top(args) => top::top(&source()?, &args),
        Command::Unlock(args) => unlock::unlock(&source()?, &args),
        #[cfg(feature = "kubernetes")]
        Command::Prune(args) => prune::prune(&source()?, &args),
        Command::Serve(args) => service::serve(&cli.engine, &args),
        Command::Token(args) => service::token(&args),
        Command::Check(args) => check::check(&cli.engine, &args),
        Command::Route(args) => route::route(&source()?, &args),
        Command::Move(args) => moving::run(&source()?, &args),
        Command::Doctor(args) => doctor::doctor(&source()?, &args),
        Command::Advise(args) => advise::advise(&args),
        Command::Engines(args) => engines::engines(&args),
        Command::Schema(args) => schema::schema(&cli.engine, &args),
        Command::Bench(args) => bench::bench(&source()?, &args),
        Command::Simulate(args) => simulate::simulate(&args),
        Command::Completions(args) => manual::completions(&Cli::command(), &args),
        Command::Man(args) => manual::man(Cli::command(), &args),
        Command::Guardian(task) => {
            guardian::guard(&task).map(|()| End::Code(0)).map_err(Failure::internal("guardian"))
        }
    }
}
