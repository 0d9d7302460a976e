//! Leader election for code without async.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core as core;
use leasehold_core::Result;

use super::{Background, Client, Mutex};

/// A leader election; see [`leasehold::Election`](core::Election).
#[derive(Clone, Debug)]
pub struct Election {
    election: core::Election,
    runtime: Arc<Background>,
}

impl Client {
    /// An election; see [`leasehold::Client::election`](core::Client::election).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn election(&self, name: &str) -> Result<Election> {
        Ok(Election { election: self.client.election(name)?, runtime: Arc::clone(&self.runtime) })
    }
}

impl Election {
    /// Sets how long a leader's lease lasts after each renewal.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { election: self.election.ttl(ttl), ..self }
    }

    /// Sets how long before the end of its lease a leader steps down; see [`leasehold::Election::grace`](core::Election::grace).
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        Self { election: self.election.grace(grace), ..self }
    }

    /// Ends each term after this long, unless it is extended; see [`leasehold::Election::at_most`](core::Election::at_most).
    #[must_use]
    pub fn at_most(self, span: Duration) -> Self {
        Self { election: self.election.at_most(span), ..self }
    }

    /// Declares that the storage checks the leader's token, as a route with mandatory fencing requires.
    #[must_use]
    pub fn fenced(self) -> Self {
        Self { election: self.election.fenced(), ..self }
    }

    /// Also retries denied access after the first success; see [`leasehold::Election::keep_trying`](core::Election::keep_trying).
    #[must_use]
    pub fn keep_trying(self) -> Self {
        Self { election: self.election.keep_trying(), ..self }
    }

    /// Becomes a candidate with this address. The campaign runs on the client's background thread.
    ///
    /// # Errors
    /// As [`leasehold::Election::campaign`](core::Election::campaign).
    pub fn campaign(&self, address: &str) -> Result<Campaign> {
        let campaign = self.runtime.block_on(async { self.election.campaign(address) })?;
        Ok(Campaign { campaign, runtime: Arc::clone(&self.runtime) })
    }

    /// Watches the election without being a candidate; see [`leasehold::Election::follow`](core::Election::follow).
    pub fn follow(&self) -> Roles {
        Roles { roles: self.election.follow(), runtime: Arc::clone(&self.runtime) }
    }

    /// Returns the mutex of a candidate with this address. The candidate leads while it holds the mutex.
    #[must_use = "a candidate leads once it locks this"]
    pub fn candidate(&self, address: &str) -> Mutex {
        Mutex { lock: self.election.candidate(address), runtime: Arc::clone(&self.runtime) }
    }

    /// Returns the current leader, if there is one.
    ///
    /// # Errors
    /// As [`leasehold::Election::leader`](core::Election::leader).
    pub fn leader(&self) -> Result<Option<core::Leader>> {
        self.runtime.block_on(self.election.leader())
    }

    /// Blocks until there is a leader whose token is not `after`. With `None`, any leader will do.
    ///
    /// # Errors
    /// As [`leasehold::Election::next_leader`](core::Election::next_leader).
    pub fn next_leader(&self, after: Option<core::Token>) -> Result<core::Leader> {
        self.runtime.block_on(self.election.next_leader(after))
    }
}

/// A process's candidacy in an election; see [`leasehold::Campaign`](core::Campaign).
#[derive(Debug)]
#[must_use = "the campaign ends as soon as it is dropped"]
pub struct Campaign {
    campaign: core::Campaign,
    runtime: Arc<Background>,
}

impl Campaign {
    /// This process's role now. It does not block.
    pub fn role(&self) -> core::Role {
        self.campaign.role()
    }

    /// Returns an iterator over this process's role; see [`leasehold::Campaign::roles`](core::Campaign::roles).
    pub fn roles(&self) -> Roles {
        Roles { roles: self.campaign.roles(), runtime: Arc::clone(&self.runtime) }
    }

    /// Blocks until this process leads, and returns its term.
    ///
    /// # Errors
    /// As [`leasehold::Campaign::elected`](core::Campaign::elected).
    pub fn elected(&self) -> Result<Term> {
        let term = self.runtime.block_on(self.campaign.elected())?;
        Ok(Term { term, runtime: Arc::clone(&self.runtime) })
    }

    /// Gives up the lead or the position in the queue, until [`stand`](Self::stand) is called. Stop the leader's work first.
    ///
    /// # Errors
    /// As [`leasehold::Campaign::resign`](core::Campaign::resign).
    pub fn resign(&self) -> Result<()> {
        self.runtime.block_on(self.campaign.resign())
    }

    /// Becomes a candidate again after [`resign`](Self::resign), at the end of the queue.
    pub fn stand(&self) {
        self.campaign.stand();
    }
}

/// One period in which this process leads. A thread cannot be cancelled, so the leader's work should check
/// [`is_current`](core::Term::is_current) between its steps.
#[derive(Clone, Debug)]
pub struct Term {
    term: core::Term,
    runtime: Arc<Background>,
}

impl Term {
    /// Blocks until the leader has stepped down, resigned or lost its lease.
    pub fn wait_ended(&self) {
        self.runtime.block_on(self.term.ended());
    }
}

impl core::AsHold for Term {
    fn as_hold(&self) -> (&core::Lease, core::Mode) {
        self.term.as_hold()
    }
}

impl Deref for Term {
    type Target = core::Term;

    fn deref(&self) -> &core::Term {
        &self.term
    }
}

/// An iterator that returns a process's current role, and then blocks until each change; see
/// [`leasehold::Roles`](core::Roles).
#[derive(Debug)]
#[must_use = "an iterator does nothing unless it is consumed"]
pub struct Roles {
    roles: core::Roles,
    runtime: Arc<Background>,
}

impl Roles {
    /// The error that was being retried when the latest role was reported.
    pub fn outage(&self) -> Option<&core::Error> {
        self.roles.outage()
    }
}

impl Iterator for Roles {
    type Item = Result<core::Role>;

    fn next(&mut self) -> Option<Self::Item> {
        self.runtime.block_on(self.roles.next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking::connect;

    #[test]
    fn a_blocking_campaign_leads_resigns_and_stands_again() {
        let election = connect("memory:").unwrap().election("e").unwrap();
        let election = election.ttl(Duration::from_secs(3600)).fenced();
        let a = election.campaign("a").unwrap();
        let first = a.elected().unwrap();
        let b = election.campaign("b").unwrap();
        let mut leaders = election.follow().filter_map(|role| role.unwrap().leader());
        assert_eq!(leaders.next().map(|leader| leader.token), Some(first.token()));

        a.resign().unwrap();
        first.wait_ended();
        assert!(matches!(a.role(), core::Role::Follower(_)));
        let second = b.elected().unwrap();
        assert_eq!(&*leaders.next().unwrap().address, "b");

        a.stand();
        drop(b);
        let third = a.roles().find(|role| matches!(role, Ok(core::Role::Leader(_)))).unwrap().unwrap();
        assert!(first.token() < second.token() && Some(second.token()) < third.term());
    }
}
