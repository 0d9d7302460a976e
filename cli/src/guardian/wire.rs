//! The messages between `leasehold run` and its guardian, over one pipe in each direction.
//!
//! A message is nine bytes: a tag and a number. That is far below the size that a pipe writes atomically, so a reader never
//! sees half a message unless the writer's system is broken.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};

use leasehold_core::Moment;

use crate::signals::Came;

const BYTES: usize = 9;

/// A message from `leasehold run` to the guardian.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum News {
    /// The lock is held until this time.
    Deadline(Moment),
    /// `leasehold` has received this signal.
    Signal(Came),
    /// End the command, with its grace period.
    Stop,
    /// The hold is lost: end the command, with a short grace period.
    Lost,
    /// No other claim can get the lost lock before this time: the command keeps its grace period until then.
    Protected(Moment),
    /// The hold is lost: kill the command without a grace period.
    Kill,
    /// The answer to [`Report::Detached`]: no inner run is left.
    PartsOver,
}

/// A message from the guardian to `leasehold run`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Report {
    /// The command could not be started, for this reason (`errno`).
    NotStarted(i32),
    /// The deadline came before the command could be started.
    TooLate,
    /// The command runs.
    Started,
    /// The command itself has exited. Its descendants may still be running.
    Exited,
    /// The command, or a process that it left running as part of its work, has been asked to exit before it finished.
    Stopping,
    /// The command has exited, but some of its descendants have not. They have been asked to exit.
    LeftBehind,
    /// Only processes that may stay are left. The guardian keeps watching them until [`News::PartsOver`].
    Detached,
    /// The guardian was not permitted to signal a process, and has named it in a warning.
    Denied,
    /// This stop signal has reached the guardian. It is reported just before the end.
    Signalled(u8),
    /// Like `Signalled`, but a stop signal has reached only the witness, so it may have been meant for any `cat`.
    Witnessed,
    /// The command and all that it started are gone, apart from detached processes that may stay. This is the run's result.
    Ended(Ending),
}

/// How the command ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// The command exited with this code.
    Exited(u8),
    /// The command was killed by this signal.
    Killed(u8),
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(code) => write!(f, "exited with code {code}"),
            Self::Killed(signal) => write!(f, "was terminated by signal {signal}"),
        }
    }
}

/// A message that fits into nine bytes.
pub(crate) trait Message: Sized {
    /// The message's tag and number.
    fn parts(self) -> (u8, u64);
    /// Decodes a tag and a number. Returns `None` if they are not a valid message.
    fn from_parts(tag: u8, number: u64) -> Option<Self>;

    /// Encodes the message.
    fn bytes(self) -> [u8; BYTES] {
        let (tag, number) = self.parts();
        let mut bytes = [tag; BYTES];
        bytes[1..].copy_from_slice(&number.to_le_bytes());
        bytes
    }

    /// Sends the message in a single write.
    fn send(self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&self.bytes())
    }
}

impl Message for News {
    fn parts(self) -> (u8, u64) {
        match self {
            Self::Deadline(moment) => (b'd', moment.as_nanos()),
            Self::Signal(came) => (if came.from_terminal { b't' } else { b's' }, came.number.into()),
            Self::Lost => (b'l', 0),
            Self::Protected(until) => (b'p', until.as_nanos()),
            Self::Stop => (b'x', 0),
            Self::Kill => (b'k', 0),
            Self::PartsOver => (b'o', 0),
        }
    }

    fn from_parts(tag: u8, number: u64) -> Option<Self> {
        match tag {
            b'd' => Some(Self::Deadline(Moment::from_nanos(number))),
            b's' | b't' => {
                Some(Self::Signal(Came { number: number.try_into().ok()?, from_terminal: tag == b't' }))
            }
            b'l' => Some(Self::Lost),
            b'p' => Some(Self::Protected(Moment::from_nanos(number))),
            b'x' => Some(Self::Stop),
            b'k' => Some(Self::Kill),
            b'o' => Some(Self::PartsOver),
            _ => None,
        }
    }
}

