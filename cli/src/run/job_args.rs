//! The options that make `leasehold run` a job.

use std::time::Duration;

use leasehold::job::{ATTEMPTS_MAX, KEY_BYTES_MAX, PERIOD_MAX, PERIOD_MIN};

use crate::duration::parse_long_duration;

const HEADING: &str = "Scheduled jobs";

// This is not a doc comment, because clap would use a doc comment as the description of the subcommand.
#[derive(Debug, clap::Args)]
pub(crate) struct JobArgs {
    /// Run CMD once for each time of this cron expression, such as '0 20 * * 1-5' or @daily
    ///
    /// `leasehold` is not a scheduler: start the same command line on every host, for example from cron. The first caller
    /// runs CMD. The others wait, and exit with 0 once it has succeeded. If it fails or its host dies, the next caller runs
    /// it.
    ///
    /// A call counts as the run of the latest scheduled time that has passed. To allow for a fast clock, a call up to 1 min
    /// before a scheduled time counts as the run of that time. If the times are under 4 min apart, this margin is a quarter
    /// of their interval. In an expression with six fields, the first field gives the seconds.
    #[arg(long, value_name = "CRON", help_heading = HEADING)]
    pub(crate) schedule: Option<String>,

    /// Time zone of --schedule, such as Europe/Berlin [default: this host's]
    #[arg(long, value_name = "ZONE", requires = "schedule", help_heading = HEADING)]
    pub(crate) timezone: Option<String>,

    /// Declare that you call this command more often than --schedule on purpose, for example to retry a failed run
    ///
    /// Without this option, `leasehold` warns when it skips a call that came long after the scheduled time, because the
    /// scheduler may use another schedule or time zone. "Long" is an hour, or half of the interval between two scheduled
    /// times if that is less. The warning appears even with --quiet.
    #[arg(long, requires = "schedule", help_heading = HEADING)]
    pub(crate) polling: bool,

    /// Run CMD once in each period of this length, such as 15m, 1d, 1w or 1mo (30 days)
    ///
    /// Use it instead of --schedule if the calls have no fixed times. Once a run has succeeded, further calls are skipped
    /// until at least half a period after the call that first attempted it. No run is doubled or missed while the hosts'
    /// clocks differ by less than a quarter of the period, and no call is delayed by more than that. The period can be from
    /// 1s to 31d.
    #[arg(long, value_name = "PERIOD", value_parser = parse_period, allow_hyphen_values = true)]
    #[arg(help_heading = HEADING)]
    pub(crate) once_per: Option<Duration>,

    /// Run CMD once for this key, such as a date or a migration's version
    ///
    /// A job remembers only its last 1,000 keys. CMD runs again for an older key. A key has at most 100 bytes.
    #[arg(long, value_name = "KEY", value_parser = parse_key, help_heading = HEADING)]
    pub(crate) once_for: Option<String>,

    /// Start CMD at most N times for one scheduled time, period or key [default: no limit]
    ///
    /// If none of these attempts succeeds, later callers exit with 64. N can be up to 1,000.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(ATTEMPTS_MAX)))]
    #[arg(allow_hyphen_values = true, conflicts_with = "at_most_once", help_heading = HEADING)]
    pub(crate) attempts: Option<u32>,

    /// Never start CMD a second time for one scheduled time, period or key, even if the run failed or its host died
    #[arg(long, help_heading = HEADING)]
    pub(crate) at_most_once: bool,

    /// Declare that CMD exits with 0 only if its work is finished, even after SIGTERM, SIGINT or SIGQUIT
    ///
    /// Without this option, a run that received one of these signals counts as a failed attempt even if CMD exits with 0,
    /// so the next caller repeats it.
    ///
    /// LEASEHOLD_FINISHES_ON_STOP=1 declares this for all jobs.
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
