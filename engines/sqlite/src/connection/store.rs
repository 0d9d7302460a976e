//! Opens or creates the database, begins write transactions, reserves tokens, and detects replaced files.
//!
//! Exclusion depends on SQLite's write lock, but that lock is unfair: a blocked writer sleeps and retries, while a busy
//! process begins one transaction after another. Each writer therefore first locks a separate file, the *turnstile*,
//! and unlocks it once its transaction has begun. A blocked writer keeps the turnstile locked, so the active writer
//! cannot begin another transaction before it. The turnstile also serializes opening and creating the database.

use std::fs::{self, TryLockError};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Error, ErrorKind, Result};

use crate::connection::context::Context;
use crate::connection::paths::{Identity, Paths, identity, identity_and_size};
use crate::connection::pause::Gaps;
use crate::connection::space::Space;
use crate::connection::{boot, service};
use crate::schema::{FileKind, MetaRow, Sql, VERSION};
use crate::system::LockFile;
use crate::system::files::{INDEX, LOG};
use crate::{error, system};

/// How many tokens are reserved at a time. Each reservation costs an fsync.
pub(crate) const TOKEN_RESERVATION: u64 = 1 << 20;
/// The initial backoff while waiting for the turnstile or the write lock.
const BACKOFF_MIN: Duration = Duration::from_micros(20);
const BACKOFF_MAX: Duration = Duration::from_micros(500);
/// How often [`spin_until`] tries. With the spinning between them, all attempts take 20 to 50 µs.
const SPIN_TRIES: usize = 12;
const SPINS_PER_TRY: usize = 64;
/// How long to wait for the turnstile or the write lock before failing, as the sum of the backoff delays.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(5);

const TURNSTILE: &str = "turnstile";

/// A connection to the database, with the identities of the files that it opened.
#[derive(Debug)]
pub(crate) struct Store {
    pub sql: Sql,
    pub identity: Identity,
    paths: Arc<Paths>,
    /// The paths and identities of the write-ahead log and its index, when this connection opened them. Empty for a
    /// connection from [`open_extra`](Self::open_extra).
    companions: Vec<(PathBuf, Identity)>,
    turnstile: Arc<LockFile>,
    space: Space,
}

/// The result of an attempt to begin a write transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Begin {
    /// A write transaction has begun.
    Started,
    /// Another connection holds the write lock or the turnstile, or the log must restart first.
    Busy,
    /// The file has been deleted or replaced.
    Replaced,
}

impl Store {
    /// Opens or creates the database, recovers from a restart, and reserves tokens. `previous` is this engine's old
    /// connection, if its files were deleted or replaced.
    pub(crate) fn open(context: &Context, previous: Option<&Self>) -> Result<Self> {
        let paths = &context.paths;
        let io = |e| error::file("open", &paths.path, e);
        paths.create_peers_directory().map_err(io)?;
        let turnstile = open_turnstile(paths).map_err(io)?;
        wait_until(|| try_lock(&turnstile)).map_err(io)?.ok_or_else(|| error::busy("open", &paths.path))?;
        if let Some(previous) = previous {
            previous.discard_files();
        }
        loop {
            service::check_not_lost(context)?;
            let found = fs::metadata(&paths.path);
            if found.is_ok_and(|found| found.len() == 0) {
                fs::remove_file(&paths.path).map_err(io)?;
            }
            let Some(identity) = paths.identity().map_err(io)? else {
                create(context)?;
                continue;
            };
            check_kind(context)?;
            let sql = Sql::open(&paths.path).map_err(|e| context.fail(e))?;
            let mut store = Self {
                sql,
                identity,
                paths: paths.clone(),
                companions: Vec::new(),
                turnstile: turnstile.clone(),
                space: Space::new(paths),
            };
            if paths.identity().map_err(io)? != Some(identity) {
                store.discard_files();
                continue;
            }
            store.initialize(context)?;
            for path in [LOG, INDEX].map(|suffix| paths.companion(suffix)) {
                if let Some(identity) = super::paths::identity(&path).map_err(io)? {
                    store.companions.push((path, identity));
                }
            }
            turnstile.with(system::unlock).map_err(io)?;
            return Ok(store);
        }
    }

