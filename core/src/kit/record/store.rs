//! The trait that an engine implements.

use std::fmt::Debug;
use std::future::ready;
use std::sync::Arc;

use futures_util::stream::BoxStream;

use super::{Record, ServerClock, Versioned};
use crate::engine::{Query, Swap};
use crate::examine::Finding;
use crate::job::JobStore;
use crate::kit::retry::Attempts;
use crate::{Claim, Error, Meta, Name, Result};

/// Records by lock name, with linearizable reads and conditional writes.
///
/// Every request must end within a timeout. A store may retry a request, and may deliver it more than once.
///
/// # Cancel safety
/// The futures may be dropped at any point. A write may still be applied afterwards.
pub trait Store: Debug + Send + Sync + 'static {
    /// What a conditional write needs in addition to the record, such as an ETag or the fields that other programs own. It
    /// is `()` if the [revision](Record::revision) is the condition.
    type Version: Debug + Send + Sync + 'static;

    /// Reads a lock's record. Returns the default record if the lock has none.
    fn read(&self, read: Read<'_>) -> impl Future<Output = Result<Versioned<Self::Version>>> + Send;

    /// Replaces `from` with `to`, unless the record has been written, created or deleted since `from` was current.
    fn swap(
        &self,
        write: Write<'_>,
        from: &Versioned<Self::Version>,
        to: Record,
    ) -> impl Future<Output = Result<Written<Self::Version>>> + Send;

    /// The fast path, for a store that can increment a counter. If the lock's queue is empty, increments the lock's token
    /// and writes `to`, with the new token in both the record and its only claim. Returns `None` if the store does not
    /// support such a request.
    ///
    /// A late copy of this write can restore an earlier revision with a higher token. A store that implements this method
    /// must therefore also refuse a [`swap`](Self::swap) that would lower the token.
    fn enter(
        &self,
        _write: Write<'_>,
        _to: Record,
    ) -> impl Future<Output = Result<Option<Written<Self::Version>>>> + Send {
        ready(Ok(None))
    }

    /// Streams the record's current state and then each later state, for a store that can push changes. The stream ends on
    /// any failure; the engine then polls, and later calls this again. Items are only hints, so they may be late or missing.
    fn watch(&self, _name: &Name) -> Option<BoxStream<'static, Versioned<Self::Version>>> {
        None
    }

    /// Reads all records that have claims and whose names match the query's `prefix` and `after`, in any order. The engine
    /// applies the limit.
    fn list(&self, query: &Query) -> impl Future<Output = Result<Vec<(Name, Record)>>> + Send;

    /// Whether a record has room for claims with these owners and payloads.
    fn fits<'a>(&self, name: &Name, claims: impl Iterator<Item = &'a Meta>) -> bool;

    /// The error for a claim that would not [fit](Self::fits) even into an empty record.
    fn too_large(&self, claim: &Claim) -> Error;

    /// The number that the next token must exceed, given the record's last token. A store whose records may be deleted
    /// raises it to a [clock reading](ServerClock::token_floor).
    fn token_floor(&self, last: u64) -> u64 {
        last
    }

    /// The latest reading of the server's clock, without which a [try never takes over](super::TakeoverMargin).
    fn server_clock(&self) -> Option<ServerClock> {
        None
    }

    /// As [`Engine::setting`](crate::Engine::setting).
    fn setting(&self, change: Option<Swap>) -> impl Future<Output = Result<Option<String>>> + Send;

    /// As [`Engine::jobs`](crate::Engine::jobs).
    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        None
    }

    /// As [`Engine::examine`](crate::Engine::examine).
    fn examine(&self) -> impl Future<Output = Result<Vec<Finding>>> + Send {
        ready(Ok(Vec::new()))
    }
}

/// The target and context of a read.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Read<'a> {
    /// The lock.
    pub name: &'a Name,
    /// The caller's operation, for errors.
    pub operation: &'static str,
    /// As [`Write::is_for_holder`].
    pub is_for_holder: bool,
}

impl<'a> Read<'a> {
    /// A read that is not urgent, because no holder waits for it.
    pub fn look(name: &'a Name) -> Self {
        Self { name, operation: "look", is_for_holder: false }
    }
}

/// The target and context of a write.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Write<'a> {
    /// The lock.
    pub name: &'a Name,
    /// The caller's operation, for errors.
    pub operation: &'static str,
    /// The attempts of all writes of that operation. The store counts each attempt here, and marks as settled those that it
    /// knows were rejected. If an unsettled attempt remains, any later error of the operation has an unknown outcome.
    pub attempts: &'a Attempts,
    /// Whether this client holds the lock, so that a delay could make it lose its lease. A store that limits its request
    /// rate sends these writes first.
    pub is_for_holder: bool,
}

impl<'a> Write<'a> {
    /// A read for the same operation.
    pub fn read(self) -> Read<'a> {
        Read { name: self.name, operation: self.operation, is_for_holder: self.is_for_holder }
    }
}

/// The result of a conditional write.
#[derive(Clone, Debug)]
pub enum Written<V> {
    /// The write was applied, and this is the record that it stored.
    Done(Versioned<V>),
    /// The condition failed, perhaps because of an earlier attempt of the same write. This is the current record, if the server
    /// returned it; otherwise the engine reads it.
    Conflict(Option<Versioned<V>>),
}
