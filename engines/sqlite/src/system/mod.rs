//! What differs between Unix and Windows: boots, files and sockets.

#[cfg(unix)]
mod address;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;
