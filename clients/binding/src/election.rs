//! Campaigns.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Error, ErrorKind, Result, Role, Term};
use tokio::sync::watch;

use crate::runtime::within;

/// A campaign that several calls can use at once.
pub(crate) struct Campaign {
    core: Arc<leasehold::Campaign>,
    /// Dropping it ends the calls that wait to be elected, which would otherwise keep the campaign alive.
    open: watch::Sender<()>,
}

impl Campaign {
    pub(crate) fn new(campaign: leasehold::Campaign) -> Self {
        Self { core: Arc::new(campaign), open: watch::Sender::new(()) }
    }

    /// Waits until this process leads. Returns `None` after `timeout`.
    pub(crate) fn elected(
        &self,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Option<Term>>> + use<> {
        let (campaign, mut open) = (Arc::clone(&self.core), self.open.subscribe());
        async move {
            tokio::select! {
                biased;
                _ = open.changed() => Err(ended()),
                term = within(timeout, campaign.elected()) => term.transpose(),
            }
        }
    }

    pub(crate) fn term(&self) -> Option<Term> {
        if let Role::Leader(term) = self.core.role() { Some(term) } else { None }
    }

    pub(crate) fn resign(&self) -> impl Future<Output = Result<()>> + use<> {
        let campaign = Arc::clone(&self.core);
        async move { campaign.resign().await }
    }

    pub(crate) fn stand(&self) {
        self.core.stand();
    }
}

pub(crate) fn ended() -> Error {
    Error::new(ErrorKind::Closed, "campaign", "the campaign has ended, or belongs to a parent process")
}
