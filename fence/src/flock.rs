//! Advisory file locks with a timeout.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::time::Duration;

use leasehold_core::Clock;
use leasehold_core::clock::BootClock;
use leasehold_core::kit::backoff::Backoff;

/// The default time to wait for another process's access.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Polls `try_lock` on the file at `path`, because the blocking calls have no timeout.
pub(crate) fn acquire(
    file: &File,
    try_lock: fn(&File) -> Result<(), TryLockError>,
    path: &Path,
    timeout: Duration,
) -> io::Result<()> {
    let deadline = BootClock.now() + timeout;
    let mut backoff = Backoff::new(Duration::from_micros(100), Duration::from_millis(5));
    loop {
        match try_lock(file) {
            Ok(()) => return Ok(()),
            Err(TryLockError::Error(error)) => return Err(crate::file::at(path)(error)),
            Err(TryLockError::WouldBlock) if BootClock.now() < deadline => {
                std::thread::sleep(backoff.next_delay());
            }
            Err(TryLockError::WouldBlock) => {
                let why = format!(
                    "{} is still locked after {timeout:?}; resume or end the process that has it locked, and do not \
                     delete the file",
                    path.display()
                );
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }
        }
    }
}
