//! The state of an open engine, and how it runs a batch of requests. If the database's write lock is free, the batch
//! runs directly in the task that polls the request. Otherwise it moves to the engine's worker thread, which may block.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, Weak};

use leasehold_core::kit::Work;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::kit::thread::{self, Worker};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Env, Error, Result};

use crate::config::Config;
use crate::connection::context::Context;
use crate::connection::paths::{Identity, Paths};
use crate::connection::peers::{self, DeadPeer, LocalPeer};
use crate::connection::service::{self, Marker};
use crate::connection::store::{Begin, Store};
use crate::connection::sweep::Sweep;
use crate::connection::{boot, maintenance};
use crate::error;
use crate::queue::batch::{BatchError, Commit, Database, Op, Response};
use crate::queue::notify::Notifier;
use crate::queue::stored::Notification;

/// The most attempts of one request. It is retried if the file is busy or was replaced, if the reserved tokens ran out, or
/// if it must be flushed.
const TRIES_MAX: usize = 8;

pub(crate) struct Inner {
    pub(crate) context: Context,
    /// `None` once the files are closed.
    database: Mutex<Option<Database>>,
    /// Whether the database's files are still open. A thread holds a read lock on this flag while it uses an extra
    /// connection, so that `close` waits for that thread. Lock order: `is_open`, then `database`.
    is_open: RwLock<bool>,
    pub(crate) mode: Mode,
    notifier: Notifier,
    pub(crate) inbox: Inbox,
    /// The thread for transactions that may block. It lives as long as the engine, so that renewals continue even if
    /// the process cannot start new threads.
    worker: Arc<Worker>,
    /// Transactions since the last maintenance run.
    commits: AtomicU32,
    /// Whether maintenance is running.
    maintenance: AtomicBool,
    /// Only the thread that runs maintenance locks this.
    sweep: Mutex<Sweep>,
}

pub(crate) enum Mode {
    /// The engine locks for its own process, and its claims are released when that process dies.
    Direct(LocalPeer),
    /// The engine locks for remote clients. Their claims must outlive this process, so they are stored without a peer
    /// id.
    Service(Marker),
}

impl Inner {
    pub(crate) fn open(config: &Config, env: Env, worker: Arc<Worker>) -> Result<Self> {
        let boot = boot::id(config)?;
        let paths = Arc::new(Paths::prepare(config)?);
        let context = Context { paths: paths.clone(), env, boot, service: config.service };
        let store = Store::open(&context, None)?;
        // A failure is harmless, because maintenance runs again later.
        let _ = maintenance::at_open(&context, store.identity);
        let io = |e| error::file("open", &paths.peers, e);
        let inbox = Inbox::default();
        let (mode, own_id, notifier) = if config.service {
            let marker = Marker::open(&paths).map_err(io)?;
            let bind = || Notifier::open(&paths, peers::random_id(&context.env), inbox.clone());
            let notifier = store.with_turnstile(|_| bind().inspect(Notifier::remove_stale))?;
            (Mode::Service(marker), 0, notifier.map_err(io)?)
        } else {
            let own = LocalPeer::register(&paths, &context.env, &context.boot).map_err(io)?;
            let own_id = own.id;
            (Mode::Direct(own), own_id, Notifier::open(&paths, own_id, inbox.clone()).map_err(io)?)
        };
        let database = Mutex::new(Some(Database::new(store, own_id)));
        let is_open = RwLock::new(true);
        let (commits, maintenance) = (AtomicU32::new(0), AtomicBool::new(false));
        let sweep = Mutex::default();
        let inner =
            Self { context, database, is_open, mode, notifier, inbox, worker, commits, maintenance, sweep };
        if !config.service {
            inner.release_dead_peers()?;
        }
        Ok(inner)
    }

    /// Releases the claims of dead processes, and then removes their files.
    fn release_dead_peers(&self) -> Result<()> {
        let dead = peers::dead(&self.context.paths)
            .map_err(|e| error::file("open", &self.context.paths.peers, e))?;
        if dead.is_empty() {
            return Ok(());
        }
        let ids: Vec<i64> = dead.iter().map(|dead| dead.id).collect();
        let done = self.transact(|database| database.release_all(&self.context, &ids))?;
        self.notify(done.grants);
        dead.into_iter().for_each(DeadPeer::remove_files);
        Ok(())
    }

