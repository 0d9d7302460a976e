//! Durations as people write them.

use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};

/// Parses a duration such as `30s`, `1.5s`, `500ms`, `5 min`, `1h30m` or `1d`. A number without a unit is seconds.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] if the text is not a duration, or is negative.
pub fn parse_duration(text: &str) -> Result<Duration> {
    let bad = |why: &str| {
        Error::new(ErrorKind::InvalidInput, "duration", format!("`{text}` is not a duration: {why}"))
    };
    let (mut rest, mut total) = (text.trim(), None::<Duration>);
    loop {
        let (number, after) = rest.split_at(rest.find(char::is_alphabetic).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len()));
        let count: f64 =
            number.trim().parse().map_err(|_| bad("write a number and a unit, as in `30s` or `1h30m`"))?;
        if count < 0.0 {
            return Err(bad("it is negative"));
        }
        let seconds = match unit.to_ascii_lowercase().as_str() {
            "" if total.is_some() => return Err(bad("its last number has no unit")),
            "ms" | "msec" | "millisecond" | "milliseconds" => 1e-3,
            "" | "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
            "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3600.0,
            "d" | "day" | "days" => 86_400.0,
            _ => return Err(bad("use the units `ms`, `s`, `m`, `h` and `d`")),
        };
        let part = Duration::try_from_secs_f64(count * seconds).ok();
        let sum = part.and_then(|part| part.checked_add(total.unwrap_or_default()));
        let sum = sum.ok_or_else(|| bad("it is too long"))?;
        if after.is_empty() {
            return Ok(sum);
        }
        (rest, total) = (after, Some(sum));
    }
}

/// Formats a duration in the largest unit that divides it, as [`parse_duration`] reads it: `24h`, `90s`, `250ms`.
pub fn format_duration(duration: Duration) -> String {
    match (duration.as_secs(), duration.subsec_nanos()) {
        (seconds @ 1.., 0) if seconds % 3600 == 0 => format!("{}h", seconds / 3600),
        (seconds @ 1.., 0) if seconds % 60 == 0 => format!("{}m", seconds / 60),
        (0, nanos @ 1..) => format!("{}ms", f64::from(nanos) / 1e6),
        // `as_secs_f64` rounds twice, and would print 1.269 s as 1.2690000000000001.
        _ => format!("{}s", duration.as_nanos() as f64 / 1e9),
    }
}

/// Formats a duration for people to read. It rounds down.
pub fn describe_duration(span: Duration) -> String {
    let (seconds, millis) = (span.as_secs(), span.as_millis());
    match seconds {
        0 => format!("{millis} ms"),
        1..=9 if millis % 1000 >= 100 => format!("{}.{} s", seconds, millis % 1000 / 100),
        1..=59 => format!("{seconds} s"),
        60..=3599 if seconds % 60 == 0 => format!("{} min", seconds / 60),
        60..=3599 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ if seconds % 3600 < 60 => format!("{} h", seconds / 3600),
        _ => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_are_read() {
        for (text, millis) in [
            ("30", 30_000),
            ("0", 0),
            (".5", 500),
            ("1.5s", 1500),
            ("250ms", 250),
            ("30S", 30_000),
            ("5 min", 300_000),
            ("1h30m", 5_400_000),
            (" 1 hour 30 minutes\n", 5_400_000),
            ("1d", 86_400_000),
        ] {
            assert_eq!(parse_duration(text).unwrap(), Duration::from_millis(millis), "{text}");
        }
    }

    #[test]
    fn other_text_is_refused_with_the_reason() {
        for (text, reason) in [
            ("", "write a number"),
            ("inf", "write a number"),
            ("1:30", "write a number"),
            ("-3s", "negative"),
            ("1h-3s", "negative"),
            ("1h30", "no unit"),
            ("2 weeks", "use the units"),
            ("1e3", "use the units"),
            ("99999999999999999999d", "too long"),
        ] {
            let error = parse_duration(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn formatted_durations_are_read_back() {
        for text in ["48h", "90m", "90s", "1.5s", "1.269s", "100ms", "0.5ms", "0s"] {
            assert_eq!(format_duration(parse_duration(text).unwrap()), text);
        }
    }
}
