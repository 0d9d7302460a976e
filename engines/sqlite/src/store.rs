//! One open database: how it is found or made, whether it is still the same file, and how to get in.
//!
//! SQLite alone lets whoever writes keep the others out: it looks again after a sleep, and a busy process has
//! long begun its next transaction by then. So everybody passes a turnstile, a lock on a file of its own, on the
//! way in, and gives it back once the transaction has begun. Whoever waits for the transaction waits in the
//! turnstile, and so in front of those who have just been in.

use std::fs::{self, File, TryLockError};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Env, Error, ErrorKind, Result, TOKEN_END};

use crate::paths::{Identity, Paths, identity};
use crate::wire::{Begun, Head, Sort, VERSION, Wire};
use crate::{boot, error, service, system};

/// How many tokens are made good on the disk at once.
pub(crate) const TOKENS_AHEAD: u64 = 1 << 20;
/// The first pause of one who waits to get in, and the longest.
const PAUSE_MIN: Duration = Duration::from_micros(20);
const PAUSE_MAX: Duration = Duration::from_micros(500);
/// How often one who must not wait tries, and how long it spins in between: 20 to 50 us in all.
const SHORT_TRIES: usize = 12;
const SHORT_SPINS: usize = 64;
/// How much pause is taken before the wait is given up. A transaction takes a millisecond.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(5);

const TURNSTILE: &str = "turnstile";
/// The end of the name of the write-ahead log.
pub(crate) const LOG: &str = "-wal";
const INDEX: &str = "-shm";

/// An open database.
#[derive(Debug)]
pub(crate) struct Store {
    pub wire: Wire,
    pub identity: Identity,
    paths: Arc<Paths>,
    /// The log and its index that belong to this file.
    companions: Vec<(PathBuf, Identity)>,
    turnstile: File,
}

/// What came of the try to get in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// A write transaction has begun.
    In,
    /// Somebody else writes, or waits to.
    Busy,
    /// The file has been deleted or replaced.
    Replaced,
}

/// What all parts of an engine share.
#[derive(Debug)]
pub(crate) struct Context {
    pub paths: Arc<Paths>,
    pub env: Env,
    /// Which run of which machine this is.
    pub boot: String,
    /// Whether the file is in [service mode](crate::Config::for_service).
    pub service: bool,
}

impl Context {
    fn fail(&self, cause: rusqlite::Error) -> Error {
        error::sqlite("open", &self.paths.path, cause)
    }

    /// What the clock says to tokens. One that is absurdly far ahead must not use them all up.
    pub(crate) fn token_floor(&self) -> u64 {
        self.env.clock.wall_micros().min(TOKEN_END / 2)
    }
}

impl Store {
    /// Opens the database, makes it if it is missing, and takes note of the time: `before` is what stood there.
    pub(crate) fn open(context: &Context, before: Option<&Self>) -> Result<Self> {
        let paths = &context.paths;
        let io = |e| error::file("open", &paths.path, e);
        paths.make_peers().map_err(io)?;
        let turnstile = paths.open_beside(TURNSTILE).map_err(io)?;
        wait(|| try_lock(&turnstile)).map_err(io)?.ok_or_else(|| error::busy("open", &paths.path))?;
        if let Some(before) = before {
            before.disown();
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
            check(context)?;
            let wire = Wire::open(&paths.path).map_err(|e| context.fail(e))?;
            let mut store = Self {
                wire,
                identity,
                paths: paths.clone(),
                companions: Vec::new(),
                turnstile: turnstile.try_clone().map_err(io)?,
            };
            if paths.identity().map_err(io)? != Some(identity) {
                store.disown();
                continue;
            }
            store.arrive(context)?;
            for path in [LOG, INDEX].map(|suffix| paths.companion(suffix)) {
                if let Some(identity) = crate::paths::identity(&path).map_err(io)? {
                    store.companions.push((path, identity));
                }
            }
            system::unlock(&turnstile).map_err(io)?;
            return Ok(store);
        }
    }

    /// A database that is open already once more, for what takes long.
    pub(crate) fn again(context: &Context, identity: Identity) -> Result<Self> {
        let paths = context.paths.clone();
        let turnstile = paths.open_beside(TURNSTILE).map_err(|e| error::file("open", &paths.path, e))?;
        let wire = Wire::open(&paths.path).map_err(|e| context.fail(e))?;
        Ok(Self { wire, identity, paths, companions: Vec::new(), turnstile })
    }

