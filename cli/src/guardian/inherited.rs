//! Pipe ends that a process passes to its child by inheritance.
//!
//! The guardian's own child, the command, must not inherit these pipes, and a raw descriptor number is not an owned
//! descriptor. So the guardian reopens each pipe through its path, which gives it an owned descriptor that closes on exec,
//! and then closes the inherited one.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

/// A duplicate of a descriptor. Child processes that are started while this value exists inherit it.
#[derive(Debug)]
pub(crate) struct LeftOpen(OwnedFd);

impl LeftOpen {
    /// Duplicates the descriptor.
    pub(crate) fn copy(of: impl AsFd) -> io::Result<Self> {
        Ok(Self(nix::unistd::dup(of)?))
    }

    /// The descriptor's number in the child process.
    pub(crate) fn number(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Reopens the read end of the pipe that was inherited as descriptor `number`, and closes that descriptor.
pub(crate) fn reader(number: RawFd) -> io::Result<File> {
    taken(number, OpenOptions::new().read(true))
}

/// Reopens the write end of the pipe that was inherited as descriptor `number`, and closes that descriptor.
pub(crate) fn writer(number: RawFd) -> io::Result<File> {
    taken(number, OpenOptions::new().write(true))
}

fn taken(number: RawFd, how: &OpenOptions) -> io::Result<File> {
    let descriptors = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };
    let end = how.open(format!("{descriptors}/{number}"))?;
    nix::unistd::close(number)?;
    Ok(end)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn a_taken_end_is_the_only_one() {
        let (read, write) = io::pipe().unwrap();
        let (read_copy, write_copy) = (LeftOpen::copy(&read).unwrap(), LeftOpen::copy(&write).unwrap());
        let (read_number, write_number) = (read_copy.number(), write_copy.number());
        drop((read, write));
        // Simulate the child process, where no Rust value owns the inherited descriptors.
        std::mem::forget((read_copy, write_copy));
        let (mut reader, mut writer) = (reader(read_number).unwrap(), writer(write_number).unwrap());
        writer.write_all(b"hello").unwrap();
        drop(writer);
        let mut all = String::new();
        reader.read_to_string(&mut all).unwrap();
        assert_eq!(all, "hello", "and the end of it was seen, so no other writer is open");
    }
}
