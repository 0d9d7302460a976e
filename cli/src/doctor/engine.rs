//! The examination of one engine. Each engine implements the checks of its server's settings itself, in `Engine::examine`.

use std::sync::Arc;
use std::time::Duration;

use leasehold::examine::{Finding, Severity};
use leasehold::url::format_duration;
use leasehold::{Credentials, EngineInfo, Env, Error, ErrorKind, Purpose, Reach, Result};
use leasehold_core::engine::word;
use leasehold_core::kit::dns::despite_slow_dns;

use super::checkup::Checkup;
use super::report::Section;
use super::{replicas, trial};
use crate::output::span;

/// The fewest round trips that a TTL should span. A renewal may take over half of the TTL, so this leaves time for several
/// attempts.
const ROUND_TRIPS_MIN: u32 = 10;

/// Examines the engine of `url` for locks with these TTLs.
///
/// # Errors
/// Only if the URL is invalid. Every other failure is a finding.
pub(super) async fn examine(
    checkup: &Checkup,
    url: &str,
    credentials: Credentials,
    ttls: &[Duration],
) -> Result<Section> {
    let open = async |url: &str| {
        checkup.step(despite_slow_dns(|| leasehold::open_with(url, credentials.clone(), Env::system()))).await
    };
    let engine = match open(url).await {
        Ok(engine) => engine,
        // Failures at connect become findings: a URL that names a replica, for example, is valid input to the doctor.
        Err(error) if error.kind() == ErrorKind::InvalidInput && error.operation() != "connect" => {
            return Err(error);
        }
        Err(error) => {
            let mut section = not_connected(&error);
            // A client refuses replicas that do not share an engine.
            if error.kind() == ErrorKind::InvalidInput {
                section.findings.extend(replicas::examine(checkup, url, open).await?);
            }
            return Ok(section);
        }
    };
    let info = engine.info();
    let mut section =
        Section { engine: Some(info.engine), warnings: info.findings.clone(), ..Section::default() };
    section.findings.extend([Finding::fine("connection", "connected"), purpose(info)]);
    section.findings.extend(ttls.iter().find_map(|&ttl| ttl_out_of_range(info, ttl)));
    match checkup.step(engine.examine()).await {
        Ok(findings) => section.findings.extend(findings),
        Err(error) => {
            section.add_warnings("settings");
            section.add_failure("settings", "the server's settings could not be read", &error);
        }
    }
    let second = match info.reach {
        Reach::Process => Ok(Arc::clone(&engine)),
        _ => open(url).await,
    };
    let tried = async { checkup.step(trial::run(checkup, [Arc::clone(&engine), second?])).await };
    match tried.await {
        Ok(trial) => {
            let times = trial.round_trip.zip(ttls.iter().min());
            section.findings.extend(times.map(|(time, &ttl)| round_trip(time, ttl)));
            section.findings.extend(trial.findings);
            section.findings.extend(replicas::examine(checkup, url, open).await?);
        }
        // A lock service may allow the user's own lock names but deny the name of the trial lock.
        Err(error)
            if info.is_service && matches!(error.kind(), ErrorKind::Denied | ErrorKind::InvalidInput) =>
        {
            let remedy = format!(
                "allow the names `{}-*` in the bearer token, and in a route that does not require fencing",
                trial::NAME
            );
            let message = format!("the service refused the trial lock: {error}");
            section.findings.push(Finding::new("lock", Severity::Unknown, message, remedy));
        }
        Err(error) => {
            section.add_failure("lock", "the trial lock failed, so your locks can fail too", &error)
        }
    }
    Ok(section)
}

/// The result for an engine that could not be opened.
pub(super) fn not_connected(error: &Error) -> Section {
    let mut section = Section::default();
    section.add_failure("connection", "no lock can be taken", error);
    section
}

fn purpose(info: &EngineInfo) -> Finding {
    if info.reach == Reach::Process {
        let message = "this engine locks only within one process, so two processes can hold the same lock";
        return Finding::new(
            "purpose",
            Severity::Warning,
            message,
            "use `sqlite:` or a server, except in tests",
        );
    }
    let meaning = match info.purpose() {
        Purpose::Correctness => "if a second holder does damage, also check the tokens with a fence",
        Purpose::Efficiency => {
            "a server failure can allow a second holder; if that does damage, see `leasehold advise`"
        }
    };
    let reach = if info.reach == Reach::Host { " on one machine" } else { "" };
    Finding::fine(
        "purpose",
        format!("{}{reach} ({}): {meaning}", word(&info.purpose()), word(&info.durability)),
    )
}

fn ttl_out_of_range(info: &EngineInfo, ttl: Duration) -> Option<Finding> {
    (!(info.ttl_min..=info.ttl_max).contains(&ttl)).then(|| {
        let [ttl, min, max] = [ttl, info.ttl_min, info.ttl_max].map(format_duration);
        let message = format!("a TTL of {ttl} is outside the engine's range, so such locks are refused");
        Finding::new("ttl", Severity::Warning, message, format!("use a TTL from {min} to {max}"))
    })
}

fn round_trip(time: Duration, ttl: Duration) -> Finding {
    let found =
        format!("a request takes {:.1} ms, and the TTL is {}", time.as_secs_f64() * 1000.0, span(ttl));
    let needed = time.saturating_mul(ROUND_TRIPS_MIN);
    if needed <= ttl {
        return Finding::fine("round-trip", found);
    }
    Finding::new(
        "round-trip",
        Severity::Warning,
        format!("{found}. A few slow or failed renewals can lose a lock while its holder is working"),
        format!("use a TTL of at least {}s, or a server that is closer or less busy", needed.as_secs() + 1),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_ttl_passes_the_round_trip_check() {
        let (time, seconds) = (Duration::from_millis(250), Duration::from_secs);
        let slow = round_trip(time, seconds(2)).warning().unwrap();
        assert!(slow.contains("250.0 ms") && slow.contains("at least 3s"), "{slow}");
        assert_eq!(round_trip(time, seconds(3)).severity, Severity::Fine);
    }
}