    /// The first transaction, under the turnstile.
    fn arrive(&self, context: &Context) -> Result<()> {
        let fail = |e| context.fail(e);
        self.wire.wait_when_busy(WAIT_MAX).map_err(fail)?;
        if !self.wire.is_sound().map_err(fail)? {
            return Err(error::damaged("open", &self.paths.path));
        }
        self.wire.wait_when_busy(Duration::ZERO).map_err(fail)?;
        self.secure(context, 0, true)
    }

    /// Raises the tokens to the clock, and after a restart above all that may have been used before it, and makes
    /// good on the disk that those up to `wanted` and more may be used. Only who is in the turnstile calls this.
    fn secure(&self, context: &Context, wanted: u64, opening: bool) -> Result<()> {
        self.wire.flush_commits(true).map_err(|e| context.fail(e))?;
        let done = self.raise(context, wanted, opening);
        if done.is_err() {
            self.wire.roll_back();
        }
        self.wire.flush_commits(context.service).map_err(|e| context.fail(e))?;
        done
    }

    fn raise(&self, context: &Context, wanted: u64, opening: bool) -> Result<()> {
        let fail = |e| context.fail(e);
        wait(|| Ok(self.wire.begin().map_err(fail)? == Begun::Yes))?
            .ok_or_else(|| error::busy("open", &self.paths.path))?;
        let stored = self.wire.head().map_err(fail)?;
        let mut head = stored.clone();
        if head.boot != context.boot {
            // A service's file may return to an earlier boot, as a volume does that moves between machines.
            let may_take_over = if context.service {
                opening
            } else {
                head.boots.split(' ').all(|boot| boot != context.boot)
            };
            if !may_take_over {
                return Err(boot::superseded(context));
            }
            boot::check_restarted(context)?;
            boot::take_over(&self.wire, context, &mut head).map_err(fail)?;
        } else if opening && !system::HAS_BOOT_ID {
            boot::infer_restart(&self.wire, context, &mut head).map_err(fail)?;
        }
        if context.service {
            self.wire.set_clock(context.env.now()).map_err(fail)?;
        }
        // Nobody may ever ask for these names again.
        self.wire.delete_dead(context.env.now()).map_err(fail)?;
        head.token = head.token.max(context.token_floor());
        let used = head.token.max(wanted);
        if head.ceiling < used + TOKENS_AHEAD / 2 {
            head.ceiling = used + TOKENS_AHEAD;
        }
        if head != stored {
            self.wire.set_head(&head).map_err(fail)?;
        }
        self.wire.commit().map_err(fail)
    }

    /// Makes tokens up to `wanted` and more good on the disk.
    pub(crate) fn extend(&self, context: &Context, wanted: u64) -> Result<()> {
        self.pass_turnstile()?;
        let done = self.secure(context, wanted, false);
        self.leave_turnstile()?;
        done
    }

    /// Begins a write transaction if that is possible at once, or within about one transaction of another process.
    pub(crate) fn enter_at_once(&self) -> Result<Entry> {
        // Nothing, unless somebody panicked in the middle of one.
        self.wire.roll_back();
        if !self.is_same()? {
            return Ok(Entry::Replaced);
        }
        if !shortly(|| try_lock(&self.turnstile)).map_err(|e| self.io(e))? {
            return Ok(Entry::Busy);
        }
        let begun = shortly(|| self.begin());
        self.leave_turnstile()?;
        Ok(if begun? { Entry::In } else { Entry::Busy })
    }

    /// Begins a write transaction, waiting for those who are in or came before.
    pub(crate) fn enter(&self) -> Result<Entry> {
        self.wire.roll_back();
        self.pass_turnstile()?;
        let begun = wait(|| self.begin());
        self.leave_turnstile()?;
        begun?.ok_or_else(|| error::busy("request", &self.paths.path))?;
        match self.is_same() {
            Ok(true) => Ok(Entry::In),
            // Also if nobody can tell: a transaction left open would keep out everybody else.
            other => {
                self.wire.roll_back();
                other.map(|_| Entry::Replaced)
            }
        }
    }

    /// Whether the file, its log and the index are still what their names stand for. Each can be deleted by itself, and
    /// whoever opens the database then shares no more than the others with us.
    pub(crate) fn is_same(&self) -> Result<bool> {
        let mut same = self.paths.identity().map_err(|e| self.io(e))? == Some(self.identity);
        for (path, was) in &self.companions {
            same = same && identity(path).map_err(|e| self.io(e))? == Some(*was);
        }
        Ok(same)
    }

    /// Does something while nobody else gets in.
    pub(crate) fn undisturbed<T>(&self, work: impl FnOnce(&Wire) -> T) -> Result<T> {
        self.pass_turnstile()?;
        let done = work(&self.wire);
        self.leave_turnstile()?;
        Ok(done)
    }