    /// Opens another connection to an initialized database, for slow work that must not occupy the main one.
    pub(crate) fn open_extra(context: &Context, identity: Identity) -> Result<Self> {
        let paths = context.paths.clone();
        let turnstile = open_turnstile(&paths).map_err(|e| error::file("open", &paths.path, e))?;
        let sql = Sql::open(&paths.path).map_err(|e| context.fail(e))?;
        Ok(Self { sql, identity, space: Space::new(&paths), paths, companions: Vec::new(), turnstile })
    }

    /// Checks the file's integrity, and runs the first transaction. The caller holds the turnstile.
    fn initialize(&self, context: &Context) -> Result<()> {
        let fail = |e| context.fail(e);
        self.sql.set_busy_timeout(WAIT_MAX).map_err(fail)?;
        if !self.sql.passes_quick_check().map_err(fail)? {
            return Err(error::damaged("open", &self.paths.path));
        }
        self.sql.set_busy_timeout(Duration::ZERO).map_err(fail)?;
        // Switch to WAL mode, because a copy from `VACUUM INTO` uses a rollback journal, with which readers and writers
        // would block each other.
        wait_until(|| self.sql.enable_wal().map_err(fail))?
            .ok_or_else(|| error::busy("open", &self.paths.path))?;
        self.reserve_durably(context, 0, true)
    }

    /// Runs [`reserve`](Self::reserve) with fsync on commit, because the new ceiling must be durable before tokens
    /// above the old one are issued. The caller holds the turnstile.
    fn reserve_durably(&self, context: &Context, wanted: u64, opening: bool) -> Result<()> {
        self.sql.flush_commits(true).map_err(|e| context.fail(e))?;
        let done = self.retry_if_full(|| self.reserve(context, wanted, opening));
        self.sql.flush_commits(context.service).map_err(|e| context.fail(e))?;
        done
    }

    /// In one transaction: recovers from a restart, deletes expired claims if `opening`, raises the token counter to the wall clock,
    /// and reserves tokens. Afterwards the ceiling is at least half of [`TOKEN_RESERVATION`] above both the counter and
    /// the token `wanted`.
    fn reserve(&self, context: &Context, wanted: u64, opening: bool) -> Result<()> {
        let fail = |e| context.fail(e);
        self.space.make_room(&self.sql, &self.paths);
        wait_until(|| self.sql.begin().map_err(fail))?
            .ok_or_else(|| error::busy("open", &self.paths.path))?;
        if opening {
            boot::check_offset(context)?;
        }
        self.sql.create_restart_tables(context.service).map_err(fail)?;
        let stored = self.sql.meta().map_err(fail)?;
        let mut meta = stored.clone();
        if meta.boot != context.boot {
            // The stored times belong to another boot, so this engine must convert them to its own clock. A direct
            // client may not do that if the file lists the client's boot id as an earlier one, because then two
            // machines are using the file in turn. A service may do it whenever it opens the file, because its volume
            // can move to another machine and back.
            let may_take_over = if context.service {
                opening
            } else {
                meta.boots.split(' ').all(|boot| boot != context.boot)
            };
            if !may_take_over {
                return Err(boot::superseded(context));
            }
            boot::check_restarted(context)?;
            boot::take_over(&self.sql, context, &mut meta).map_err(fail)?;
        } else if opening && !system::HAS_BOOT_ID {
            boot::infer_restart(&self.sql, context, &mut meta).map_err(fail)?;
        }
        let (now, floor) = (context.env.now(), context.token_floor());
        if context.service {
            self.sql.set_clock(now).map_err(fail)?;
        }
        if opening && context.service {
            Gaps::add(&self.sql, context, stored.token, floor).map_err(fail)?;
        }
        if opening {
            self.sql.set_wall_clock(&context.boot, now, context.env.clock.wall_micros()).map_err(fail)?;
            // Delete the expired claims of all locks, because a short-lived process never runs a sweep.
            self.sql.delete_expired(now).map_err(fail)?;
        }
        meta.token = meta.token.max(floor);
        let used = meta.token.max(wanted);
        if meta.ceiling < used + TOKEN_RESERVATION / 2 {
            meta.ceiling = used + TOKEN_RESERVATION;
        } else if opening {
            // The ceiling that was just read may be one that a killed process wrote to the log and never flushed.
            // SQLite flushes the log only if this commit changes something, so force a change.
            meta.ceiling += 1;
        }
        if meta != stored {
            self.sql.set_meta(&meta).map_err(fail)?;
        }
        self.sql.commit().map_err(fail)
    }

