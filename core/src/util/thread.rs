//! Starts a thread, or says why that is not possible.

use std::io;
use std::thread::{Builder, JoinHandle};

use crate::error::{Error, ErrorKind};

/// Starts a thread with this name.
///
/// # Errors
/// If the process may start no more threads. The message names the cause and the remedy.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Builder::new().name(name.into()).spawn(work).map_err(|cause| {
        io::Error::other(format!(
            "cannot start a thread: {cause}; raise the process limit (`ulimit -u`, `pids.max` or `TasksMax`)"
        ))
    })
}

/// The transient error of an operation for which no thread could be started.
pub fn not_started(operation: &'static str, cause: io::Error) -> Error {
    Error::new(ErrorKind::Unavailable, operation, cause.to_string()).with_source(cause)
}
