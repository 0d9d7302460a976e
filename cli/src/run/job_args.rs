//! The options that make `leasehold run` a job, and their validation.

use std::time::{Duration, SystemTime};

use leasehold::job::{ATTEMPTS_MAX, Calendar, KEY_BYTES_MAX, PERIOD_MAX, PERIOD_MIN};

use super::plan::Mode;
use crate::duration::parse_long_duration;
use crate::exit::{Failure, USAGE};
use crate::verbose;

const HEADING: &str = "Scheduled jobs";

// This is not a doc comment, because clap would use a doc comment as the description of the subcommand.
#[derive(Debug, clap::Args)]
pub(crate) struct JobArgs {
    /// Run CMD once for each time that this cron expression schedules, such as '0 20 * * 1-5' or @daily
    ///
    /// `leasehold` does not start itself at these times. Start the same command line on every host, for example from cron.
    /// The first caller runs CMD. The others wait, and exit with 0 once CMD has succeeded. If CMD fails or its host dies,
    /// the next caller runs CMD again.
    ///
    /// Each call belongs to the most recent scheduled time: with '0 3 * * *', a call at 17:00 runs CMD only if that day's
    /// run of 03:00 has not succeeded. Because a host's clock may be fast, a call in the last minute before a scheduled
    /// time already belongs to that time. If the scheduled times are under 4 min apart, that margin is a quarter of their
    /// interval instead of a minute. In an expression with six fields, the first field gives the seconds.
    #[arg(long, value_name = "CRON", help_heading = HEADING)]
    pub(crate) schedule: Option<String>,

    /// Time zone of --schedule, such as Europe/Berlin [default: this host's time zone]
    #[arg(long, value_name = "ZONE", requires = "schedule", help_heading = HEADING)]
    pub(crate) timezone: Option<String>,

    /// Declare that you also call `leasehold run` between the times of --schedule, for example to retry a failed run
    ///
    /// This option turns off a warning. Normally, `leasehold` warns when it skips a call that came over an hour after the
    /// scheduled time, even with --quiet. Such a call suggests that your scheduler, such as cron, has another schedule or
    /// time zone. If the scheduled times are under two hours apart, the limit is half of their interval instead of an hour.
    #[arg(long, requires = "schedule", help_heading = HEADING)]
    pub(crate) polling: bool,

    /// Run CMD once in each period of this length, such as 15m, 1d, 1w or 1mo (30 days)
    ///
    /// Use it instead of --schedule if the calls have no fixed times. The period can be from 1s to 31d. Once a run has
    /// succeeded, further calls skip CMD for at least half a period, counted from that run's first attempt. With 1d, a
    /// successful run at 03:00 makes all calls skip CMD until at least 15:00.
    ///
    /// CMD runs exactly once in each period as long as two things each stay under a quarter of the period: the difference
    /// between the hosts' clocks, and the delay with which a call starts.
    #[arg(long, value_name = "PERIOD", value_parser = parse_period, allow_hyphen_values = true)]
    #[arg(help_heading = HEADING)]
    pub(crate) once_per: Option<Duration>,

    /// Run CMD once for this key, such as a date or a migration's version
    ///
    /// Once CMD has succeeded, later calls with the same NAME and key skip it. A key is remembered until
    /// `leasehold history` removes it, with --forget or --forget-older-than. A key has at most 100 bytes.
    ///
    /// The exit code is 0 only if a run for this key has succeeded. If another run is unfinished when the wait ends, the exit code
    /// is 75, or that of --conflict-exit-code.
    #[arg(long, value_name = "KEY", value_parser = parse_key, help_heading = HEADING)]
    pub(crate) once_for: Option<String>,

    /// Start CMD at most N times for one time of --schedule, period of --once-per or key of --once-for [default: no limit]
    ///
    /// If none of these attempts succeeds, later callers exit with 64. N can be up to 1,000.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(ATTEMPTS_MAX)))]
    #[arg(allow_hyphen_values = true, conflicts_with = "at_most_once", help_heading = HEADING)]
    pub(crate) attempts: Option<u32>,

    /// Never repeat a run of CMD, even if it failed or its host died
    ///
    /// CMD is started at most once for each time of --schedule, period of --once-per or key of --once-for. If the run for a key
    /// has not succeeded, later callers exit with 64.
    #[arg(long, help_heading = HEADING)]
    pub(crate) at_most_once: bool,

    /// Declare that CMD exits with 0 only if its work is finished, even after SIGTERM, SIGINT or SIGQUIT
    ///
    /// Without this option, a run that received one of these signals counts as a failed attempt even if CMD exits with 0,
    /// so the next caller repeats it.
    ///
    /// To declare this for all jobs, set the environment variable LEASEHOLD_FINISHES_ON_STOP=1.
    #[arg(long, help_heading = HEADING)]
    pub(crate) finishes_on_stop: bool,

    /// Record the run for `leasehold history`; --schedule, --once-per and --once-for imply this
    #[arg(long, help_heading = HEADING)]
    pub(crate) record: bool,
}