impl Message for Report {
    fn parts(self) -> (u8, u64) {
        match self {
            Self::NotStarted(errno) => (b'n', u64::from(errno.unsigned_abs())),
            Self::TooLate => (b't', 0),
            Self::Started => (b'r', 0),
            Self::Exited => (b'x', 0),
            Self::Stopping => (b's', 0),
            Self::LeftBehind => (b'l', 0),
            Self::Detached => (b'o', 0),
            Self::Denied => (b'd', 0),
            Self::Signalled(signal) => (b'i', signal.into()),
            Self::Witnessed => (b'w', 0),
            Self::Ended(Ending::Exited(code)) => (b'e', code.into()),
            Self::Ended(Ending::Killed(signal)) => (b'k', signal.into()),
        }
    }

    fn from_parts(tag: u8, number: u64) -> Option<Self> {
        Some(match tag {
            b'n' => Self::NotStarted(i32::try_from(number).ok()?),
            b't' => Self::TooLate,
            b'r' => Self::Started,
            b'x' => Self::Exited,
            b's' => Self::Stopping,
            b'l' => Self::LeftBehind,
            b'o' => Self::Detached,
            b'd' => Self::Denied,
            b'i' => Self::Signalled(u8::try_from(number).ok()?),
            b'w' => Self::Witnessed,
            b'e' => Self::Ended(Ending::Exited(u8::try_from(number).ok()?)),
            b'k' => Self::Ended(Ending::Killed(u8::try_from(number).ok()?)),
            _ => return None,
        })
    }
}

/// Buffers received bytes until they form a whole message.
#[derive(Debug, Default)]
pub(crate) struct Incoming {
    bytes: Vec<u8>,
}

impl Incoming {
    /// Reads the available bytes. Returns `false` if the other side has closed the pipe.
    pub(crate) fn fill(&mut self, from: &mut impl Read) -> io::Result<bool> {
        let mut buffer = [0; BYTES * 64];
        match from.read(&mut buffer) {
            Ok(0) => Ok(false),
            Ok(count) => {
                self.bytes.extend_from_slice(&buffer[..count]);
                Ok(true)
            }
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(true),
            Err(e) => Err(e),
        }
    }

    /// Returns the next complete message.
    pub(crate) fn next<M: Message>(&mut self) -> io::Result<Option<M>> {
        let Some((message, _)) = self.bytes.split_first_chunk::<BYTES>() else { return Ok(None) };
        let [tag, number @ ..] = *message;
        self.bytes.drain(..BYTES);
        match M::from_parts(tag, u64::from_le_bytes(number)) {
            Some(message) => Ok(Some(message)),
            None => Err(io::Error::new(
                ErrorKind::InvalidData,
                "an unknown message between leasehold and its guardian",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip<M: Message + Copy + PartialEq + std::fmt::Debug>(messages: &[M]) {
        let bytes: Vec<u8> = messages.iter().flat_map(|m| m.bytes()).collect();
        // Feed one byte at a time, because decoding must not depend on how the bytes are split between reads.
        let (mut incoming, mut seen) = (Incoming::default(), Vec::new());
        for byte in &bytes {
            assert!(incoming.fill(&mut &[*byte][..]).unwrap());
            seen.extend(incoming.next::<M>().unwrap());
        }
        assert_eq!(seen, messages);
        assert!(!incoming.fill(&mut &[][..]).unwrap());
    }

    #[test]
    fn messages_survive_the_pipe() {
        round_trip(&[
            News::Deadline(Moment::from_nanos(u64::MAX - 1)),
            News::Signal(Came { number: 15, from_terminal: false }),
            News::Signal(Came { number: 2, from_terminal: true }),
            News::Lost,
            News::Protected(Moment::NEVER),
            News::Stop,
            News::Kill,
        ]);
        round_trip(&[
            Report::NotStarted(2),
            Report::TooLate,
            Report::Started,
            Report::Exited,
            Report::Stopping,
            Report::LeftBehind,
            Report::Denied,
            Report::Signalled(15),
            Report::Witnessed,
            Report::Ended(Ending::Exited(255)),
            Report::Ended(Ending::Killed(9)),
        ]);
    }

    #[test]
    fn nonsense_is_an_error() {
        let mut incoming = Incoming::default();
        incoming.fill(&mut &[0; BYTES][..]).unwrap();
        incoming.next::<News>().unwrap_err();
        incoming.fill(&mut &Report::Ended(Ending::Exited(0)).bytes().map(|b| b.max(1))[..]).unwrap();
        incoming.next::<Report>().unwrap_err();
    }
}