    fn database(&self) -> MutexGuard<'_, Option<Database>> {
        // Ignore poisoning: at worst, a panic leaves a transaction open, which is rolled back before the next one
        // begins.
        self.database.lock().unpoisoned()
    }

    pub(crate) fn run(self: Arc<Self>, ops: Vec<Op>) -> Work<Vec<Response>> {
        Box::pin(async move {
            match self.try_run(ops) {
                Ok(responses) => responses,
                Err(ops) => {
                    let inner = self.clone();
                    self.worker.run(move || inner.run_blocking(&ops)).await
                }
            }
        })
    }

    /// Runs the batch on the calling thread. If that would block, returns the requests as `Err`, for the worker thread.
    fn try_run(self: &Arc<Self>, ops: Vec<Op>) -> std::result::Result<Vec<Response>, Vec<Op>> {
        if self.context.service {
            // In service mode, every commit waits for an fsync.
            return Err(ops);
        }
        let Ok(mut guard) = self.database.try_lock() else { return Err(ops) };
        let Some(database) = &mut *guard else {
            return Ok(ops.iter().map(|op| op.fail(&self.closed())).collect());
        };
        if let Some(responses) = database.try_refuse_read_only(&self.context, &ops) {
            return Ok(responses);
        }
        let Ok(Begin::Started) = database.store.try_begin_write() else { return Err(ops) };
        match database.apply(&self.context, &ops) {
            Ok(done) => {
                let identity = database.store.identity;
                drop(guard);
                Ok(self.finish(done, identity))
            }
            Err(BatchError::OutOfTokens(_) | BatchError::NeedsFlush) => Err(ops),
            Err(BatchError::Failed(why)) if database.store.note_if_full(&why) => Err(ops),
            Err(BatchError::Failed(why)) => Ok(ops.iter().map(|op| op.fail(&why)).collect()),
        }
    }

    /// Runs the batch on the worker thread, where it may wait for the write lock and the disk.
    fn run_blocking(self: &Arc<Self>, ops: &[Op]) -> Vec<Response> {
        if !self.is_lost()
            && let Some(database) = &mut *self.database()
            && let Some(responses) = database.try_refuse_read_only(&self.context, ops)
        {
            return responses;
        }
        match self.transact(|database| Ok((database.apply(&self.context, ops)?, database.store.identity))) {
            Ok((done, identity)) => self.finish(done, identity),
            Err(why) => ops.iter().map(|op| op.fail(&why)).collect(),
        }
    }

    fn is_lost(&self) -> bool {
        matches!(&self.mode, Mode::Service(marker) if marker.is_lost())
    }

    /// Begins a write transaction for `work`, which must commit it or roll it back. Retries after reserving more tokens,
    /// after opening a file that has replaced the database, with a flush, and once after a lack of space.
    fn transact<T>(
        &self,
        mut work: impl FnMut(&mut Database) -> std::result::Result<T, BatchError>,
    ) -> Result<T> {
        let mut database = self.database();
        let database = database.as_mut().ok_or_else(|| self.closed())?;
        let mut is_flushing = false;
        let done = self.retry(database, |database| {
            work(database).inspect_err(|why| is_flushing |= matches!(why, BatchError::NeedsFlush))
        });
        if is_flushing {
            // If this fails, later commits are only slower.
            let _ = database.store.sql.flush_commits(false);
        }
        done
    }

    fn retry<T>(
        &self,
        database: &mut Database,
        mut work: impl FnMut(&mut Database) -> std::result::Result<T, BatchError>,
    ) -> Result<T> {
        let mut was_full = false;
        for _ in 0..TRIES_MAX {
            if self.is_lost() {
                return Err(service::lost("request", &self.context.paths));
            }
            match database.store.begin_write()? {
                Begin::Started => match work(database) {
                    Ok(done) => return Ok(done),
                    Err(BatchError::OutOfTokens(wanted)) => {
                        database.store.reserve_tokens(&self.context, wanted)?
                    }
                    Err(BatchError::NeedsFlush) => {
                        let fail = |e| error::sqlite("request", &self.context.paths.path, e);
                        database.store.sql.flush_commits(true).map_err(fail)?
                    }
                    Err(BatchError::Failed(why)) if !was_full && database.store.note_if_full(&why) => {
                        was_full = true
                    }
                    Err(BatchError::Failed(why)) => return Err(why),
                },
                Begin::Replaced => match &self.mode {
                    Mode::Direct(own) => {
                        let store = Store::open(&self.context, Some(&database.store))?;
                        *database = Database::new(store, own.id);
                    }
                    Mode::Service(marker) => marker.set_lost(),
                },
                Begin::Busy => {}
            }
        }
        Err(error::busy("request", &self.context.paths.path))
    }

    /// After a commit, notifies the new holders, and starts maintenance if it is due.
    fn finish(self: &Arc<Self>, done: Commit, identity: Identity) -> Vec<Response> {
        self.notify(done.grants);
        let commits = self.commits.fetch_add(1, Ordering::Relaxed) + 1;
        if (done.tokens_low || commits >= maintenance::EVERY_COMMITS)
            && !self.maintenance.swap(true, Ordering::Relaxed)
        {
            self.commits.store(0, Ordering::Relaxed);
            let engine = Arc::downgrade(self);
            let started =
                thread::spawn("leasehold-tidy", move || Self::maintain(&engine, identity, done.tokens_low));
            if started.is_err() {
                self.maintenance.store(false, Ordering::Relaxed);
            }
        }
        done.responses
    }

    /// Runs maintenance, and repeats it until the sweep has finished its pass or the engine is dropped.
    fn maintain(engine: &Weak<Self>, identity: Identity, mut tokens_low: bool) {
        while let Some(inner) = engine.upgrade() {
            let mut sweep = inner.sweep.lock().unpoisoned();
            let run = || maintenance::run(&inner.context, identity, tokens_low, Some(&mut sweep));
            // Ignore a failure, because a later commit starts maintenance again. If the reserved tokens run out before that,
            // the request that needs more reserves them.
            if inner.while_open(run).is_err() || !sweep.is_unfinished() {
                inner.maintenance.store(false, Ordering::Relaxed);
                return;
            }
            tokens_low = false;
        }
    }

    /// Notifies the waiters that have become holders.
    fn notify(&self, mut grants: Vec<Notification>) {
        let deliver =
            |grants: &[Notification]| grants.iter().for_each(|item| self.inbox.deliver(item.id, item.hint()));
        match &self.mode {
            _ if grants.is_empty() => {}
            Mode::Direct(own) => {
                grants.sort_unstable_by_key(|item| item.peer);
                for grants in grants.chunk_by(|a, b| a.peer == b.peer) {
                    if grants[0].peer == own.id {
                        deliver(grants);
                    } else if grants[0].peer != 0 {
                        self.notifier.send(grants[0].peer, grants);
                    }
                }
            }
            // Notify every service process that uses the database, because a remote waiter may have joined through one
            // process and now be polling another.
            Mode::Service(_) => {
                deliver(&grants);
                self.notifier.others().for_each(|peer| self.notifier.send(peer, &grants));
            }
        }
    }

    /// Runs `work` on a new connection to the file that is now at the database's path.
    pub(crate) fn on_new_connection<T>(&self, work: impl FnOnce(&Store, &Context) -> Result<T>) -> Result<T> {
        self.while_open(|| work(&Store::open_extra(&self.context, self.identity()?)?, &self.context))
    }

    fn identity(&self) -> Result<Identity> {
        if let Some(database) = &*self.database()
            && database.store.is_current()?
        {
            return Ok(database.store.identity);
        }
        // If the file was replaced, running an empty transaction opens the new one.
        self.transact(|database| database.apply(&self.context, &[]).map(|_| database.store.identity))
    }

    fn while_open<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let is_open = self.is_open.read().unpoisoned();
        if *is_open { work() } else { Err(self.closed()) }
    }

    fn closed(&self) -> Error {
        error::closed(&self.context.paths.path)
    }

    /// Waits for running requests and maintenance, and then closes the files, unless this engine still has claims to
    /// renew.
    pub(crate) fn close(self: &Arc<Self>) -> Work<()> {
        let inner = self.clone();
        Box::pin(self.worker.run(move || {
            let mut is_open = inner.is_open.write().unpoisoned();
            let database = inner.database().take_if(|database| inner.prepare_close(database));
            if database.is_some() {
                *is_open = false;
                inner.notifier.close();
            }
        }))
    }

    /// Prepares the database for closing. Returns false if this engine has claims to renew.
    fn prepare_close(&self, database: &mut Database) -> bool {
        match &self.mode {
            // Remove the liveness file only if this engine has no stored claims. Otherwise other engines need that file
            // to detect that the claims' owner has exited.
            Mode::Direct(own) => {
                if database.store.is_current().unwrap_or(false)
                    && database.store.sql.names_of(own.id).is_ok_and(|names| names.is_empty())
                {
                    own.remove_files();
                }
                // SQLite deletes the log when the last connection closes. A live peer that uses POSIX locks may have
                // lost them, and SQLite would then mistake this connection for the last one. So keep the log while any
                // peer is alive.
                if peers::any_alive_except(&self.context.paths, own.id).unwrap_or(false) {
                    database.store.sql.keep_log_on_close();
                }
                !database.store.sql.has_renewable(own.id).unwrap_or(true)
            }
            // Record the time of closing with an empty transaction. After a reboot, each claim gets the TTL that it had
            // left at the last recorded time, so an older record would prolong the claim.
            Mode::Service(marker) => {
                let _ = database.store.sql.flush_commits(false);
                match database.store.try_begin_write() {
                    Ok(Begin::Started) => drop(database.apply(&self.context, &[])),
                    Ok(Begin::Replaced) => marker.set_lost(),
                    Ok(Begin::Busy) | Err(_) => {}
                }
                true
            }
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(database) = &mut *self.database() {
            self.prepare_close(database);
        }
    }
}