    /// Reserves tokens above both `wanted` and the last issued token, and flushes the reservation to the disk.
    pub(crate) fn reserve_tokens(&self, context: &Context, wanted: u64) -> Result<()> {
        self.lock_turnstile()?;
        let done = self.reserve_durably(context, wanted, false);
        self.unlock_turnstile()?;
        done
    }

    /// Tries to begin a write transaction without sleeping. If another connection is writing, spins for about as long
    /// as a transaction takes, and then gives up.
    pub(crate) fn try_begin_write(&self) -> Result<Begin> {
        // A panic may have left a transaction open.
        self.sql.roll_back();
        if !self.is_current()? {
            return Ok(Begin::Replaced);
        }
        if self.space.is_short(&self.sql, &self.paths)
            || !spin_until(|| try_lock(&self.turnstile)).map_err(|e| self.io(e))?
        {
            return Ok(Begin::Busy);
        }
        let begun = spin_until(|| self.begin());
        self.unlock_turnstile()?;
        Ok(if begun? { Begin::Started } else { Begin::Busy })
    }

    /// Begins a write transaction, waiting up to [`WAIT_MAX`] each for the turnstile and the write lock.
    pub(crate) fn begin_write(&self) -> Result<Begin> {
        self.sql.roll_back();
        self.lock_turnstile()?;
        self.space.make_room(&self.sql, &self.paths);
        let begun = wait_until(|| self.begin());
        self.unlock_turnstile()?;
        begun?.ok_or_else(|| error::busy("request", &self.paths.path))?;
        match self.is_current() {
            Ok(true) => Ok(Begin::Started),
            // Roll back after an error too, because an open transaction would block all other writers.
            other => {
                self.sql.roll_back();
                other.map(|_| Begin::Replaced)
            }
        }
    }

    /// Whether a transaction has failed for lack of space. If so, the log restarts before the next one, which may then succeed.
    pub(crate) fn note_if_full(&self, failure: &Error) -> bool {
        self.space.note(failure)
    }

    /// Runs a transaction, and rolls it back if it fails. If it has lacked space, runs it once more.
    pub(crate) fn retry_if_full<T>(&self, transaction: impl Fn() -> Result<T>) -> Result<T> {
        let attempt = || transaction().inspect_err(|_| self.sql.roll_back());
        attempt().or_else(|failure| if self.note_if_full(&failure) { attempt() } else { Err(failure) })
    }

    /// Whether the paths of the database, its log and its index still lead to the files that this connection opened. If
    /// any was replaced, a process that opens the database now would not share this one's claims or write lock.
    pub(crate) fn is_current(&self) -> Result<bool> {
        let mut same = self.paths.identity().map_err(|e| self.io(e))? == Some(self.identity);
        for (nth, (path, opened)) in self.companions.iter().enumerate() {
            let (found, bytes) = identity_and_size(path).map_err(|e| self.io(e))?.unzip();
            same = same && found == Some(*opened);
            if nth == 0 {
                self.space.log_bytes.set(bytes.unwrap_or(0));
            }
        }
        Ok(same)
    }

    /// Runs `work` while holding the turnstile, so that no other engine opens the database or begins to write.
    pub(crate) fn with_turnstile<T>(&self, work: impl FnOnce(&Sql) -> T) -> Result<T> {
        self.lock_turnstile()?;
        let done = work(&self.sql);
        self.unlock_turnstile()?;
        Ok(done)
    }

    fn begin(&self) -> Result<bool> {
        self.sql.begin().map_err(|e| error::sqlite("request", &self.paths.path, e))
    }

