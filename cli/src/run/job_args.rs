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
    /// Start the same command line on every host, for example from cron. The first caller runs CMD. The others wait, and
    /// exit with 0 once it has succeeded; if it fails or its host dies, the next one runs it. A call belongs to the latest
    /// scheduled time, and may be 1 min early, or a quarter of the gap if that is less. With six fields, the first is the
    /// second.
    #[arg(long, value_name = "CRON", help_heading = HEADING)]
    pub(crate) schedule: Option<String>,

    /// Time zone of --schedule, such as Europe/Berlin [default: this host's]
    #[arg(long, value_name = "ZONE", requires = "schedule", help_heading = HEADING)]
    pub(crate) timezone: Option<String>,

    /// Declare that calls come between the times of --schedule on purpose
    ///
    /// Otherwise a call that is skipped an hour after its scheduled time, or half of the gap if that is less, warns once for each
    /// occurrence, even with --quiet.
    #[arg(long, requires = "schedule", help_heading = HEADING)]
    pub(crate) polling: bool,

    /// Run CMD once for each occurrence of a schedule with this period, such as 15m, 1d, 1w or 1mo (30 days)
    ///
    /// Use it instead of --schedule if the calls have no fixed times. A run settles the calls of the next half period. Clock
    /// skew and the delay of a start must each stay under a quarter of the period. The period is 1s to 31d.
    #[arg(long, value_name = "PERIOD", value_parser = parse_period, allow_hyphen_values = true)]
    #[arg(help_heading = HEADING)]
    pub(crate) once_per: Option<Duration>,

    /// Run CMD once for this key, such as a date or a migration's version, among the job's last 1,000 keys
    #[arg(long, value_name = "KEY", value_parser = parse_key, help_heading = HEADING)]
    pub(crate) once_for: Option<String>,

    /// Start an occurrence or a key at most N times; if none succeeds, later callers exit with 64 [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(ATTEMPTS_MAX)))]
    #[arg(allow_hyphen_values = true, conflicts_with = "at_most_once", help_heading = HEADING)]
    pub(crate) attempts: Option<u32>,

    /// Never start an occurrence or a key again, even if its run failed or its host died
    #[arg(long, help_heading = HEADING)]
    pub(crate) at_most_once: bool,

    /// Declare that CMD exits with 0 only if its work is finished, even after SIGTERM, SIGINT or SIGQUIT
    ///
    /// Otherwise such a run is recorded as stopped, and counts as a failed attempt.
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
