//! Keeps the client's background tasks running when the application blocks a thread.
//!
//! One blocked task can stall a multi-threaded tokio runtime although its other workers are idle, in two ways:
//!
//! - A task that the blocked task has woken waits in that worker's LIFO slot, from which no other worker can steal.
//!   [`FreeWorker`] empties the slot.
//! - The blocked worker was the one that polled timers and sockets, and the other workers sleep until they are given a task.
//!   [`watch`] gives them one.
//!
//! When all workers are busy, only a dedicated thread for the client helps: [`on_own_thread`].

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;

use crate::client::registry::Wakeup;
use crate::client::{Client, Driver};
use crate::clock::Clock;
use crate::error::{Error, ErrorKind, Result};
use crate::util;

/// How often the watchdog checks whether the driver is late.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);

fn has_other_workers(runtime: &Handle) -> bool {
    runtime.runtime_flavor() == RuntimeFlavor::MultiThread && runtime.metrics().num_workers() > 1
}

/// When dropped, lets the other worker threads of the tokio runtime run the task that the current task woke last.
pub(super) struct FreeWorker;

impl FreeWorker {
    /// Keeps `worker` from spawning its empty task, after a request has ended with a successful
    /// [passive](crate::Reply::passive) reply. Such a reply wakes no task that other requests depend on. If the empty task were
    /// spawned, the caller's next request would push it out of the LIFO slot, which needlessly wakes another thread.
    pub(super) const fn dismiss(worker: &mut Option<Self>) {
        std::mem::forget(worker.take());
    }
}

impl Drop for FreeWorker {
    fn drop(&mut self) {
        // Only code that runs in a task is on a worker. Spawning an empty task puts it into the LIFO slot, and moves the
        // slot's previous task to the queue that other workers can steal from.
        if tokio::task::try_id().is_some()
            && let Ok(runtime) = Handle::try_current()
            && has_other_workers(&runtime)
        {
            runtime.spawn(async {});
        }
    }
}

/// Records the runtime that the driver will run on, because a caller may need it before the driver has started.
pub(super) fn record_runtime(client: &Client, runtime: &Handle) {
    for lane in client.with_lanes() {
        lane.shared().runtime.get_or_init(|| runtime.clone());
    }
}

/// Starts a thread that wakes an idle worker whenever one of the client's drivers has slept past its planned wake-up time. The
/// thread ends with the client.
pub(super) fn watch(runtime: Handle, wakeups: Vec<Weak<Wakeup>>, clock: Arc<dyn Clock>) -> Result<()> {
    if !has_other_workers(&runtime) {
        return Ok(());
    }
    start_thread("leasehold-watch", move || {
        while let Some(due) = wakeups.iter().filter_map(Weak::upgrade).map(|wakeup| wakeup.due()).min() {
            if due < clock.now() {
                runtime.spawn(async {});
            }
            thread::sleep(WATCH_INTERVAL);
        }
    })
}

/// Connects in a new thread with a runtime of its own, and runs the driver there until it ends.
pub(super) async fn on_own_thread(
    connect: impl Future<Output = Result<(Client, Driver)>> + Send + 'static,
) -> Result<Client> {
    let (sender, connected) = oneshot::channel();
    start_thread("leasehold", move || {
        match crate::system::runtime(&mut tokio::runtime::Builder::new_current_thread()) {
            Err(cause) => drop(sender.send(Err(not_started(cause)))),
            Ok(runtime) => runtime.block_on(async {
                match connect.await {
                    Err(error) => drop(sender.send(Err(error))),
                    Ok((client, driver)) => {
                        record_runtime(&client, &Handle::current());
                        // If the caller has gone, the client is dropped here and the driver ends at once.
                        drop(sender.send(Ok(client)));
                        driver.run().await;
                    }
                }
            }),
        }
    })?;
    connected.await.map_err(not_started)?
}

fn start_thread(name: &str, work: impl FnOnce() + Send + 'static) -> Result<()> {
    util::thread::spawn(name, work).map(drop).map_err(|cause| util::thread::not_started("connect", cause))
}

fn not_started(cause: impl std::error::Error + Send + Sync + 'static) -> Error {
    let message = format!("the client's background thread did not start: {cause}");
    Error::new(ErrorKind::Unexpected, "connect", message).with_source(cause)
}
