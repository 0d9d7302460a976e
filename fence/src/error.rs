//! The error of a fenced access.

use std::fmt;

use leasehold_core::Token;

use crate::Stale;

/// Why a fence refused an access or could not check it. `E` is the error type of the storage's client.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error<E> {
    /// The storage has seen a later holder's token. Nothing was changed, unless the storage's client lost a reply and
    /// retried: its first attempt may have succeeded before the later holder arrived.
    Stale(Stale),
    /// The lock is no longer held under this token. Nothing was changed. This is reported only if the data and the lock are in
    /// the same etcd, ZooKeeper or Consul cluster, which sees the hold end even before a later holder arrives.
    Gone(Token),
    /// The request or the storage's configuration makes the check impossible. Nothing was changed.
    Invalid(leasehold_core::Error),
    /// An error of the storage or its client. Whether anything was changed depends on that error.
    Storage(E),
}

impl<E> Error<E> {
    /// Whether the storage refused the holder, which must then acquire the lock again and read again.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Stale(_) | Self::Gone(_))
    }

    /// The refused token and the mark, if the error is [`Stale`](Self::Stale).
    pub fn stale(&self) -> Option<Stale> {
        match self {
            Self::Stale(stale) => Some(*stale),
            _ => None,
        }
    }
}

impl<E: fmt::Display> fmt::Display for Error<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stale(stale) => stale.fmt(f),
            Self::Gone(token) => write!(f, "the lock is not held any more under token {token}"),
            Self::Invalid(why) => why.fmt(f),
            Self::Storage(error) => write!(f, "the fenced storage failed: {error}"),
        }
    }
}

impl<E: std::error::Error + 'static> std::error::Error for Error<E> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Stale(stale) => Some(stale),
            Self::Gone(_) => None,
            Self::Invalid(why) => Some(why),
            Self::Storage(error) => Some(error),
        }
    }
}

impl<E> From<Stale> for Error<E> {
    fn from(stale: Stale) -> Self {
        Self::Stale(stale)
    }
}

/// The message for a mark that the storage has lost since the holder entered.
pub(crate) const MARK_MISSING: &str = "the holder's mark is missing: it was deleted, overwritten or rolled back, so a later \
                                       holder could go unnoticed; acquire the lock again, enter and read again";

/// An `InvalidInput` error.
pub(crate) fn invalid(operation: &'static str, why: impl Into<String>) -> leasehold_core::Error {
    leasehold_core::Error::new(leasehold_core::ErrorKind::InvalidInput, operation, why)
}