    fn lock_turnstile(&self) -> Result<()> {
        wait_until(|| try_lock(&self.turnstile))
            .map_err(|e| self.io(e))?
            .ok_or_else(|| error::busy("request", &self.paths.path))
    }

    fn unlock_turnstile(&self) -> Result<()> {
        self.turnstile.with(system::unlock).map_err(|e| self.io(e))
    }

    fn io(&self, cause: std::io::Error) -> Error {
        error::file("request", &self.paths.path, cause)
    }

    /// After the database, its log or its index was deleted or replaced, deletes whichever of this connection's files
    /// are still at their paths.
    ///
    /// This keeps SQLite from reading the old write-ahead log as part of a new database, and from deleting the new log
    /// when this connection closes. The database file is deleted even if only its log was lost, for two reasons: every
    /// process notices a missing database, and SQLite would otherwise keep using the old `-shm` index in this process.
    fn discard_files(&self) {
        self.sql.keep_log_on_close();
        let file = (self.paths.path.clone(), self.identity);
        for (path, opened) in self.companions.iter().chain([&file]) {
            if identity(path).ok().flatten() == Some(*opened) {
                let _ = fs::remove_file(path);
            }
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if !self.is_current().unwrap_or(false) {
            self.sql.keep_log_on_close();
        }
    }
}

/// Builds the database under a temporary name and links it into place, so that no process sees it incomplete.
fn create(context: &Context) -> Result<()> {
    let paths = &context.paths;
    let io = |e| error::file("open", &paths.path, e);
    if paths.path.is_symlink() {
        let message = "the path of the database is a symbolic link to a missing file; name the link's target, or create \
                       the target as an empty file";
        return Err(Error::new(ErrorKind::Denied, "open", message).with("path", paths.path.display()));
    }
    for suffix in [LOG, INDEX] {
        // SQLite would read a deleted database's log as part of the new one.
        match fs::remove_file(paths.companion(suffix)) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(io(e)),
            _ => {}
        }
    }
    let new = paths.peers.join("new.db");
    let remove_leftovers = || {
        for leftover in ["new.db", "new.db-journal", "new.db-wal", "new.db-shm"] {
            let _ = fs::remove_file(paths.peers.join(leftover));
        }
    };
    remove_leftovers();
    // The first transaction raises the counter and the ceiling to the wall clock.
    let meta = MetaRow { boot: context.boot.clone(), boots: String::new(), token: 0, ceiling: 0 };
    let created = Sql::create(&new, &meta, context.service).map_err(|e| error::sqlite("open", &new, e));
    created.inspect_err(|_| remove_leftovers())?;
    paths.share(&new).map_err(io)?;
    let linked = fs::hard_link(&new, &paths.path);
    fs::remove_file(&new).map_err(io)?;
    match linked {
        Err(e) if e.kind() != std::io::ErrorKind::AlreadyExists => Err(io(e)),
        _ => {
            // Flush the directory entry, or a power failure could lose the new file and its token reservation.
            leasehold_core::system::sync_entry(&paths.path).map_err(io)
        }
    }
}

/// Refuses a file of another application, a later schema, or the other mode (direct or service).
fn check_kind(context: &Context) -> Result<()> {
    let paths = &context.paths;
    match Sql::inspect_file(&paths.path).map_err(|e| error::sqlite("open", &paths.path, e))? {
        FileKind::Direct if context.service => Err(error::direct_file(&paths.path)),
        FileKind::Service if !context.service => Err(error::service_file(&paths.path)),
        FileKind::Direct | FileKind::Service => Ok(()),
        FileKind::Foreign(0) => Err(error::foreign("open", &paths.path, "it belongs to another application")),
        FileKind::Foreign(id) => {
            let why = format!("its application id is {id:#x}");
            Err(error::foreign("open", &paths.path, &why))
        }
        FileKind::Later(version) => Err(Error::new(
            ErrorKind::Unsupported,
            "open",
            format!(
                "the database has schema {version}, and this release of leasehold supports {VERSION}; upgrade leasehold, or \
                 name another file"
            ),
        )
        .with("file", paths.path.display())),
    }
}

