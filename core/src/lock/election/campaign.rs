//! A candidate's handle to its campaign.

use std::time::Duration;

use futures_util::stream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use super::Election;
use super::role::{Role, Roles, Status, Term};
use super::task::{Command, Task};
use crate::client::{Request, Terms};
use crate::error::{Error, ErrorKind, Result};
use crate::url::format_duration;

/// A process's candidacy in an [`Election`]. A background task waits in the election's queue, leads, steps down if the
/// lease cannot be renewed, and rejoins the queue. It retries through outages, and does not depend on
/// [`roles`](Self::roles) being polled.
///
/// Dropping the campaign ends it, and releases the lead in the background. Stop the leader's work first.
#[derive(Debug)]
#[must_use = "the campaign ends as soon as it is dropped"]
pub struct Campaign {
    commands: mpsc::UnboundedSender<Command>,
    status: watch::Receiver<Result<Status>>,
    has_term_limit: bool,
}

impl Election {
    /// Becomes a candidate with this address, of at most 1,024 bytes. The campaign runs as a task of the current tokio
    /// runtime.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad option or address, or outside a tokio runtime. Nothing was sent.
    pub fn campaign(&self, address: &str) -> Result<Campaign> {
        let runtime = Handle::try_current().map_err(|cause| {
            let why = "a campaign needs a tokio runtime; start it inside one or use leasehold::blocking";
            Error::new(ErrorKind::InvalidInput, "campaign", why).with_source(cause)
        })?;
        let (campaign, task) = self.build_campaign(address)?;
        runtime.spawn(task);
        Ok(campaign)
    }

    /// Like [`campaign`](Self::campaign), but returns the background task, which the caller must run to completion.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad option or address.
    pub fn build_campaign(
        &self,
        address: &str,
    ) -> Result<(Campaign, impl Future<Output = ()> + Send + use<>)> {
        let (client, name) = (self.mutex.client.lane(&self.mutex.name)?, &self.mutex.name);
        let terms = Terms { payload: Some(address.into()), ..self.terms.clone() };
        let (ttl, _) = client.terms(Request { name, capacity: 1, weight: 1, terms: &terms })?;
        if self.at_most == Some(Duration::ZERO) {
            let why = "a term of at most 0s would end at once; use a longer `at_most`, or leave it out";
            return Err(Error::new(ErrorKind::InvalidInput, "campaign", why).with("lock", name));
        }
        let grace = self.checked_grace(ttl)?;
        let (commands, received) = mpsc::unbounded_channel();
        let (publisher, status) = watch::channel(Ok(Status { role: Role::Candidate(None), outage: None }));
        let task = Task::new(self.clone(), client.clone(), address.into(), (ttl, grace), publisher);
        Ok((Campaign { commands, status, has_term_limit: self.at_most.is_some() }, task.run(received)))
    }

    fn checked_grace(&self, ttl: Duration) -> Result<Duration> {
        let grace = self.grace.unwrap_or(ttl / 4);
        if grace <= ttl / 2 {
            return Ok(grace);
        }
        let why = format!(
            "a grace period of {} leaves no time to renew a TTL of {}; use at most {}, or a longer TTL",
            format_duration(grace),
            format_duration(ttl),
            format_duration(ttl / 2)
        );
        Err(Error::new(ErrorKind::InvalidInput, "campaign", why).with("lock", &self.mutex.name))
    }
}

impl Campaign {
    /// This process's role now. It does no I/O. After the campaign has failed, the role is a follower's.
    pub fn role(&self) -> Role {
        let status = self.status.borrow().clone();
        status.map_or(Role::Follower(None), |status| without_ended_term(status).role)
    }

    /// Returns a stream of this process's role. It ends with the campaign: when that is dropped, or with an error.
    ///
    /// Until the engine has accepted a claim of the campaign, every error except an outage ends the campaign. After that, it
    /// ends only on [`Refused`](ErrorKind::Refused), [`Closed`](ErrorKind::Closed) or a lock service's refusal of the route.
    /// Without [`keep_trying`](Election::keep_trying), it also ends on [`Denied`](ErrorKind::Denied) and
    /// [`Corrupt`](ErrorKind::Corrupt).
    pub fn roles(&self) -> Roles {
        Roles::new(stream::unfold(Some((self.status.clone(), true)), |state| async {
            let (mut receiver, is_first) = state?;
            if !is_first {
                receiver.changed().await.ok()?;
            }
            let status = receiver.borrow_and_update().clone().map(without_ended_term);
            let state = status.is_ok().then_some((receiver, false));
            Some((status, state))
        }))
    }

    /// Waits until this process leads, and returns its term. With [`at_most`](Election::at_most), it first becomes a
    /// candidate again if a term has ended, unless the process has resigned.
    ///
    /// # Errors
    /// The error that ended the campaign; see [`roles`](Self::roles).
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future does not withdraw the candidate.
    pub async fn elected(&self) -> Result<Term> {
        let mut roles = self.roles();
        while let Some(role) = roles.next().await {
            match role? {
                Role::Leader(term) => return Ok(term),
                Role::Follower(_) if self.has_term_limit => drop(self.commands.send(Command::Resume)),
                Role::Follower(_) | Role::Candidate(_) => {}
            }
        }
        Err(self.failure())
    }

    /// Gives up the lead or the position in the queue. The process is a follower until [`stand`](Self::stand) is called. A leader
    /// waits for the engine to confirm the release. The next leader may start at once, so stop the leader's work first.
    ///
    /// # Errors
    /// As [`Guard::release`](crate::Guard::release), or the error that ended the campaign. The process no longer leads in any
    /// case.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the resignation continues in the background.
    pub async fn resign(&self) -> Result<()> {
        let (reply, released) = oneshot::channel();
        // If the task has ended, the send fails and drops `reply`, so the wait below returns the task's error.
        drop(self.commands.send(Command::Resign(reply)));
        released.await.unwrap_or_else(|_| Err(self.failure()))
    }

    /// Becomes a candidate again after [`resign`](Self::resign) or a [limited](Election::at_most) term, at the end of the queue. It has
    /// no effect on a candidate or a leader.
    pub fn stand(&self) {
        // If the task has ended, `elected` and `roles` report why.
        drop(self.commands.send(Command::Stand));
    }

    /// Why the task has ended.
    fn failure(&self) -> Error {
        let error = self.status.borrow().as_ref().err().cloned();
        error.unwrap_or_else(|| {
            Error::new(ErrorKind::Closed, "campaign", "the runtime that ran the campaign has ended")
        })
    }
}

/// Reports a leader whose term has ended as a follower. After the process was paused, a term may be over before the
/// campaign's task has run again.
fn without_ended_term(status: Status) -> Status {
    match &status.role {
        Role::Leader(term) if !term.is_current() => Status { role: Role::Follower(None), ..status },
        _ => status,
    }
}
