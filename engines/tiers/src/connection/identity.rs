//! Reads and stores an engine's [`Identity`], and finds out whether two *tiers* (configured engines) are in fact the same engine.
//!
//! A clone or a restored backup has the identity of its original. Equal identities therefore prove nothing: the proof is that a
//! new lock, taken on one tier, is busy on the other.

use std::time::Duration;

use leasehold_core::engine::Reach;
use leasehold_core::{Engine, Error, ErrorKind, Guard, IfFree, Result};

use crate::connection::tier::Tier;
use crate::schema::identity::Identity;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

impl Tier {
    /// The engine's identity according to the cached move record.
    pub(crate) fn identity(&self) -> Option<Identity> {
        self.known_record()?.identity.clone()
    }

    /// Reads the move record again, and returns the engine's identity. With `write`, this also stores an identity if there is
    /// none, and restores the record if the engine has lost it. If the engine or the login does not allow that write, this method
    /// only reads.
    pub(crate) async fn identify(&self, write: bool) -> Result<Option<Identity>> {
        self.connect().await?;
        if write && self.can_store() {
            match self.update_record(|_| ()).await {
                Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Denied) => {}
                updated => return updated.map(|()| self.identity()),
            }
        }
        Ok(self.read_record().await?.identity.clone())
    }

    /// Whether both tiers lead to the same set of locks. If their URLs and identities do not settle that, this takes a lock with
    /// a new name on `self`, and checks whether that lock is busy on `other`.
    pub(crate) async fn is_same(&self, other: &Self) -> Result<bool> {
        if self.is_known_same(other) {
            return Ok(true);
        }
        let (own, others) = (self.record().await?, other.record().await?);
        let differ = own.identity.as_ref().zip(others.identity.as_ref()).is_some_and(|(a, b)| a != b);
        if differ || self.can_store() != other.can_store() {
            return Ok(false);
        }
        if let Some(same) = self.proof(other) {
            return Ok(same);
        }
        let held = self.probe().await?;
        let tried = other.connect().await?.client.mutex(held.name().as_str())?.try_lock().await.if_free();
        let same = tried.map_err(|error| other.label(error))?.is_none();
        if !held.is_valid() {
            return Err(self.too_slow());
        }
        self.note_proof(other, same);
        other.note_proof(self, same);
        Ok(same)
    }

    /// Whether both tiers are already known to lead to the same set of locks. It does no I/O.
    pub(crate) fn is_known_same(&self, other: &Self) -> bool {
        // Equal URLs prove nothing for an in-process engine, because each `memory:` URL opens a new one.
        let is_shared = self.info().reach > Reach::Process;
        self.is(other) || is_shared && self.url() == other.url() || self.proof(other) == Some(true)
    }

    /// Locks a name that has never been used.
    pub(crate) async fn probe(&self) -> Result<Guard> {
        let name = format!("{}#leasehold-probe-{:032x}", crate::OWN_NAME, self.host().env.rng.next());
        let locked = self.connect().await?.client.mutex(&name)?.lock_within(PROBE_TIMEOUT).await.if_free();
        locked.map_err(|error| self.label(error))?.ok_or_else(|| self.too_slow())
    }

    fn too_slow(&self) -> Error {
        self.label(Error::new(ErrorKind::Unavailable, "probe", "the engine did not grant a new lock in time"))
    }
}
