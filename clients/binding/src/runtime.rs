//! The tokio runtime of a process, which is driven by a caller that waits for it, or else by a background thread.
//!
//! A caller that drives the runtime writes its own request and reads its own reply, which saves two thread switches. No task
//! calls into the host language, and a caller leaves the runtime before it returns to that language, so a held GIL or a
//! garbage collection cannot stop renewals.

use std::mem::take;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, Thread};
use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::{Clock, Moment};
use leasehold_core::sync::Unpoisoned;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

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
    driver: Arc<Mutex<Driver>>,
    /// Whether the background thread is in `block_on` and has not been asked to leave it.
    is_driving: AtomicBool,
    step_aside: Notify,
    /// Whether there is a task that no caller waits for.
    is_needed: AtomicBool,
}

/// The state of the thread that runs the tasks. No other thread can take them over while it sleeps. A count of the callers
/// inside `block_on` would not do, because one that has not got the tasks can be stopped there, as in a signal handler.
#[derive(Default)]
enum Driver {
    #[default]
    AwakeOrGone,
    /// It waits for I/O or a timer, and then unparks the thread that is named here.
    Asleep(Option<Thread>),
}

impl Driver {
    fn note_waking(&mut self) {
        if let Self::Asleep(Some(watcher)) = take(self) {
            watcher.unpark();
        }
    }

    /// Whether the driver is asleep. If so, it unparks this thread when it wakes.
    fn watch_if_asleep(&mut self) -> bool {
        let Self::Asleep(watcher) = self else { return false };
        *watcher = Some(thread::current());
        true
    }
}

impl Runtime {
    pub(crate) fn start() -> std::io::Result<Self> {
        let shared = Arc::new(Shared::new()?);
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
            drop(resumed.changed.wait_while(resumed.is_set.lock().unpoisoned(), |is_set| !*is_set));
        });
        self.drive_in_background();
        drop(
            paused
                .changed
                .wait_timeout_while(paused.is_set.lock().unpoisoned(), PAUSE_TIMEOUT, |is_set| !*is_set),
        );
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
        *self.is_set.lock().unpoisoned() = true;
        self.changed.notify_one();
    }
}

impl Shared {
    fn new() -> std::io::Result<Self> {
        let driver = Arc::<Mutex<Driver>>::default();
        let (sleeping, waking) = (Arc::clone(&driver), Arc::clone(&driver));
        let tokio = leasehold_core::system::runtime(
            Builder::new_current_thread()
                .on_thread_park(move || *sleeping.lock().unpoisoned() = Driver::Asleep(None))
                .on_thread_unpark(move || waking.lock().unpoisoned().note_waking()),
        )?;
        let (callers, is_driving, step_aside, is_needed) = Default::default();
        Ok(Self { tokio, callers, driver, is_driving, step_aside, is_needed })
    }

    fn drive_between_callers(&self) {
        loop {
            self.is_driving.store(true, SeqCst);
            self.tokio.block_on(self.step_aside.notified());
            self.wait_for_turn();
        }
    }

    /// Returns when the background thread has to take over.
    fn wait_for_turn(&self) {
        loop {
            let callers = self.callers.load(SeqCst);
            thread::park_timeout(TAKE_OVER_AFTER);
            if !self.is_needed.load(SeqCst) && self.callers.load(SeqCst) == callers {
                if !self.driver.lock().unpoisoned().watch_if_asleep() {
                    return;
                }
                thread::park();
            }
            if self.is_needed.swap(false, SeqCst) {
                return;
            }
        }
    }
}

/// The result of `future`, or `None` if `timeout` passes first.
pub async fn within<T>(timeout: Option<Duration>, future: impl Future<Output = T>) -> Option<T> {
    let clock: &dyn Clock = &BootClock;
    clock.in_time(timeout.map_or(Moment::NEVER, |timeout| clock.now() + timeout), future).await
}

/// Each test starts the background thread only after its caller is in place.
#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    /// Only a test that fails waits this long.
    const PATIENCE: Duration = Duration::from_secs(60);

    fn until(condition: impl Fn() -> bool) {
        let deadline = BootClock.now() + PATIENCE;
        while !condition() {
            assert!(BootClock.now() < deadline, "the event never came");
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// A caller that sleeps in the runtime until its request is answered.
    struct Caller {
        shared: Arc<Shared>,
        reply: oneshot::Sender<()>,
        thread: thread::JoinHandle<()>,
    }

    impl Caller {
        fn asleep() -> Self {
            let shared = Arc::new(Shared::new().unwrap());
            let (own, (reply, request)) = (Arc::clone(&shared), oneshot::channel());
            let thread = thread::spawn(move || own.tokio.block_on(request).unwrap());
            until(|| matches!(*shared.driver.lock().unpoisoned(), Driver::Asleep(_)));
            Self { shared, reply, thread }
        }

        /// Starts the background thread, and returns when it has either taken over or settled down to wait for this caller.
        fn with_background(&self) -> Runtime {
            let shared = Arc::clone(&self.shared);
            let background = thread::spawn(move || {
                shared.wait_for_turn();
                shared.drive_between_callers();
            });
            let is_watched = || matches!(*self.shared.driver.lock().unpoisoned(), Driver::Asleep(Some(_)));
            until(|| is_watched() || self.shared.is_driving.load(SeqCst));
            Runtime { shared: Arc::clone(&self.shared), background: background.thread().clone() }
        }

        fn leave(self) {
            self.reply.send(()).unwrap();
            self.thread.join().unwrap();
        }
    }

    fn assert_timers_run(runtime: &Runtime) {
        let task = runtime.spawn(within(Some(Duration::from_millis(1)), std::future::pending::<()>()));
        until(|| task.is_finished());
    }

    #[test]
    fn a_long_request_is_not_taken_over_until_its_caller_has_left() {
        let caller = Caller::asleep();
        let runtime = caller.with_background();
        assert!(
            !runtime.shared.is_driving.load(SeqCst),
            "the background thread took over during the request"
        );
        caller.leave();
        assert_timers_run(&runtime);
    }

    #[test]
    fn other_calls_proceed_during_a_long_request() {
        let caller = Caller::asleep();
        let runtime = caller.with_background();
        assert_timers_run(&runtime);
        assert_eq!(runtime.block_on(PATIENCE, runtime.spawn(async { 7 })).unwrap().unwrap(), 7);
        caller.leave();
    }

    #[test]
    fn an_event_loop_gets_the_background_thread_during_a_long_request() {
        let caller = Caller::asleep();
        let runtime = caller.with_background();
        runtime.drive_in_background();
        until(|| runtime.shared.is_driving.load(SeqCst));
        caller.leave();
        assert_timers_run(&runtime);
    }

    #[test]
    fn a_caller_that_is_stopped_before_it_has_the_tasks_does_not_stop_them() {
        let caller = Caller::asleep();
        let runtime = &caller.with_background();
        thread::scope(|scope| {
            let ((report, stopped), (_resume, resumed)) = (mpsc::channel(), mpsc::channel::<()>());
            scope.spawn(move || {
                runtime.block_on(PATIENCE, async move {
                    report.send(()).unwrap();
                    resumed.recv().unwrap_err();
                })
            });
            stopped.recv().unwrap();
            caller.leave();
            assert_timers_run(runtime);
        });
    }
}
