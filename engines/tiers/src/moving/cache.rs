//! Reads and changes an engine's record, and keeps the newest that has been read.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex};

use leasehold_core::engine::Swap;
use leasehold_core::{Engine, Result};

use crate::host::lock;
use crate::identity::Identity;
use crate::moving::record::Record;
use crate::tier::Tier;

#[derive(Default)]
pub(crate) struct Cache {
    record: Mutex<Option<Arc<Record>>>,
    /// Whether the record has been read and has no moves, so that requests need not lock it.
    unmoved: AtomicBool,
}

impl Tier {
    /// Whether the record is known to have no moves.
    pub(crate) fn is_unmoved(&self) -> bool {
        self.cache().unmoved.load(Acquire)
    }

    /// The record as it was last read.
    pub(crate) fn known_record(&self) -> Option<Arc<Record>> {
        lock(&self.cache().record).clone()
    }

    /// The record as it was last read; the first call reads it.
    pub(crate) async fn record(&self) -> Result<Arc<Record>> {
        match self.known_record() {
            Some(record) => Ok(record),
            None => self.read_record().await,
        }
    }

    pub(crate) async fn read_record(&self) -> Result<Arc<Record>> {
        let stored = self.setting(None).await?;
        Ok(self.remember(self.parse(stored.as_deref())?))
    }

    /// Applies `change` to the record, again if another client changes it first. The engine also gets an identity if it has none,
    /// and gets its record back if it has lost it.
    pub(crate) async fn update_record(&self, change: impl Fn(&mut Record) -> Result<()>) -> Result<()> {
        let mut stored = self.setting(None).await?;
        loop {
            let before = self.parse(stored.as_deref())?;
            let mut after = Record::clone(&self.remember(before.clone()));
            after.identity.get_or_insert_with(|| Identity::random(self));
            change(&mut after)?;
            if after == before {
                return Ok(());
            }
            let now = self.host().env.clock.wall_micros();
            let new = after.into_next_text(now).map_err(|error| self.blame(error))?;
            stored = self.setting(Some(Swap { expected: stored, new })).await?;
        }
    }

    fn parse(&self, stored: Option<&str>) -> Result<Record> {
        Record::parse(stored).map_err(|error| self.blame(error))
    }

    /// Keeps a record unless a newer one has been read, and returns the newest.
    fn remember(&self, read: Record) -> Arc<Record> {
        let mut known = lock(&self.cache().record);
        known.take_if(|known| !known.is_newer_than(&read));
        let newest = known.get_or_insert_with(|| Arc::new(read));
        self.cache().unmoved.store(newest.is_empty(), Release);
        Arc::clone(newest)
    }
}
