//! Campaigns, and looking up the leader.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Client, Error, ErrorKind, Leader, Result, Role, Term, Token};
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
    Error::new(
        ErrorKind::Closed,
        "campaign",
        "the campaign has ended with its `with` block, or belongs to a parent process",
    )
}

/// The fields of Python's `Leader`.
type LeaderRow = (String, String, u64);

fn leader_row(leader: Leader) -> LeaderRow {
    (leader.address.to_string(), leader.owner.to_string(), leader.token.get())
}

pub(crate) async fn leader(client: Client, name: String) -> Result<Option<LeaderRow>> {
    Ok(client.election(&name)?.leader().await?.map(leader_row))
}

pub(crate) async fn next_leader(
    client: Client,
    name: String,
    after: Option<Token>,
    timeout: Option<Duration>,
) -> Result<Option<LeaderRow>> {
    let election = client.election(&name)?;
    let leader = if timeout == Some(Duration::ZERO) {
        election.leader().await?.filter(|leader| Some(leader.token) != after)
    } else {
        within(timeout, election.next_leader(after)).await.transpose()?
    };
    Ok(leader.map(leader_row))
}
