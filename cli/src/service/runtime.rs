//! The service's runtime.

use std::panic;

use tokio::runtime::{Builder, Runtime};

use crate::exit::{Failure, UNAVAILABLE};
use crate::output;

/// Starts a worker thread for each core, or exits if that is not possible.
///
/// tokio panics if a worker thread cannot start, and unwinding would wait forever for the workers that have started. So a panic
/// hook reports the cause and ends the process, which has opened nothing yet.
pub(super) fn start() -> Result<Runtime, Failure> {
    let usual = panic::take_hook();
    panic::set_hook(Box::new(|panic| {
        output::error(format!(
            "cannot start the service's threads: {}; raise the process limit (`ulimit -u`, `pids.max` or `TasksMax`), or set \
             `TOKIO_WORKER_THREADS` to a smaller positive number",
            panic.payload().downcast_ref::<String>().map_or("unknown cause", String::as_str)
        ));
        output::stderr::flush();
        std::process::exit(UNAVAILABLE.into());
    }));
    let runtime = leasehold_core::system::runtime(&mut Builder::new_multi_thread());
    panic::set_hook(usual);
    runtime.map_err(Failure::without_runtime)
}
