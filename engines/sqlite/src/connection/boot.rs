//! Boot ids, and recovery after a restart of the machine.
//!
//! Stored deadlines are readings of the boot-time clock, so they are meaningless after a restart. The database
//! therefore records the id of the boot that they belong to. An engine with a different boot id must either convert the
//! deadlines to its own clock, or refuse to use the database.

use std::time::Duration;

use leasehold_core::{Error, ErrorKind, Moment, Result};

use crate::config::Config;
use crate::connection::clock::{OTHER_OFFSET, clock_id};
use crate::connection::context::Context;
use crate::connection::peers;
use crate::error;
use crate::schema::{MetaRow, Sql};
use crate::system::{self, kernel_id};

/// How many earlier boot ids a database remembers.
const BOOTS_MAX: usize = 64;
/// The allowance for clock skew between CPUs, so that skew is not mistaken for a restart.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// The boot id that this engine stores in the database. In service mode it includes the clock offset of the time
/// namespace. Direct clients leave the offset out, because the last release would mistake the different id for a
/// restart.
pub(crate) fn id(config: &Config) -> Result<String> {
    if config.service && !system::HAS_BOOT_ID {
        let message = "service mode needs a boot id, which Windows lacks; run the service on Linux";
        return Err(Error::new(ErrorKind::Unsupported, "open", message));
    }
    let id = config.boot_id.clone().map_or_else(kernel_id, Ok)?;
    Ok(if config.service { clock_id(&id) } else { id })
}

/// Fails if a running process with another boot id has the database open. That proves that the machine has not
/// restarted, so [`take_over`] could expire that process's claims early. Service mode skips the check, because there
/// `take_over` shortens no claim.
pub(crate) fn check_restarted(context: &Context) -> Result<()> {
    let paths = &context.paths;
    let io = |e| error::file("open", &paths.peers, e);
    if context.service || !peers::any_alive_of_other_boot(paths, &context.boot).map_err(io)? {
        return Ok(());
    }
    let message = "a running process with another boot id uses the database, as in another container of gVisor, LXC or \
                   systemd-nspawn, so their clocks cannot be compared; use `leasehold serve` or a \
                   server engine";
    Err(Error::new(ErrorKind::Unsupported, "boot id", message).with("database", paths.path.display()))
}

/// Fails if a running process uses the database from a time namespace with a different clock offset. The process whose
/// clock is ahead would expire the other's claims early.
pub(crate) fn check_offset(context: &Context) -> Result<()> {
    let paths = &context.paths;
    let io = |e| error::file("open", &paths.peers, e);
    if context.service || !peers::any_alive_with_other_offset(paths, &context.boot).map_err(io)? {
        return Ok(());
    }
    Err(Error::new(ErrorKind::Unsupported, "open", OTHER_OFFSET).with("database", paths.path.display()))
}

/// Converts the stored claims and `meta` from the clock of an earlier boot to that of this boot. The caller has begun a
/// write transaction, and must write `meta` back.
pub(crate) fn take_over(sql: &Sql, context: &Context, meta: &mut MetaRow) -> rusqlite::Result<()> {
    let (wall, now) = (context.env.clock.wall_micros(), context.env.now());
    // A service restarts each claim's remaining time from now, because remote holders may still be alive. Counting from
    // zero on the new clock, as direct clients do, could shorten the claims: in a new container or on another machine,
    // that clock may have started before they were written.
    let (old, new) = if context.service { (sql.clock()?, now) } else { (Moment::BOOT, Moment::BOOT) };
    // Reservations and minimum holds can be long and have no renewals, so the wall clock says how much of them has passed.
    // A row that is newer than the stored reading is left out, because the wall clock may have been set in between.
    if let Some((at, wall_then)) = sql.wall_clock(&meta.boot)?
        && let Some(elapsed) = wall.checked_sub(wall_then)
    {
        sql.age_holds(at, at + Duration::from_micros(elapsed) - now.since(new), context.service)?;
    }
    sql.rebase(old, new)?;
    let mut boots: Vec<&str> = meta.boots.split(' ').filter(|boot| !boot.is_empty()).collect();
    boots.push(&meta.boot);
    meta.boots = boots[boots.len().saturating_sub(BOOTS_MAX)..].join(" ");
    meta.boot.clone_from(&context.boot);
    // A crash may have lost the latest updates of the token counter. No issued token exceeds the ceiling, so continue
    // from there.
    meta.token = meta.token.max(meta.ceiling);
    Ok(())
}

