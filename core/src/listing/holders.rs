//! Who has a lock, why, and until when, for the messages of those who wait for it.

use std::time::Duration;

use jiff::Timestamp;

use super::ClaimView;
use crate::url::describe_duration;

/// How many holders are named.
const NAMED_MAX: usize = 3;

/// Describes the holders among `claims` in one line, which is empty if there is none. `now_micros` is the wall clock's time
/// before they were read.
pub fn describe_holders(claims: &[ClaimView], now_micros: u64) -> String {
    let holders: Vec<_> = claims.iter().filter(|claim| claim.is_held()).collect();
    let named: Vec<_> = holders.iter().take(NAMED_MAX).map(|claim| describe(claim, now_micros)).collect();
    match holders.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

fn describe(claim: &ClaimView, now_micros: u64) -> String {
    let end = || {
        let seconds = now_micros / 1_000_000 + claim.ttl_left.as_secs();
        let time = Timestamp::from_second(seconds.cast_signed()).unwrap_or(Timestamp::MAX);
        format!("until {time}, for another {}", describe_duration(claim.ttl_left))
    };
    let state = match claim.age {
        _ if claim.is_ended_reservation() => " (its reservation is ending)".to_owned(),
        _ if claim.meta.is_reservation() => format!(" (reserved {})", end()),
        _ if claim.minimum_hold => format!(" (minimum hold {})", end()),
        _ if claim.looks_dead() => ", which looks dead".to_owned(),
        Duration::ZERO => String::new(),
        // The age includes the wait, so it is not the length of the hold.
        age => format!(" (requested {} ago)", describe_duration(age)),
    };
    let payload = claim.meta.text().map(|text| format!(" with the payload {text:?}")).unwrap_or_default();
    format!("{}{state}{payload}", claim.meta.owner.replace(char::is_control, " "))
}
