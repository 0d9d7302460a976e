//! The options that make `leasehold run` a job.

use std::time::Duration;

use leasehold::job::{ATTEMPTS_MAX, KEY_BYTES_MAX, PERIOD_MAX, PERIOD_MIN};

use crate::duration::parse_long_duration;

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
