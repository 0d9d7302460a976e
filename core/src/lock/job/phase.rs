//! Guesses from earlier runs when a job with a period is usually called. The guess is used only for a warning.

use super::history::History;

const MINUTE: u64 = 60_000;
const SHORTEST_MONTH: u64 = 28 * 24 * 60 * MINUTE;

/// Detects an extra call that would replace a regular one. If a call at `called` begins an occurrence that lasts until
/// `until`, returns the expected time of the regular call that would be skipped. Times are in milliseconds.
pub(super) fn replaced_call(history: &History, period: u64, called: u64, until: u64) -> Option<u64> {
    // The tolerance allows for slow starts, daylight saving time in a daily schedule, and the varying lengths of months.
    let tolerance = (period / if period < SHORTEST_MONTH { 16 } else { 8 }).max(MINUTE.min(period / 4));
    let agree = |one: u64, other: u64| (one.abs_diff(other) % period + tolerance) % period <= 2 * tolerance;
    let mut firsts: Vec<_> = history.runs().iter().filter(|run| run.0.period_ms == Some(period)).collect();
    firsts.dedup_by_key(|run| run.0.until_ms);
    let starts: Vec<_> = firsts.iter().rev().take(3).map(|run| run.0.start_ms).collect();
    // One of the last three starts may be a manual run. Unless two of them agree, any of them could be the regular one.
    let usual = starts.iter().find(|&&start| starts.iter().filter(|&&other| agree(start, other)).count() > 1);
    let candidates =
        usual.map_or(&starts[..], std::slice::from_ref).iter().filter(|&&start| !agree(start, called));
    candidates
        .map(|&start| called.saturating_add(period - called.saturating_sub(start) % period))
        .find(|&next| next < until)
}
