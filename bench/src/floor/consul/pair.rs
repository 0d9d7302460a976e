//! The pair: a key for each task, all by one session.

use leasehold_core::Result;

use super::bare::{Bare, Servers};
use super::odd;
use crate::entrant::{Locker, Seat};

/// The client and its session.
#[derive(Debug)]
pub(super) struct Pairs {
    bare: Bare,
    session: String,
    prefix: String,
    /// Whether by our transactions, and not by Consul's recipe.
    ours: bool,
}

impl Pairs {
    pub(super) async fn open(servers: Servers, prefix: String, ours: bool) -> Result<Self> {
        let bare = Bare::new(servers);
        let session = bare.session().await?;
        Ok(Self { bare, session, prefix, ours })
    }
}

impl Locker for Pairs {
    type Seat = PairSeat;

    async fn seat(&self, name: &str) -> Result<PairSeat> {
        let (bare, session) = (self.bare.clone(), self.session.clone());
        Ok(PairSeat { bare, session, key: format!("{}/{name}", self.prefix), ours: self.ours, index: 0 })
    }

    fn requests(&self) -> Option<u64> {
        None
    }

    async fn close(&self) -> Result<()> {
        self.bare.delete(&self.prefix).await?;
        self.bare.destroy(&self.session).await
    }
}

/// One task's key.
#[derive(Debug)]
pub(super) struct PairSeat {
    bare: Bare,
    session: String,
    key: String,
    ours: bool,
    index: u64,
}

impl Seat for PairSeat {
    async fn acquire(&mut self) -> Result<()> {
        if self.ours {
            self.index = self.bare.take(&self.key, &self.session).await?;
            return Ok(());
        }
        if self.bare.acquire(&self.key, &self.session).await? { Ok(()) } else { Err(odd("taken")) }
    }

    async fn release(&mut self) -> Result<()> {
        if self.ours {
            return self.bare.give_back(&self.key, self.index).await;
        }
        if self.bare.release(&self.key, &self.session).await? { Ok(()) } else { Err(odd("not taken")) }
    }
}
