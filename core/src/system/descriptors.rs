//! Recognizes a lack of file descriptors, which many libraries report as something else.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// The remedy for a lack of file descriptors.
pub const MORE_DESCRIPTORS: &str = "raise the limit on open files (`ulimit -n` or `LimitNOFILE`)";

/// Whether the process or the system can open no more files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| super::OUT_OF_DESCRIPTORS.contains(&code))
}

/// Checks that six more files can be opened, as many as a tokio runtime needs.
///
/// Call this after a failure whose error number is lost, as in SQLite or the resolver.
///
/// # Errors
/// If they cannot. The text has the cause and the remedy.
pub fn check_descriptors() -> io::Result<()> {
    match (0..3).map(|_| io::pipe()).collect::<io::Result<Vec<_>>>() {
        Err(error) if is_out_of_descriptors(&error) => {
            Err(io::Error::other(format!("{error}; {MORE_DESCRIPTORS}")))
        }
        _ => Ok(()),
    }
}

/// Builds a runtime with its drivers for I/O and time. tokio alone panics if it gets only some of its descriptors.
///
/// # Errors
/// Those of [`check_descriptors`] and of tokio.
pub fn runtime(builder: &mut Builder) -> io::Result<Runtime> {
    check_descriptors()?;
    builder.enable_all().build()
}
