//! A [`Store`] in memory, behind a network that can lose and repeat requests. It is for tests of the record engine, and an
//! example for the authors of other stores.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use super::{Read, Record, Store, Versioned, Write, Written};
use crate::engine::Swap;
use crate::kit::retry::Attempts;
use crate::sync::Unpoisoned;
use crate::{Claim, Error, ErrorKind, Meta, Name, Query, Result, Rng, Token};

/// How many bytes of owners and payloads a record has room for.
const RECORD_BYTES_MAX: usize = 400 * 1024;

/// The simulated network between a [`MemoryStore`] and its table.
pub trait Network: Debug + Send + Sync + 'static {
    /// Delivers a request by calling it. It may do so never, once or several times, even after this future has completed.
    /// Returns the reply to one delivery, or `None` if no reply arrives.
    ///
    /// # Cancel safety
    /// The request may still be delivered after the future is dropped.
    fn send<T: Send + 'static>(
        &self,
        request: impl Fn() -> T + Send + Sync + 'static,
    ) -> impl Future<Output = Option<T>> + Send;
}

/// A network without delay. It loses one request in eight. For one request in four, it loses the reply and repeats the
/// request at once.
#[derive(Debug)]
pub struct Lossy(pub Arc<dyn Rng>);

impl Network for Lossy {
    async fn send<T: Send + 'static>(&self, request: impl Fn() -> T + Send + Sync + 'static) -> Option<T> {
        // Other clients may write between a read and the write that is based on it.
        tokio::task::yield_now().await;
        match self.0.next() % 8 {
            0 => return None,
            1 | 2 => drop(request()),
            _ => {}
        }
        Some(request())
    }
}

/// The data that several stores share. Clones share it too.
#[derive(Clone, Debug, Default)]
pub struct Table(Arc<Mutex<Data>>);

#[derive(Debug, Default)]
struct Data {
    records: BTreeMap<Name, Record>,
    setting: Option<String>,
}

/// One client's access to a [`Table`].
#[derive(Debug)]
pub struct MemoryStore<N> {
    /// The data.
    pub table: Table,
    /// The network through which requests reach the table.
    pub network: N,
    /// How many times a request is sent before it fails.
    pub attempts_max: u32,
    /// Whether the store has the [fast path](Store::enter).
    pub can_enter: bool,
    /// Whether a conflict returns the current record.
    pub returns_current: bool,
}

impl<N: Network> MemoryStore<N> {
    /// Sends a request until a reply arrives.
    async fn call<T: Send + 'static>(
        &self,
        operation: &'static str,
        attempts: &Attempts,
        request: impl Fn(&mut Data) -> T + Clone + Send + Sync + 'static,
    ) -> Result<T> {
        for _ in 0..self.attempts_max {
            let (table, request) = (self.table.clone(), request.clone());
            let deliver = move || request(&mut table.0.lock().unpoisoned());
            // The attempt is never marked as settled, because the network may have delivered the request more than once.
            attempts.start();
            if let Some(reply) = self.network.send(deliver).await {
                return Ok(reply);
            }
        }
        Err(attempts.with_outcome(Error::new(ErrorKind::Unavailable, operation, "the store did not answer")))
    }

    /// Replaces the record with the result of `update`, which is `None` if its condition fails.
    async fn write(
        &self,
        write: Write<'_>,
        update: impl Fn(&Record) -> Option<Record> + Clone + Send + Sync + 'static,
    ) -> Result<Written<()>> {
        let (name, returns_current) = (write.name.clone(), self.returns_current);
        let request = move |data: &mut Data| {
            let record = data.records.entry(name.clone()).or_default();
            match update(record) {
                Some(next) => {
                    *record = next;
                    Written::Done(versioned(record.clone()))
                }
                None => Written::Conflict(returns_current.then(|| versioned(record.clone()))),
            }
        };
        self.call(write.operation, write.attempts, request).await
    }
}

fn versioned(record: Record) -> Versioned<()> {
    Versioned { record, version: () }
}

impl<N: Network> Store for MemoryStore<N> {
    type Version = ();

    async fn read(&self, read: Read<'_>) -> Result<Versioned<()>> {
        let name = read.name.clone();
        let request = move |data: &mut Data| versioned(data.records.get(&name).cloned().unwrap_or_default());
        self.call(read.operation, &Attempts::default(), request).await
    }

    async fn swap(&self, write: Write<'_>, from: &Versioned<()>, to: Record) -> Result<Written<()>> {
        let expected = from.record.revision.clone();
        let update = move |current: &Record| {
            (current.revision == expected && current.token <= to.token).then(|| to.clone())
        };
        self.write(write, update).await
    }

    async fn enter(&self, write: Write<'_>, to: Record) -> Result<Option<Written<()>>> {
        if !self.can_enter {
            return Ok(None);
        }
        let update = move |current: &Record| {
            let mut next = Record { token: current.token + 1, ..to.clone() };
            next.claims[0].token = Token::new(next.token);
            current.claims.is_empty().then_some(next)
        };
        self.write(write, update).await.map(Some)
    }

    async fn list(&self, query: &Query) -> Result<Vec<(Name, Record)>> {
        let Query { prefix, after, .. } = query.clone();
        let request = move |data: &mut Data| {
            let matches = data.records.iter().filter(|(name, record)| {
                name.as_str().starts_with(&prefix)
                    && Some(*name) > after.as_ref()
                    && !record.claims.is_empty()
            });
            matches.map(|(name, record)| (name.clone(), record.clone())).collect()
        };
        self.call("look", &Attempts::default(), request).await
    }

    fn fits<'a>(&self, _: &Name, claims: impl Iterator<Item = &'a Meta>) -> bool {
        let bytes = claims.map(|meta| meta.owner.len() + meta.payload.as_deref().map_or(0, str::len));
        bytes.sum::<usize>() <= RECORD_BYTES_MAX
    }

    fn too_large(&self, _: &Claim) -> Error {
        Error::new(
            ErrorKind::InvalidInput,
            "lock",
            "the claim does not fit into a record; use a shorter owner",
        )
    }

    async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        let request = move |data: &mut Data| {
            if let Some(change) = change.as_ref().filter(|change| change.expected == data.setting) {
                data.setting = Some(change.new.clone());
            }
            data.setting.clone()
        };
        self.call("setting", &Attempts::default(), request).await
    }
}
