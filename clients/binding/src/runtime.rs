//! The tokio runtime of a process, which is driven by a caller that waits for it, or else by a background thread.
//!
//! A caller that drives the runtime writes its own request and reads its own reply, which saves two thread switches. No task
//! calls into the host language, and a caller leaves the runtime before it returns to that language, so a held GIL or a
//! garbage collection cannot stop renewals.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, Thread};
use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::{Clock, Moment};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::lock;

/// The background thread takes over when no caller has driven the runtime for this long. Tasks can stall for twice as long.
const TAKE_OVER_AFTER: Duration = Duration::from_millis(4);
/// How long [`Runtime::pause`] waits for the running task.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Runtime {
    shared: Arc<Shared>,
    background: Thread,
}

struct Shared {
    /// If several threads are in this runtime's `block_on`, one of them runs the tasks. When that thread returns, another
    /// takes over.
    tokio: tokio::runtime::Runtime,
    /// How many times a caller has entered the runtime.
    callers: AtomicUsize,
    /// Whether the background thread is in `block_on` and has not been asked to leave it.
    is_driving: AtomicBool,
    step_aside: Notify,
    /// Whether there is a task that no caller waits for.
    is_needed: AtomicBool,
}

impl Runtime {
    pub(crate) fn start() -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            tokio: Builder::new_current_thread().enable_all().build()?,
            callers: AtomicUsize::new(0),
            is_driving: AtomicBool::new(false),
            step_aside: Notify::new(),
            is_needed: AtomicBool::new(false),
        });
        let own = Arc::clone(&shared);
        let background =
            leasehold_core::kit::thread::spawn("leasehold", move || own.drive_between_callers())?;
        Ok(Self { shared, background: background.thread().clone() })
    }

    /// Tasks start in the order in which they were spawned or aborted.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.shared.tokio.spawn(task)
    }

    /// Drives the runtime until `future` is ready or `timeout` has passed.
    pub(crate) fn block_on<T: Send>(
        &self,
        timeout: Duration,
        future: impl Future<Output = T> + Send,
    ) -> Option<T> {
        self.shared.callers.fetch_add(1, SeqCst);
        if self.shared.is_driving.swap(false, SeqCst) {
            self.shared.step_aside.notify_one();
        }
        let drive = || self.shared.tokio.block_on(within(Some(timeout), future));
        // C's `exit` destroys this thread's thread-locals before it runs the exit handlers, in which hosts such as uWSGI
        // shut the interpreter down.
        if Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
            return thread::scope(|scope| {
                thread::Builder::new().spawn_scoped(scope, drive).ok()?.join().ok()?
            });
        }
        drive()
    }

    /// Has the background thread take over at once.
    pub(crate) fn drive_in_background(&self) {
        if !self.shared.is_driving.load(SeqCst) {
            self.shared.is_needed.store(true, SeqCst);
            self.background.unpark();
        }
    }

    /// Stops the runtime between two tasks, until the result is dropped.
    pub(crate) fn pause(&self) -> Pause {
        let [paused, resumed] = <[Arc<Latch>; 2]>::default();
        let (report, pause) = (Arc::clone(&paused), Pause(Arc::clone(&resumed)));
        self.spawn(async move {
            report.set();
            drop(resumed.changed.wait_while(lock(&resumed.is_set), |is_set| !*is_set));
        });
        self.drive_in_background();
        drop(paused.changed.wait_timeout_while(lock(&paused.is_set), PAUSE_TIMEOUT, |is_set| !*is_set));
        pause
    }
}

/// Resumes the runtime when it is dropped.
pub struct Pause(Arc<Latch>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.set();
    }
}

/// Used instead of a channel, which would park the thread. On macOS, parking uses a per-thread semaphore that is invalid in
/// a forked child.
#[derive(Default)]
struct Latch {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl Latch {
    fn set(&self) {
        *lock(&self.is_set) = true;
        self.changed.notify_one();
    }
}

impl Shared {
    fn drive_between_callers(&self) {
        loop {
            self.is_driving.store(true, SeqCst);
            self.tokio.block_on(self.step_aside.notified());
            loop {
                let callers = self.callers.load(SeqCst);
                thread::park_timeout(TAKE_OVER_AFTER);
                if self.is_needed.swap(false, SeqCst) || self.callers.load(SeqCst) == callers {
                    break;
                }
            }
        }
    }
}

/// The result of `future`, or `None` if `timeout` passes first.
pub(crate) async fn within<T>(timeout: Option<Duration>, future: impl Future<Output = T>) -> Option<T> {
    let clock: &dyn Clock = &BootClock;
    clock.in_time(timeout.map_or(Moment::NEVER, |timeout| clock.now() + timeout), future).await
}