/// Detects and recovers from a restart of a machine that has no boot id. The boot-time clock restarts at zero, so a
/// claim whose write time is in the future must be from an earlier boot.
///
/// A restart goes unnoticed if the new clock has passed the time of the last write. The old claims then expire late,
/// but never early: the new clock started at zero, so it needs at least their remaining time to reach their deadlines.
pub(crate) fn infer_restart(sql: &Sql, context: &Context, meta: &mut MetaRow) -> rusqlite::Result<()> {
    if sql.last_write()? > context.env.now() + CLOCK_TOLERANCE {
        sql.rebase(Moment::BOOT, Moment::BOOT)?;
    }
    // A crash may have lost the latest updates of the token counter. The caller normally covers that by raising the
    // counter to the wall clock. If the clock is behind, skip to the ceiling, which no issued token exceeds.
    if context.token_floor() < meta.token {
        meta.token = meta.token.max(meta.ceiling);
    }
    Ok(())
}

/// The error to return when another engine has taken over the database and stored a different boot id in it. The stored
/// deadlines now refer to that engine's clock, so this engine cannot use them.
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
    use std::fs::{self, File};
    use std::sync::Arc;

    use leasehold_core::Env;
    use leasehold_testkit::requests::{One, ahead, claim, token};
    use leasehold_testkit::time::{self, SkewedClock};

    use super::*;
    use crate::Sqlite;
    use crate::connection::paths::Paths;

    #[test]
    fn the_boot_id_is_a_uuid() {
        assert_eq!(super::kernel_id().unwrap().len(), 36);
    }

    #[tokio::test]
    async fn another_time_namespace_is_refused_while_its_peer_is_alive() {
        let directory = tempfile::tempdir().unwrap();
        let config = Config::new(directory.path().join("locks.db"));
        let (paths, boot) = (Paths::prepare(&config).unwrap(), kernel_id().unwrap());
        let open = |env| Sqlite::open(config.clone(), env);
        let holder = open(Env::system()).await.unwrap();
        let held = token(&holder.join_one(claim("r", 1)).await);

        // An empty liveness file shows no offset, so it is no reason to refuse.
        let path = paths.peers.join("0000000000000001.alive");
        let peer = File::create(&path).unwrap();
        peer.lock().unwrap();
        ahead(&open(Env::system()).await.unwrap().join_one(claim("r", 2)).await);

        fs::write(&path, format!("{boot}/-1000/7")).unwrap();
        let clock = Arc::new(SkewedClock::with_wall_offset(0));
        clock.skip(Duration::from_secs(1000));
        let refused = open(time::env(&clock)).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Unsupported);
        assert!(refused.to_string().contains("another time namespace"), "{refused}");
        assert_eq!(token(&holder.look(&claim("r", 1)).await), held);

        // An engine that passed the first check just before that peer appeared is refused when it creates its liveness
        // file.
        let files = || fs::read_dir(&paths.peers).unwrap().count();
        let before = files();
        let refused = peers::LocalPeer::register(&paths, &Env::system(), &boot).unwrap_err();
        assert!(refused.to_string().contains("another time namespace"), "{refused}");
        assert_eq!(files(), before);

        // A dead peer does not count, even while another engine is cleaning up after it.
        peer.unlock().unwrap();
        let _cleanup = peers::dead(&paths).unwrap();
        ahead(&open(Env::system()).await.unwrap().join_one(claim("r", 3)).await);
    }
}
