//! Boot ids, and recovery after a restart of the machine.
//!
//! Stored deadlines are readings of the boot-time clock, which mean nothing in another boot. The database records their
//! boot id, and an engine with another one must convert them or be refused.

use std::time::Duration;

use leasehold_core::{Error, ErrorKind, Moment, Result};

use crate::config::Config;
use crate::store::Context;
use crate::system::{self, kernel_id};
use crate::wire::{Head, Wire};
use crate::{error, peers};

const CLOCK_OFFSETS: &str = "/proc/self/timens_offsets";

/// How many earlier boot ids a database remembers.
const BOOTS_MAX: usize = 64;
/// The allowance for clock skew between CPUs, so that skew is not mistaken for a restart.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// Identifies the boot-time clock. Only service mode includes the offset of a time namespace: direct clients with the
/// same boot id are assumed to read the same clock.
pub(crate) fn id(config: &Config) -> Result<String> {
    if config.service && !system::HAS_BOOT_ID {
        let message = "service mode needs a boot id, which Windows lacks; run the service on Linux";
        return Err(Error::new(ErrorKind::Unsupported, "open", message));
    }
    let id = config.boot_id.clone().map_or_else(kernel_id, Ok)?;
    // A kernel without time namespaces has no such file.
    let offsets = config.service.then(|| std::fs::read_to_string(CLOCK_OFFSETS).ok()).flatten();
    Ok(with_offset(id, &offsets.unwrap_or_default()))
}

fn with_offset(id: String, offsets: &str) -> String {
    let boottime = offsets.lines().find_map(|line| line.strip_prefix("boottime")).unwrap_or_default();
    match boottime.split_whitespace().collect::<Vec<_>>()[..] {
        [seconds, nanos] if (seconds, nanos) != ("0", "0") => format!("{id}/{seconds}/{nanos}"),
        _ => id,
    }
}

/// Fails if a peer with another boot id is alive. The machine has then not restarted, and a takeover could expire that
/// peer's claims early. Service mode skips the check, because its takeover shortens no claim.
pub(crate) fn check_restarted(context: &Context) -> Result<()> {
    let paths = &context.paths;
    let io = |e| error::file("open", &paths.peers, e);
    if context.service || !peers::any_alive_outside(paths, &context.boot).map_err(io)? {
        return Ok(());
    }
    let message = "a running process with another boot id uses the database, as in another container of gVisor, LXC or \
                   systemd-nspawn, so their clocks cannot be compared; use `leasehold serve` or a \
                   server engine";
    Err(Error::new(ErrorKind::Unsupported, "boot id", message).with("database", paths.path.display()))
}

/// Moves the stored claims and `head` from an earlier boot to this one, within a write transaction.
pub(crate) fn take_over(wire: &Wire, context: &Context, head: &mut Head) -> rusqlite::Result<()> {
    if context.service {
        // Count the remaining time from now, because remote holders may be alive. In a new container or on another
        // machine, the clock may have started before the claims were written, so counting from zero would shorten them.
        wire.rebase(wire.clock()?, context.env.now())?;
    } else {
        wire.rebase(Moment::BOOT, Moment::BOOT)?;
    }
    let mut boots: Vec<&str> = head.boots.split(' ').filter(|boot| !boot.is_empty()).collect();
    boots.push(&head.boot);
    head.boots = boots[boots.len().saturating_sub(BOOTS_MAX)..].join(" ");
    head.boot.clone_from(&context.boot);
    // A crash may have lost the latest updates of the token counter, but no issued token exceeds the ceiling.
    head.token = head.token.max(head.ceiling);
    Ok(())
}

/// Detects and recovers from a restart on a system without a boot id, where a write time in the future reveals it.
///
/// A restart goes unnoticed if the new clock has passed the last write. Its claims then end late, but never early: the
/// new clock needs at least their remaining time to reach their deadlines.
pub(crate) fn infer_restart(wire: &Wire, context: &Context, head: &mut Head) -> rusqlite::Result<()> {
    if wire.last_write()? > context.env.now() + CLOCK_TOLERANCE {
        wire.rebase(Moment::BOOT, Moment::BOOT)?;
    }
    // A crash may have lost the latest updates of the token counter. The caller raises it to the wall clock, which does
    // not help if that clock is behind.
    if context.token_floor() < head.token {
        head.token = head.token.max(head.ceiling);
    }
    Ok(())
}

/// The error for an engine whose boot id the database has replaced with another.
pub(crate) fn superseded(context: &Context) -> Error {
    let (kind, message) = if context.service {
        (
            ErrorKind::Unavailable,
            "a service with another boot id or clock, as in another container, has taken over the database; send \
             requests to that service, and stop this one",
        )
    } else {
        (
            ErrorKind::Unsupported,
            "the database's boot id alternates, so two machines use it, and their clocks and processes cannot be \
             compared; give each machine its own file, or use a server engine. If the file was copied from another \
             machine, it is safe to delete",
        )
    };
    Error::new(kind, "boot id", message).with("database", context.paths.path.display())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_boot_id_is_a_uuid() {
        assert_eq!(super::kernel_id().unwrap().len(), 36);
    }

    #[test]
    fn a_time_namespace_with_an_offset_is_another_clock() {
        let id = |offsets| super::with_offset("id".into(), offsets);
        assert_eq!(id(""), "id");
        assert_eq!(id("monotonic           9         0\nboottime            0         0\n"), "id");
        assert_eq!(id("monotonic           0         0\nboottime          -70         5\n"), "id/-70/5");
    }
}
