//! Durations of weeks and months.

use std::time::Duration;

use leasehold::url::parse_duration;

const DAY_SECONDS: f64 = 86_400.0;

/// Parses a duration that may start with weeks or months. It refuses `M`, which is a month in systemd and a minute elsewhere.
pub(crate) fn parse_long_duration(text: &str) -> Result<Duration, &'static str> {
    const EXPECTED: &str = "expected a number and a unit, such as 90s, 15m, 1h30m, 1d, 1w or 1mo";
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("`M` is ambiguous; write `mo` for months of 30 days, or `m` for minutes");
    }
    let (count, rest) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
    let days = match unit.to_ascii_lowercase().as_str() {
        "w" | "week" | "weeks" => 7.0,
        "mo" | "month" | "months" => 30.0,
        _ => return parse_duration(text).map_err(|_| EXPECTED),
    };
    let count: f64 = count.trim().parse().map_err(|_| EXPECTED)?;
    let first = Duration::try_from_secs_f64(count * days * DAY_SECONDS).map_err(|_| EXPECTED)?;
    match rest.trim() {
        "" => Ok(first),
        rest if rest.ends_with(char::is_alphabetic) => {
            parse_duration(rest).ok().and_then(|rest| first.checked_add(rest)).ok_or(EXPECTED)
        }
        _ => Err(EXPECTED),
    }
}
