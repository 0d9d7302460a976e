//! Election: a mutex whose payload is the leader's address.
//!
//! [`campaign`] is a candidate's handle, and [`task`] is its background task. [`role`] defines the roles that they report,
//! and [`status`] publishes and logs those. [`holder`] reads who the leader is, and [`watcher`] decides when to read that
//! again. [`companion`] has the auxiliary locks that candidates and followers use.

mod campaign;
mod companion;
mod holder;
mod role;
mod status;
mod task;
#[cfg(test)]
mod tests;
mod watcher;

use std::sync::Arc;
use std::time::Duration;

use super::Mutex;
use crate::client::{Client, Terms};
use crate::engine::{ClaimView, EngineInfo, Query};
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::token::Token;
use crate::util::outage::may_pass;

pub use campaign::Campaign;
pub use companion::STANDBY_COMPANION;
pub use holder::find_holder;
pub(crate) use holder::standby_among;
pub use role::{Role, Roles, Term};
use watcher::Watcher;

/// A leader election. The leader is the holder of the mutex with this name. Within the
/// [engine's guarantees](crate::EngineInfo), its lease ends before the next leader's begins, and its token is higher
/// than those of all earlier leaders.
///
/// A process takes part with [`campaign`](Self::campaign), or only watches with [`follow`](Self::follow).
#[derive(Clone, Debug)]
pub struct Election {
    /// The election's mutex, without options. [`candidate`](Self::candidate) applies `terms` to it.
    mutex: Mutex,
    terms: Terms,
    grace: Option<Duration>,
    /// The longest duration of a term. It is kept out of `terms`, because it must neither apply to the companion locks nor cap
    /// a campaign's TTL.
    at_most: Option<Duration>,
    keep_trying: bool,
}

/// The leader of an [`Election`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's address. It is empty if the holder did not lock as a [candidate](Election::candidate).
    pub address: Arc<str>,
    /// The leader's owner label, by default `host:pid`.
    pub owner: Arc<str>,
    /// The leader's token. A process that has seen a higher token must ignore this leader's commands.
    pub token: Token,
}

impl Client {
    /// Returns a handle to the election with this name.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad name; see [`Name::new`](crate::Name::new).
    pub fn election(&self, name: &str) -> Result<Election> {
        let (mutex, terms) = (self.mutex(name)?, Terms::default());
        Ok(Election { mutex, terms, grace: None, at_most: None, keep_trying: false })
    }
}

impl Election {
    /// Sets how long a leader's lease lasts after each renewal, which is also about how long a crashed leader goes unreplaced.
    /// The default is the TTL of the route or the client.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.terms.ttl = Some(ttl);
        self
    }

    /// Sets how long before the end of its lease a [campaign](Self::campaign)'s leader steps down if it cannot renew the lease.
    /// That is the time it has to stop its work. The default is a quarter of the TTL, and the limit is half.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Ends each term this long after it began, unless the leader [extends](Term::extend) it, so that a leader whose work hangs is
    /// replaced. The [grace period](Self::grace) follows.
    ///
    /// With this option, the campaign does not rejoin the queue by itself after a term, however that term ends. The program
    /// must call [`stand`](Campaign::stand) or [`elected`](Campaign::elected).
    #[must_use]
    pub fn at_most(mut self, span: Duration) -> Self {
        self.at_most = Some(span);
        self
    }

    /// Declares that the storage checks the leader's token; see [`Mutex::fenced`].
    #[must_use]
    pub fn fenced(mut self) -> Self {
        self.terms.fenced = true;
        self
    }

    /// Makes a campaign or a follower also retry [`Denied`](ErrorKind::Denied) and [`Corrupt`](ErrorKind::Corrupt) after its first
    /// success. It then survives a password that reaches the server late, or tables that are being restored. By default these
    /// errors end it.
    #[must_use]
    pub fn keep_trying(mut self) -> Self {
        self.keep_trying = true;
        self
    }

    /// Returns the mutex of a candidate with this address, of at most 1,024 bytes. The candidate leads while it holds
    /// the mutex, through [`lock`](Mutex::lock) or [`run`](Mutex::run), for one term.
    #[must_use = "a candidate leads once it locks this"]
    pub fn candidate(&self, address: &str) -> Mutex {
        let mut mutex = self.mutex.clone().payload(address);
        if let Some(ttl) = self.terms.ttl {
            mutex = mutex.ttl(ttl);
        }
        if let Some(span) = self.at_most {
            mutex = mutex.at_most(span);
        }
        if self.terms.fenced { mutex.fenced() } else { mutex }
    }

    /// Returns the current leader, if there is one. The answer may be out of date when it arrives. A waiting
    /// [campaign](Self::campaign) that has been granted the lock counts only once it has begun to lead, because its process
    /// may have died while it waited.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) if the engine does not show the payloads of other clients
    /// ([`own_queues`](crate::EngineInfo::own_queues)); otherwise the engine's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn leader(&self) -> Result<Option<Leader>> {
        self.require_visible_leader()?;
        Ok(self.clone().holder(None).await?.leader())
    }

    /// Waits until there is a leader whose token is not `after`. With `None`, any leader will do. It learns of
    /// changes as [`follow`](Self::follow) does.
    ///
    /// # Errors
    /// As [`leader`](Self::leader).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next_leader(&self, after: Option<Token>) -> Result<Leader> {
        self.require_visible_leader()?;
        let mut watcher = Watcher::new(self.clone());
        loop {
            match watcher.poll().await {
                // Accept a lower token too, because an engine that has lost its data may start again from a lower one.
                Ok(Some(leader)) if Some(leader.token) != after => return Ok(leader),
                Err(error) if !watcher.is_overdue() => return Err(error),
                _ => {}
            }
        }
    }

    /// Watches the election without being a candidate. Every role in the stream is [`Role::Follower`].
    ///
    /// An engine that [pushes](crate::engine::Wakeups::Push) notifies the stream when the term of a
    /// [campaign](Self::campaign) ends. The stream also polls once a second. It survives an [outage](Roles::outage). Any
    /// other error of [`leader`](Self::leader) ends the stream if the engine has never answered. Otherwise the error is
    /// retried under the same rules as in a [campaign](Campaign::roles).
    pub fn follow(&self) -> Roles {
        Watcher::new(self.clone()).into_roles()
    }

    /// Whether a campaign or a follower retries this error. `has_worked` says that the same request has succeeded before.
    fn is_outage(&self, error: &Error, has_worked: bool) -> bool {
        match error.kind() {
            ErrorKind::Unavailable | ErrorKind::QueueFull => true,
            ErrorKind::Denied | ErrorKind::Corrupt if !self.keep_trying => false,
            _ => has_worked && self.with_info(|info| may_pass(error, info)).unwrap_or(false),
        }
    }

    /// Reads the queue of the election's mutex, or of one of its auxiliary (companion) locks.
    async fn claims_of(&self, name: &Name) -> Result<Vec<ClaimView>> {
        let queue = self.mutex.client.inspect(Query::exactly(name)).await?.queue(name);
        Ok(queue.map(|queue| queue.claims).unwrap_or_default())
    }

    /// Reads the features of the engine that has this election.
    fn with_info<T>(&self, read: impl FnOnce(&EngineInfo) -> T) -> Result<T> {
        let Mutex { client, name, .. } = &self.mutex;
        let route = client.route(name)?;
        Ok(read(route.as_ref().map_or(client.info(), |route| &route.info)))
    }
}
