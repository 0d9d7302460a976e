//! `leasehold top`: a live view of the most contended locks.
//!
//! [`monitor`] polls the engine, [`frame`] lays out the lines, and [`screen`] owns the terminal.

mod frame;
mod monitor;
mod screen;

use std::pin::pin;
use std::time::Duration;

use leasehold::url::parse_duration;
use leasehold::{Client, Env};
use nix::sys::signal::Signal;

use crate::engine::{Source, connect, runtime};
use crate::exit::{End, Failure, USAGE};
use crate::signals::{Blocked, Either, Signals};

use frame::Frame;
use monitor::Monitor;
use screen::Screen;

/// The shortest poll interval.
const EVERY_MIN: Duration = Duration::from_millis(50);
/// How often the screen is redrawn while nothing happens, so that it shows a reply that is overdue.
const TICK: Duration = Duration::from_secs(1);

/// Show the most contended locks, live
///
/// Lists the locks and their holders. The locks with the most waiters come first, and the longest wait breaks a tie. Press
/// q or Ctrl-C to quit. It needs a terminal; in scripts, use `leasehold watch` or `leasehold ls --json`.
#[derive(Debug, clap::Args)]
pub(crate) struct TopArgs {
    /// Show only locks whose names start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,

    /// Time between two listings of the locks; on DynamoDB, each listing scans the whole table
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    #[arg(allow_hyphen_values = true)]
    every: Duration,
}

/// Shows the view until the user quits or a signal arrives.
pub(crate) fn top(source: &Source, args: &TopArgs) -> Result<End, Failure> {
    if args.every < EVERY_MIN {
        let message = format!(
            "`--every` must be at least {} ms, because each poll is a request",
            EVERY_MIN.as_millis()
        );
        return Err(Failure::new(USAGE, message));
    }
    Screen::check()?;
    // A signal must not end the process before the terminal is restored.
    let blocked = Blocked::new().map_err(Failure::internal("signals"))?;
    let runtime = runtime()?;
    let end = runtime.block_on(async {
        let signals = blocked.listen().map_err(Failure::internal("signals"))?;
        // Try to connect once before switching to the alternate screen, so that the connection's warnings stay on the normal
        // screen.
        let client = match signals.or(connect(source)).await.map_err(Failure::internal("signals"))? {
            Either::Done(Ok(client)) => Some(client),
            Either::Done(Err(failure)) if failure.is_passing => None,
            Either::Done(Err(failure)) => return Err(failure),
            Either::Interrupted(signal) => return Ok(End::Signal(signal)),
        };
        show(source, client, args, &signals).await
    });
    // A host name lookup may still be running, and cannot be cancelled.
    runtime.shutdown_background();
    end
}

async fn show(
    source: &Source,
    client: Option<Client>,
    args: &TopArgs,
    signals: &Signals,
) -> Result<End, Failure> {
    let clock = Env::system().clock;
    let monitor = Monitor::new(args, clock.clone());
    let mut polling = pin!(monitor.run(source, client));
    let screen = Screen::enter()?;
    let mut quit = screen::quit_key()?;
    loop {
        screen
            .draw(&Frame {
                prefix: &args.prefix,
                every: args.every,
                state: &monitor.state(),
                now: clock.now(),
            })
            .map_err(Failure::internal("terminal"))?;
        tokio::select! {
            biased;
            signal = signals.next() => {
                let signal = signal.map_err(Failure::internal("signals"))?.number;
                if i32::from(signal) != Signal::SIGWINCH as i32 {
                    return Ok(End::Signal(signal));
                }
            }
            _ = &mut quit => return Ok(End::Code(0)),
            never = &mut polling => match never {},
            () = monitor.changed() => {}
            () = clock.sleep_until(clock.now() + TICK) => {}
        }
    }
}
