//! Which run of which machine this is.

use leasehold_core::{Error, ErrorKind, Moment, Result};

use crate::config::Config;
use crate::store::Context;
use crate::wire::{Head, Wire};

#[cfg(not(target_os = "macos"))]
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
#[cfg(target_os = "macos")]
const BOOT_ID: &str = "kern.bootsessionuuid";
const CLOCK_OFFSETS: &str = "/proc/self/timens_offsets";

/// How many earlier boot ids a database remembers.
const BOOTS_MAX: usize = 64;

/// Identifies the boot-time clock. In service mode that includes the offset of a container's time namespace.
pub(crate) fn id(config: &Config) -> Result<String> {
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

/// The id that the kernel drew when it started.
fn kernel_id() -> Result<String> {
    #[cfg(not(target_os = "macos"))]
    let id = std::fs::read_to_string(BOOT_ID);
    #[cfg(target_os = "macos")]
    let id = <sysctl::Ctl as sysctl::Sysctl>::new(BOOT_ID).and_then(|id| sysctl::Sysctl::value_string(&id));
    id.map(|id| id.trim().to_owned()).map_err(|e| {
        Error::new(
            ErrorKind::Unsupported,
            "open",
            format!(
                "the SQLite engine needs macOS, or Linux with /proc: it cannot read the machine's boot id from {BOOT_ID}; \
                 use another engine"
            ),
        )
        .with_source(e)
    })
}

/// Moves the stored claims and `head` from an earlier boot to this one, within a write transaction.
pub(crate) fn take_over(wire: &Wire, context: &Context, head: &mut Head) -> rusqlite::Result<()> {
    if context.service {
        // Not from the start of this clock: in a new container, or on another machine, it is older than the claims.
        wire.rebase(wire.clock()?, context.env.now())?;
    } else {
        wire.rebase(Moment::BOOT, Moment::BOOT)?;
    }
    let mut boots: Vec<&str> = head.boots.split(' ').filter(|boot| !boot.is_empty()).collect();
    boots.push(&head.boot);
    head.boots = boots[boots.len().saturating_sub(BOOTS_MAX)..].join(" ");
    head.boot.clone_from(&context.boot);
    // The crash may have lost the last counts, but not the ceiling that they were under.
    head.token = head.token.max(head.ceiling);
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
