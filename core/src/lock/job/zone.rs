//! Finds the time zone of a schedule, and the other zones that its scheduler may be using instead.

use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};

use super::calendar::{REFERENCE_MS, invalid, timestamp};
use crate::error::Result;

/// Where the zone of a schedule comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Given,
    Host,
    /// The default of a language's runtime, which the schedulers in that runtime use too.
    Runtime,
}

/// Looks up a zone by name. The host's time zone database is preferred to the bundled one, because the host's scheduler uses
/// it. The aliases of UTC always come from the bundled one, because a mounted `/etc/localtime` often hides the host's file
/// for them.
pub(super) fn named(name: &str) -> Result<TimeZone> {
    let zone = match TimeZoneDatabase::bundled().get(name) {
        Ok(zone) if is_utc(&zone) => Ok(zone),
        bundled => TimeZone::get(name).or(bundled),
    };
    zone.ok().filter(|zone| zone.iana_name().is_some()).ok_or_else(|| {
        invalid(format!(
            "the time zone `{}` is unknown; use an IANA name such as Europe/Berlin or UTC",
            name.escape_debug()
        ))
    })
}

/// This host's time zone. It must have an IANA name, because other hosts read that name from the job's record.
pub(super) fn host() -> Result<TimeZone> {
    match (TimeZone::try_system(), std::env::var("TZ")) {
        (Ok(zone), Ok(name)) if zone.iana_name() == Some(&name) => named(&name),
        (Ok(zone), _) if zone.iana_name().is_some() => Ok(zone),
        (Ok(zone), _) if is_utc(&zone) => Ok(TimeZone::UTC),
        (Err(_), Ok(name)) => named(&name).map_err(|error| error.with("variable", "TZ")),
        (Err(_), Err(_)) if crate::system::DEFAULTS_TO_UTC => match crate::system::check_descriptors() {
            Ok(()) => Ok(TimeZone::UTC),
            Err(why) => Err(invalid(format!("cannot read this host's time zone: {why}"))),
        },
        _ => Err(invalid("this host's time zone has no IANA name; give the schedule one, as with `--timezone Europe/Berlin`".into())),
    }
}

fn is_utc(zone: &TimeZone) -> bool {
    let since = timestamp(REFERENCE_MS);
    zone.to_offset(since) == Offset::UTC && zone.following(since).next().is_none()
}

/// The zone in the variable `CRON_TZ`. Some crons follow it, and others only pass it on.
pub(super) fn of_crontab() -> Option<TimeZone> {
    named(&std::env::var("CRON_TZ").ok()?).ok()
}

/// If the variable `TZ` is set, the zone that this host has without it, and that zone's name or a placeholder.
pub(super) fn behind_variable() -> Option<(TimeZone, String)> {
    std::env::var_os("TZ")?;
    let file = match std::fs::read("/etc/localtime") {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && crate::system::DEFAULTS_TO_UTC => {
            return Some((TimeZone::UTC, "UTC".to_owned()));
        }
        file => file.ok()?,
    };
    let link = std::fs::read_link("/etc/localtime").unwrap_or_default();
    let name = link.to_str().and_then(|path| path.split_once("zoneinfo/")).map_or("ZONE", |(_, name)| name);
    Some((TimeZone::tzif("localtime", &file).ok()?, name.to_owned()))
}

/// The zones that a scheduler may be using instead of `zone`, each with a text that gives the cause and the remedy. They may
/// have the same rules as `zone`.
pub(super) fn alternatives(
    zone: &TimeZone,
    source: Source,
    suspects_crontab: bool,
) -> impl Iterator<Item = (TimeZone, String)> {
    let name = zone.iana_name().unwrap_or("UTC");
    let remedy = |zone: &str| format!("give the job its scheduler's zone, as with `--timezone {zone}`");
    let of_crontab = of_crontab().filter(|_| source == Source::Host && suspects_crontab).map(|zone| {
        let other = zone.iana_name().unwrap_or("UTC");
        let text = format!("some crons follow the variable CRON_TZ, which is {other}; {}", remedy(other));
        (zone, text)
    });
    let of_system = behind_variable().filter(|_| source == Source::Host).map(|(zone, other)| {
        (zone, format!("its zone comes from the variable TZ, but cron follows /etc/localtime; {} or `--timezone {name}`", remedy(&other)))
    });
    let bundled = TimeZoneDatabase::bundled().get(name).ok().map(|zone| {
        (zone, format!("this host's file for {name} has unexpected rules, as under a mounted /etc/localtime; update or unmount that file, or {}", remedy("UTC")))
    });
    [of_crontab, of_system, bundled].into_iter().flatten()
}