/// The valid job options of a run.
pub(super) struct JobPlan {
    pub(super) args: JobArgs,
    pub(super) calendar: Option<Calendar>,
    /// When the process started, which decides its occurrence.
    pub(super) called: SystemTime,
}

impl JobPlan {
    /// The time of `--schedule` that this call is for.
    pub(super) fn scheduled(&self) -> Option<SystemTime> {
        self.calendar.as_ref()?.occurrence(self.called)
    }

    /// When the occurrence after that of this call is due, if the job has a schedule or a period.
    pub(super) fn next_run(&self) -> Option<SystemTime> {
        match &self.calendar {
            Some(calendar) => calendar.next_after(self.scheduled()?),
            None => Some(self.called + self.args.once_per?),
        }
    }

    /// Returns `None` if the run is not a job.
    pub(super) fn check(mut args: JobArgs, mode: Mode, called: SystemTime) -> Result<Option<Self>, Failure> {
        let calendar =
            args.schedule.as_ref().map(|cron| Calendar::new(cron, args.timezone.as_deref())).transpose()?;
        let has_period_or_key = args.once_per.is_some() || args.once_for.is_some();
        let is_scheduled = calendar.is_some() || has_period_or_key;
        let problem = match mode {
            _ if calendar.is_some() && has_period_or_key => {
                "`--schedule` replaces `--once-per` and `--once-for`; keep one of them"
            }
            _ if args.attempts.is_some() && !is_scheduled => {
                "`--attempts` needs an occurrence; add `--schedule CRON`, `--once-per PERIOD` or `--once-for KEY`"
            }
            _ if args.once_per.is_some() && args.once_for.is_some() => {
                "`--once-per` and `--once-for` exclude each other; keep one, or put the date into the key"
            }
            _ if args.at_most_once && !is_scheduled => {
                "`--at-most-once` needs an occurrence; add `--once-per PERIOD`, `--once-for KEY` or `--schedule CRON`"
            }
            _ if args.finishes_on_stop && !is_scheduled && !args.record => {
                "`--finishes-on-stop` needs a job; add `--schedule CRON`, `--once-per PERIOD`, `--once-for KEY` or `--record`"
            }
            _ if !is_scheduled && !args.record => return Ok(None),
            Mode::Shared => "a job needs an exclusive lock; remove `--shared`",
            Mode::Permits(permits) if permits.wanted < permits.of => {
                "a job needs an exclusive lock; remove `--permits`, or take all of them"
            }
            _ => {
                verbose::info(format_args!(
                    "the job was called at {}",
                    humantime::format_rfc3339_millis(called)
                ));
                args.finishes_on_stop |= all_finish_on_stop()?;
                return Ok(Some(Self { args, calendar, called }));
            }
        };
        Err(Failure::new(USAGE, problem))
    }
}

/// Whether `LEASEHOLD_FINISHES_ON_STOP` turns on `--finishes-on-stop`. It is called only for jobs, because that flag is an
/// error for other runs.
fn all_finish_on_stop() -> Result<bool, Failure> {
    match std::env::var_os("LEASEHOLD_FINISHES_ON_STOP").unwrap_or_default().to_ascii_lowercase().to_str() {
        Some("1" | "true") => Ok(true),
        Some("0" | "false" | "") => Ok(false),
        _ => Err(Failure::new(USAGE, "LEASEHOLD_FINISHES_ON_STOP must be `1`, `true`, `0` or `false`")),
    }
}

fn parse_period(text: &str) -> Result<Duration, String> {
    Some(parse_long_duration(text)?)
        .filter(|period| (PERIOD_MIN..=PERIOD_MAX).contains(period))
        .ok_or_else(|| "a period is 1s to 31d; for a longer one, use `--once-for KEY`".into())
}

fn parse_key(text: &str) -> Result<String, String> {
    if (1..=KEY_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "a key is 1 to {KEY_BYTES_MAX} bytes without control characters; use a date, a version or a hash"
    ))
}

#[cfg(test)]
mod tests {
    use leasehold::url::parse_duration;

    use super::*;

    #[test]
    fn periods_have_weeks_and_months() {
        for (text, same) in [
            ("1w", "7d"),
            ("2 weeks", "14d"),
            ("1w12h", "7.5d"),
            ("1mo", "30d"),
            ("1 Month", "30d"),
            ("1m", "60"),
            ("1MIN", "60"),
        ] {
            assert_eq!(parse_period(text).ok(), Some(parse_duration(same).unwrap()), "{text}");
        }
    }

    #[test]
    fn other_periods_are_refused_with_the_remedy() {
        for (text, remedy) in [
            ("1M", "write `mo`"),
            ("1h 30 M", "write `mo`"),
            ("daily", "such as"),
            ("w", "such as"),
            ("-1w", "such as"),
            ("1w2", "such as"),
            ("1y", "such as"),
            ("0", "1s to 31d"),
            ("2mo", "--once-for"),
        ] {
            assert!(parse_period(text).unwrap_err().contains(remedy), "{text}");
        }
    }
}