fn open_turnstile(paths: &Paths) -> std::io::Result<Arc<LockFile>> {
    LockFile::open(&paths.peers.join(TURNSTILE), || paths.open_peer_file(TURNSTILE)).map(Arc::new)
}

fn try_lock(file: &LockFile) -> std::io::Result<bool> {
    match file.with(|file| Ok(file.try_lock()))? {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(e)) => Err(e),
    }
}

/// Retries `done` briefly without sleeping, which is cheaper than moving the request to another thread.
fn spin_until<E>(mut done: impl FnMut() -> std::result::Result<bool, E>) -> std::result::Result<bool, E> {
    for _ in 0..SPIN_TRIES {
        if done()? {
            return Ok(true);
        }
        for _ in 0..SPINS_PER_TRY {
            std::hint::spin_loop();
        }
    }
    Ok(false)
}

/// Retries `done` with backoff, and returns `None` after [`WAIT_MAX`]. It polls because a blocking file lock has no
/// timeout.
fn wait_until<E>(
    mut done: impl FnMut() -> std::result::Result<bool, E>,
) -> std::result::Result<Option<()>, E> {
    let (mut backoff, mut waited) = (BACKOFF_MIN, Duration::ZERO);
    while !done()? {
        if waited >= WAIT_MAX {
            return Ok(None);
        }
        std::thread::sleep(backoff);
        waited += backoff;
        backoff = (backoff * 3 / 2).min(BACKOFF_MAX);
    }
    Ok(Some(()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use leasehold_core::Moment;
    use leasehold_testkit::time::{self, ManualClock};

    use super::*;
    use crate::Config;

    /// A direct client whose clocks are stopped.
    fn context(path: &Path) -> Context {
        let paths = Arc::new(Paths::prepare(&Config::new(path)).unwrap());
        let env = time::env(&Arc::new(ManualClock::new(Moment::BOOT, 1)));
        Context { paths, env, boot: "boot".into(), service: false }
    }

    #[test]
    #[cfg(unix)]
    fn a_symbolic_link_is_refused_until_its_target_exists() {
        let directory = tempfile::tempdir().unwrap();
        let [link, target] = ["link.db", "locks.db"].map(|name| directory.path().join(name));
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let refused = Store::open(&context(&link), None).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Denied);
        assert!(refused.to_string().contains("a symbolic link to a missing file"), "{refused}");
        fs::write(&target, "").unwrap();
        let store = Store::open(&context(&link), None).unwrap();
        assert_eq!(Some(store.identity), identity(&target).unwrap());
    }

    #[test]
    #[cfg(unix)]
    fn a_path_may_have_491_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let deep = directory.path().canonicalize().unwrap().join("d/".repeat(150));
        fs::create_dir_all(&deep).unwrap();
        let open = |bytes: usize| {
            Store::open(&context(&deep.join("f".repeat(bytes - deep.as_os_str().len()))), None)
        };
        open(491).unwrap();
        let refused = open(492).unwrap_err().to_string();
        assert!(refused.contains("at most 491 bytes"), "{refused}");
    }

    /// SQLite flushes the log only for a commit that writes to it.
    #[test]
    fn opening_writes_to_the_log_even_if_enough_tokens_are_reserved() {
        let directory = tempfile::tempdir().unwrap();
        let context = context(&directory.path().join("locks.db"));
        let log_bytes = || fs::metadata(context.paths.companion(LOG)).unwrap().len();
        // Leave a new ceiling in the log without an fsync, like a process that is killed during its commit.
        let killed = Store::open(&context, None).unwrap();
        killed.reserve(&context, 2 * TOKEN_RESERVATION, false).unwrap();
        killed.sql.keep_log_on_close();
        drop(killed);
        let unflushed = log_bytes();
        let store = Store::open(&context, None).unwrap();
        let flushed = log_bytes();
        assert!(flushed > unflushed);
        store.reserve_tokens(&context, 0).unwrap();
        assert_eq!(log_bytes(), flushed, "an open engine writes only when it needs tokens");
    }
}
