//! Reads and changes an engine's record, and keeps the newest that has been read.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::engine::Swap;
use leasehold_core::{Engine, ErrorKind, Moment, Result};

use crate::connection::identity::Identity;
use crate::connection::tier::Tier;
use crate::schema::record::Record;
use crate::support::host::{Flight, lock};

/// How long new claims rely on a record. A stalled client's announcement lasts longer, and no cut-over happens before it ends.
const MAX_AGE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Cache {
    record: Mutex<Option<Arc<Record>>>,
    /// Whether the record has been read and has no moves, so that requests need not lock it.
    unmoved: AtomicBool,
    /// Until when the record is current, in nanoseconds.
    current_until: AtomicU64,
    /// The value of `current_until` for which a read was last started in the background.
    prefetched: AtomicU64,
    reading: Flight,
    /// Whether the engine has refused a change as unsupported.
    unsupported: AtomicBool,
}

impl Tier {
    /// Whether the record is known to have no moves.
    pub(crate) fn is_unmoved(&self) -> bool {
        self.cache().unmoved.load(Acquire)
    }

    pub(crate) fn can_store(&self) -> bool {
        crate::connection::identity::can_store(self.info()) && !self.cache().unsupported.load(Acquire)
    }

    /// Whether the record was read recently. Halfway through that time it is read again, so that a busy client never waits for it.
    pub(crate) fn is_current(&self) -> bool {
        let (cache, until) = (self.cache(), self.cache().current_until.load(Acquire));
        let left = Moment::from_nanos(until).since(self.host().env.now());
        if !left.is_zero() && left < MAX_AGE / 2 && cache.prefetched.swap(until, AcqRel) != until {
            let tier = self.clone();
            self.host().connector.spawn(Box::pin(async move { drop(tier.read_record().await) }));
        }
        !left.is_zero()
    }

    /// Reads the record again unless it is current. Concurrent callers share one request.
    pub(crate) async fn make_current(&self) -> Result<()> {
        if self.is_current() {
            return Ok(());
        }
        let tier = self.clone();
        self.cache().reading.run(self.host(), async move { tier.read_record().await.map(drop) }).await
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
        let sent = self.host().env.now();
        let stored = self.setting(None).await?;
        let record = self.remember(self.parse(stored.as_deref())?);
        self.cache().current_until.fetch_max((sent + MAX_AGE).as_nanos(), AcqRel);
        Ok(record)
    }

    /// Applies `change` to the record, again if another client changes it first. The engine also gets an identity if it has none,
    /// and gets its record back if it has lost it.
    pub(crate) async fn update_record(&self, change: impl Fn(&mut Record)) -> Result<()> {
        let mut stored = self.setting(None).await?;
        loop {
            let before = self.parse(stored.as_deref())?;
            let mut after = Record::clone(&self.remember(before.clone()));
            after.identity.get_or_insert_with(|| Identity::random(self));
            change(&mut after);
            if after == before {
                return Ok(());
            }
            let now = self.host().env.clock.wall_micros();
            let new = after.into_next_text(now).map_err(|error| self.blame(error))?;
            stored = self.setting(Some(Swap { expected: stored, new })).await.inspect_err(|error| {
                self.cache().unsupported.fetch_or(error.kind() == ErrorKind::Unsupported, AcqRel);
            })?;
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
