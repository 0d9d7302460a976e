//! `--check`: a health check of the leader's command.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use clap::ValueHint;
use leasehold::url::parse_duration;
use leasehold::{Lease, Moment};
use nix::sys::signal::Signal;

use crate::guardian::Ending;
use crate::output::{note, span};
use crate::run::{Launch, Session};
use crate::verbose;

const HEADING: &str = "Health check";
/// The leader resigns after this many failures in a row.
const FAILURES_MAX: u32 = 3;
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// How long after a check's timeout the guardian (the helper process that runs the check) kills it unasked, in case this
/// process is suspended and cannot request the kill.
const BACKSTOP: Duration = Duration::from_secs(1);

// This is not a doc comment, because clap would use a doc comment as the description of the subcommand.
#[derive(Debug, clap::Args)]
pub(super) struct Check {
    /// Health check that `/bin/sh -c` runs regularly while CMD runs; after 3 failures in a row, stop CMD and stop leading
    #[arg(id = "check", long = "check", value_name = "STRING", value_parser = parse_script)]
    #[arg(value_hint = ValueHint::CommandString, help_heading = HEADING)]
    script: Option<String>,

    /// Time between two runs of --check, which is also the timeout of each run
    #[arg(long = "check-interval", value_name = "TIME", value_parser = parse_interval, default_value = "5s")]
    #[arg(allow_hyphen_values = true, requires = "check", help_heading = HEADING)]
    interval: Duration,

    /// Ignore failures of --check for this long after CMD starts; the first check that passes ends this period early
    #[arg(long = "check-start-period", value_name = "TIME", value_parser = parse_duration, default_value = "0s")]
    #[arg(allow_hyphen_values = true, requires = "check", help_heading = HEADING)]
    start_period: Duration,
}

fn parse_script(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() {
        return Err("an empty check would always pass; give a command such as `curl -fsS localhost/health`");
    }
    Ok(text.to_owned())
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    match parse_duration(text).map_err(|error| error.to_string())? {
        interval if interval < INTERVAL_MIN => {
            Err(format!("that leaves a check no time to run; use at least {}", span(INTERVAL_MIN)))
        }
        interval => Ok(interval),
    }
}

impl Check {
    /// Checks the command of this term, and resolves when it must be stopped. Dropping the future kills a running check.
    pub(super) async fn failed(&self, session: &Session, term: &Lease) {
        let Some(script) = &self.script else { return std::future::pending().await };
        let clock = session.client.clock();
        let mut due = clock.now() + self.interval;
        let mut failures = Failures { count: 0, counted_from: clock.now() + self.start_period };
        loop {
            clock.sleep_until(due).await;
            let began = clock.now();
            due = began + self.interval;
            if !must_be_healthy(session) {
                continue;
            }
            let Err(why) = run(script, session, term, due).await else {
                if failures.pass() > 0 {
                    note("the check passes again");
                }
                continue;
            };
            match failures.fail(began) {
                _ if !must_be_healthy(session) => {}
                0 => verbose::info(format_args!("the check {why} in the start period")),
                count @ ..FAILURES_MAX => {
                    note(format_args!("the check {why} (failure {count} of {FAILURES_MAX})"))
                }
                count => {
                    return note(format_args!(
                        "the check {why} (failure {count} of {FAILURES_MAX}); stopping the command and resigning"
                    ));
                }
            }
        }
    }
}

/// Counts consecutive failures of the check.
struct Failures {
    count: u32,
    /// The end of the start period.
    counted_from: Moment,
}

impl Failures {
    /// Records a successful check, and returns the number of failures before it.
    fn pass(&mut self) -> u32 {
        self.counted_from = Moment::BOOT;
        std::mem::take(&mut self.count)
    }

    /// Records a failed check, and returns the new number of failures.
    fn fail(&mut self, began: Moment) -> u32 {
        self.count += u32::from(began >= self.counted_from);
        self.count
    }
}

/// Whether the command is expected to be healthy. A command that has been asked to stop is not, because it may take a while
/// to exit.
fn must_be_healthy(session: &Session) -> bool {
    let received = session.signals.received();
    session.running.load(Relaxed) && !received.contains(Signal::SIGTERM) && !received.contains(Signal::SIGINT)
}

/// Runs the check once. The check has its own guardian, which kills and reaps whatever it starts. The error text completes
/// the sentence "the check ...".
async fn run(script: &str, session: &Session, term: &Lease, deadline: Moment) -> Result<(), String> {
    let words = ["/bin/sh", "-c", script].map(OsString::from);
    let launch = Launch {
        words: &words,
        deadline: deadline + BACKSTOP,
        grace: Duration::ZERO,
        margin: Duration::ZERO,
        group: 0,
        leftovers: crate::guardian::Leftovers::Stop,
        has_parts: false,
        next_run: None,
    };
    let launched = launch.spawn(&session.plan, term, |guardian| {
        guardian.process_group(0).stdin(Stdio::null()).stdout(Stdio::null());
    });
    let launched = launched.map_err(|failure| format!("could not start: {}", failure.message))?;
    // `_news` is the pipe to the guardian, which kills the check when the pipe closes at the end of this function. `ending`
    // runs as a separate task, so that it reaps the guardian even then.
    let (_news, ending) = launched.split();
    match session.client.clock().in_time(deadline, tokio::spawn(ending)).await {
        Some(Ok(Some(Ending::Exited(0)))) => Ok(()),
        Some(Ok(Some(ending))) => Err(ending.to_string()),
        Some(_) => Err("could not run".into()),
        None => Err("timed out".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_count_in_a_row_after_the_start_period_or_the_first_pass() {
        let at = |seconds| Moment::BOOT + Duration::from_secs(seconds);
        let [mut slow, mut quick] = [(); 2].map(|()| Failures { count: 0, counted_from: at(60) });
        assert_eq!([5, 55, 60, 65].map(|time| slow.fail(at(time))), [0, 0, 1, 2]);
        assert_eq!((slow.pass(), slow.fail(at(75))), (2, 1));
        assert_eq!((quick.pass(), quick.fail(at(10))), (0, 1));
    }
}
