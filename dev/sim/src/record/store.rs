//! A wrapper of the store that traces its writes, and can have a deliberate defect.

use leasehold_core::engine::Swap;
use leasehold_core::kit::record::memory::MemoryStore;
use leasehold_core::kit::record::{Read, Record, Store, Versioned, Write, Written};
use leasehold_core::{Claim, Error, Meta, Name, Query, Result};

use super::network::Link;
use crate::executor::{Executor, NodeId};
use crate::trace::{Event, Log, Speaker};

/// A deliberate defect, which the checks must catch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Defect {
    /// A write replaces whatever record is current.
    NoCondition,
    /// Every conflict is taken for the lost reply of an earlier attempt.
    ConflictIsSuccess,
    /// Other clients take over after 90 % of a claim's lifetime.
    EarlyTakeover,
    /// A renewal leaves the beat unchanged.
    NoBeat,
}

#[derive(Debug)]
pub(super) struct SimStore {
    pub(super) inner: MemoryStore<Link>,
    pub(super) defect: Option<Defect>,
    pub(super) node: NodeId,
    pub(super) executor: Executor,
    pub(super) log: Log,
}

impl SimStore {
    fn trace(&self, what: String) {
        self.log.add(self.executor.now(), &Event::Says(Speaker::Client(self.node), what));
    }

    fn trace_write(&self, verb: &str, name: &Name, record: &Record) {
        let claims: Vec<_> = record.claims.iter().map(|c| (c.id, c.token, c.beat, c.life)).collect();
        self.trace(format!("{verb} {name}: revision {:.6}, claims {claims:?}", record.revision));
    }

    fn trace_result(&self, name: &Name, written: Result<&Written<()>, &Error>) {
        match written {
            Ok(Written::Done(current)) => self.trace_write("has written", name, &current.record),
            Ok(Written::Conflict(Some(current))) => self.trace_write("conflicts with", name, &current.record),
            Ok(Written::Conflict(None)) => self.trace(format!("has a conflict on {name}")),
            Err(_) => self.trace(format!("gets no reply for {name}")),
        }
    }
}

impl Store for SimStore {
    type Version = ();

    async fn read(&self, read: Read<'_>) -> Result<Versioned<()>> {
        self.inner.read(read).await
    }

    async fn swap(&self, write: Write<'_>, from: &Versioned<()>, mut to: Record) -> Result<Written<()>> {
        let mut from = from.clone();
        match self.defect {
            Some(Defect::NoCondition) => from = self.inner.read(write.read()).await?,
            Some(Defect::EarlyTakeover) => {
                let renewed = to.claims.iter_mut().filter(|claim| !from.record.claims.contains(claim));
                renewed.for_each(|claim| claim.life = claim.life * 9 / 10);
            }
            Some(Defect::NoBeat) => to.claims.iter_mut().for_each(|claim| claim.beat = 0),
            Some(Defect::ConflictIsSuccess) | None => {}
        }
        self.trace_write("swaps", write.name, &to);
        let written = self.inner.swap(write, &from, to.clone()).await;
        self.trace_result(write.name, written.as_ref());
        match self.defect {
            Some(Defect::ConflictIsSuccess) => {
                written.map(|_| Written::Done(Versioned { record: to, version: () }))
            }
            _ => written,
        }
    }

    async fn enter(&self, write: Write<'_>, to: Record) -> Result<Option<Written<()>>> {
        if self.inner.can_enter {
            self.trace_write("enters", write.name, &to);
        }
        let written = self.inner.enter(write, to).await.transpose();
        written.inspect(|written| self.trace_result(write.name, written.as_ref())).transpose()
    }

    async fn list(&self, query: &Query) -> Result<Vec<(Name, Record)>> {
        self.inner.list(query).await
    }

    fn fits<'a>(&self, name: &Name, claims: impl Iterator<Item = &'a Meta>) -> bool {
        self.inner.fits(name, claims)
    }

    fn too_large(&self, claim: &Claim) -> Error {
        self.inner.too_large(claim)
    }

    async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        self.inner.setting(change).await
    }
}
