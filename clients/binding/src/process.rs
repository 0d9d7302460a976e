//! The state of one process. It is created at its first use. A forked child creates its own, and leaks its parent's.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::holds::Holds;
pub use crate::runtime::Pause;
use crate::runtime::Runtime;
use crate::transaction::Transactions;
use crate::{Failure, Result};

static GENERATION: AtomicU32 = AtomicU32::new(0);
static PROCESS: PerProcess<Process> = PerProcess::empty();

/// Records a fork. A host language that can fork must call this in the child, before anything else. It is async-signal-safe.
pub fn note_fork() {
    GENERATION.fetch_add(1, Relaxed);
}

/// How many forks lie between the original process and this one.
pub fn generation() -> u32 {
    GENERATION.load(Relaxed)
}

/// A value that each forked child creates anew. It is stored in an append-only list, which unlike a mutex is safe to read
/// after a fork.
pub struct PerProcess<T>(OnceLock<Box<(u32, T, PerProcess<T>)>>);

impl<T> PerProcess<T> {
    /// Creates a cell in which no process has a value yet.
    pub const fn empty() -> Self {
        Self(OnceLock::new())
    }

    /// This process's value, if it has one.
    pub fn get(&self) -> Option<&T> {
        let (owner, value, child) = &**self.0.get()?;
        if *owner == generation() { Some(value) } else { child.get() }
    }

    /// This process's value, which is created if need be.
    pub fn get_or_init(&self, create: impl FnOnce() -> T) -> &T {
        match self.0.get() {
            Some(parent) if parent.0 != generation() => parent.2.get_or_init(create),
            _ => &self.0.get_or_init(|| Box::new((generation(), create(), Self::empty()))).1,
        }
    }
}

/// The runtime and the holds of a process.
pub struct Process {
    pub(crate) runtime: Runtime,
    pub(crate) holds: Holds,
    pub(crate) transactions: Transactions,
    /// Has a receiver for each piece of work that [`flush`](Self::flush) waits for.
    unfinished: watch::Sender<()>,
    generation: u32,
}

impl Process {
    /// This process's state, if it has started.
    pub fn current() -> Option<&'static Self> {
        PROCESS.get()
    }

    /// This process's state, which is started if need be. No other thread may fork meanwhile.
    pub fn get() -> Result<&'static Self> {
        static STARTING: Mutex<()> = Mutex::new(());
        let _starting = STARTING.lock().unpoisoned();
        if let Some(process) = Self::current() {
            return Ok(process);
        }
        let runtime = Runtime::start().map_err(|cause| {
            Failure::new("Unavailable", format!("the background thread did not start: {cause}"))
        })?;
        let (holds, transactions, unfinished) = Default::default();
        Ok(PROCESS.get_or_init(|| Self {
            runtime,
            holds,
            transactions,
            unfinished,
            generation: generation(),
        }))
    }

    /// Whether this state belongs to the current process. It is false in a forked child, which must then neither use nor
    /// drop anything that belongs to this state.
    pub(crate) fn is_current(&self) -> bool {
        self.generation == generation()
    }

    /// Stops the runtime between two tasks for a fork, until the result is dropped.
    pub fn pause(&self) -> Pause {
        self.runtime.pause()
    }

    /// Makes [`flush`](Self::flush) wait until the returned value is dropped.
    pub fn delay_exit(&self) -> watch::Receiver<()> {
        self.unfinished.subscribe()
    }

    /// Spawns a task that [`flush`](Self::flush) waits for.
    pub(crate) fn spawn_cleanup<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let unfinished = self.delay_exit();
        self.runtime.spawn(async move {
            let _unfinished = unfinished;
            task.await
        })
    }

    /// Starts the release of all holds but those of these [threads](crate::Owner::thread), which may still work under them.
    pub fn release_except(&self, threads: &[u64]) {
        for state in self.holds.delivered().iter().filter(|state| !threads.contains(&state.owner.thread)) {
            state.release_in_background();
        }
    }

    /// Blocks until the releases and shutdowns that have started are complete, or `timeout` has passed.
    pub fn flush(&'static self, timeout: Duration) {
        // Wait in a spawned task, so that the wait starts after the aborted calls have dropped their connections.
        drop(self.runtime.block_on(timeout, self.runtime.spawn(self.unfinished.closed())));
    }
}