    fn begin(&self) -> Result<bool> {
        let begun = self.wire.begin().map_err(|e| error::sqlite("request", &self.paths.path, e))?;
        Ok(begun == Begun::Yes)
    }

    fn pass_turnstile(&self) -> Result<()> {
        wait(|| try_lock(&self.turnstile))
            .map_err(|e| self.io(e))?
            .ok_or_else(|| error::busy("request", &self.paths.path))
    }

    fn leave_turnstile(&self) -> Result<()> {
        system::unlock(&self.turnstile).map_err(|e| self.io(e))
    }

    fn io(&self, cause: std::io::Error) -> Error {
        error::file("request", &self.paths.path, cause)
    }

    /// Another file stands in the place of this one: its log must not be taken for that of the new one, nor the
    /// new one's removed when this one is closed. If it is only the log that has gone, the file goes too: that is what
    /// all others notice, whichever log they have, and SQLite would go on with the old index in this process.
    fn disown(&self) {
        self.wire.disown();
        let file = (self.paths.path.clone(), self.identity);
        for (path, was) in self.companions.iter().chain([&file]) {
            if identity(path).ok().flatten() == Some(*was) {
                let _ = fs::remove_file(path);
            }
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if !self.is_same().unwrap_or(false) {
            self.wire.disown();
        }
    }
}

/// Makes the database: whole, beside its place, and then put there, so that nobody ever sees half of it.
fn create(context: &Context) -> Result<()> {
    let paths = &context.paths;
    let io = |e| error::file("open", &paths.path, e);
    for suffix in [LOG, INDEX] {
        // What is left of a database that has been deleted would be read as part of this one.
        match fs::remove_file(paths.companion(suffix)) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(io(e)),
            _ => {}
        }
    }
    let new = paths.peers.join("new.db");
    for leftover in ["new.db", "new.db-journal", "new.db-wal", "new.db-shm"] {
        let _ = fs::remove_file(paths.peers.join(leftover));
    }
    let token = context.token_floor();
    let head =
        Head { boot: context.boot.clone(), boots: String::new(), token, ceiling: token + TOKENS_AHEAD };
    Wire::create(&new, &head, context.service).map_err(|e| error::sqlite("open", &new, e))?;
    paths.share(&new).map_err(io)?;
    let put = fs::hard_link(&new, &paths.path);
    fs::remove_file(&new).map_err(io)?;
    match put {
        Err(e) if e.kind() != std::io::ErrorKind::AlreadyExists => Err(io(e)),
        _ => {
            // Until the folder is on the disk too, the ceiling is not.
            leasehold_core::system::sync_entry(&paths.path).map_err(io)
        }
    }
}

/// Refuses files that are not ours, or that are of the other mode.
fn check(context: &Context) -> Result<()> {
    let paths = &context.paths;
    match Wire::inspect_file(&paths.path).map_err(|e| error::sqlite("open", &paths.path, e))? {
        Sort::Direct if context.service => Err(error::direct_file(&paths.path)),
        Sort::Service if !context.service => Err(error::service_file(&paths.path)),
        Sort::Direct | Sort::Service => Ok(()),
        Sort::Foreign(0) => Err(error::not_ours("open", &paths.path, "it belongs to another application")),
        Sort::Foreign(id) => {
            let why = format!("its application id is {id:#x}");
            Err(error::not_ours("open", &paths.path, &why))
        }
        Sort::Later(version) => Err(Error::new(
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

fn try_lock(file: &File) -> std::io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(e)) => Err(e),
    }
}

/// Tries until it is done, for as long as a transaction takes: less than a hop to another thread would.
fn shortly<E>(mut done: impl FnMut() -> std::result::Result<bool, E>) -> std::result::Result<bool, E> {
    for _ in 0..SHORT_TRIES {
        if done()? {
            return Ok(true);
        }
        for _ in 0..SHORT_SPINS {
            std::hint::spin_loop();
        }
    }
    Ok(false)
}

/// Tries until it is done; `None` if it is not for too long. A blocking wait for the lock of a file could never
/// be given up.
fn wait<E>(mut done: impl FnMut() -> std::result::Result<bool, E>) -> std::result::Result<Option<()>, E> {
    let (mut pause, mut waited) = (PAUSE_MIN, Duration::ZERO);
    while !done()? {
        if waited >= WAIT_MAX {
            return Ok(None);
        }
        std::thread::sleep(pause);
        waited += pause;
        pause = (pause * 3 / 2).min(PAUSE_MAX);
    }
    Ok(Some(()))
}
