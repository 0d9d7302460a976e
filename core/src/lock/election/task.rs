//! A campaign's background task: a state machine with one method for each role.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};

use super::companion::Companion;
use super::role::{Role, Status, Term};
use super::watcher::Watcher;
use super::{Election, Leader};
use crate::claim::{ClaimId, ClaimRef};
use crate::client::Client;
use crate::clock::{Clock, Moment};
use crate::error::{Error, ErrorKind, Result};
use crate::lock::{Guard, Lease};
use crate::observe::What;
use crate::util::backoff::Backoff;

/// The delay before a process stands again after a loss or an error.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// A request from the campaign's handle.
#[derive(Debug)]
pub(super) enum Command {
    Resign(oneshot::Sender<Result<()>>),
    Stand,
}

type Commands = mpsc::UnboundedReceiver<Command>;

/// The constructor of a role that does not lead.
type Watching = fn(Option<Leader>) -> Role;

enum State {
    /// Follows until this time, or until it is asked to stand.
    Follower(Moment),
    Candidate,
    Leader(Guard),
    Ended,
}

pub(super) struct Task {
    election: Election,
    /// The client of the election's lane.
    client: Client,
    address: Arc<str>,
    ttl: Duration,
    grace: Duration,
    status: watch::Sender<Result<Status>>,
    retry: Backoff,
    /// The guard of a term that was lost. It is no longer renewed. Releasing it would let the next leader start while this
    /// process is still stopping its work.
    lost: Option<Guard>,
}

impl Task {
    pub(super) fn new(
        election: Election,
        client: Client,
        address: Arc<str>,
        (ttl, grace): (Duration, Duration),
        status: watch::Sender<Result<Status>>,
    ) -> Self {
        let task = Self { election, client, address, ttl, grace, status, retry: RETRY, lost: None };
        task.report(None, false);
        task
    }

    /// Runs until the handle is dropped or an error cannot be retried.
    pub(super) async fn run(mut self, mut commands: Commands) {
        let mut state = State::Candidate;
        loop {
            state = match state {
                State::Follower(until) => self.follow(until, &mut commands).await,
                State::Candidate => self.stand(&mut commands).await,
                State::Leader(guard) => self.lead(guard, &mut commands).await,
                State::Ended => return,
            };
        }
    }

    async fn follow(&mut self, until: Moment, commands: &mut Commands) -> State {
        self.publish_known(Role::Follower, None);
        let command = tokio::select! {
            biased;
            command = self.clock().in_time(until, commands.recv()) => command,
            never = self.watch(Role::Follower) => match never {},
        };
        match command {
            None | Some(Some(Command::Stand)) => State::Candidate,
            Some(Some(Command::Resign(reply))) => self.withdraw(reply),
            Some(None) => State::Ended,
        }
    }

    async fn stand(&mut self, commands: &mut Commands) -> State {
        self.publish_known(Role::Candidate, None);
        let event = tokio::select! {
            biased;
            reply = resignation(commands) => Err(reply),
            won = self.win() => Ok(won),
            never = self.watch(Role::Candidate) => match never {},
        };
        match event {
            Ok(Ok(guard)) => State::Leader(guard),
            Ok(Err(error)) => {
                let lost = self.lost.take().filter(|_| error.kind() != ErrorKind::Closed);
                drop(self.status.send_replace(Err(error)));
                if let Some(lost) = lost {
                    // Its grace period may not be over.
                    self.clock().sleep_until(lost.deadline()).await;
                }
                State::Ended
            }
            Err(Some(reply)) => self.withdraw(reply),
            Err(None) => State::Ended,
        }
    }

    async fn lead(&mut self, guard: Guard, commands: &mut Commands) -> State {
        self.lost = None;
        if !self.has_time_to_lead(&guard).await {
            guard.disown();
            return self.back_off();
        }
        let began = self.clock().now();
        let (open, receiver) = watch::channel(());
        let (address, owner) = (Arc::clone(&self.address), Arc::clone(&self.client.shared().owner));
        self.report(Some(guard.id()), true);
        let (lease, grace) = (Lease::clone(&guard), self.grace);
        let term = Term { lease, address, owner, open: receiver, grace, expired: Arc::default() };
        self.publish(Role::Leader(term.clone()), None);
        // It is dropped after the release below, so that notified followers find the successor.
        let mut companion = Box::pin(hold(Companion::of(&self.election)));
        let resigned = tokio::select! {
            biased;
            reply = resignation(commands) => Some(reply),
            () = self.expiring(&term) => None,
            never = &mut companion => match never {},
        };
        drop(open);
        self.report(Some(guard.id()), false);
        self.publish(Role::Follower(None), None);
        if self.clock().now().since(began) > self.ttl {
            self.retry.reset();
        }
        match resigned {
            Some(Some(reply)) => {
                drop(reply.send(guard.release().await));
                State::Follower(Moment::NEVER)
            }
            Some(None) => State::Ended,
            None => {
                if guard.is_valid() {
                    guard.limit(guard.remaining());
                }
                self.lost = Some(guard);
                self.back_off()
            }
        }
    }

    /// Resigns without leading.
    fn withdraw(&mut self, reply: oneshot::Sender<Result<()>>) -> State {
        self.lost = None;
        self.publish_known(Role::Follower, None);
        drop(reply.send(Ok(())));
        State::Follower(Moment::NEVER)
    }

    fn back_off(&mut self) -> State {
        let delay = self.retry.next_delay();
        State::Follower(self.after(delay))
    }

    /// Acquires the election's mutex, through any outage.
    async fn win(&self) -> Result<Guard> {
        let (mutex, mut retry) = (self.election.candidate(&self.address), RETRY);
        loop {
            match mutex.lock().await {
                Err(error) if error.is_transient() || error.kind() == ErrorKind::QueueFull => {
                    self.publish_known(Role::Candidate, Some(error));
                    self.clock().sleep_until(self.after(retry.next_delay())).await;
                }
                result => return result,
            }
        }
    }

    /// A handoff comes with the rest of a waiter's short lease, which may be less than the grace period. This waits for the
    /// renewal that follows at once.
    async fn has_time_to_lead(&self, lease: &Lease) -> bool {
        let renewed = async {
            while lease.is_valid() && lease.remaining() < self.grace + self.grace / 2 {
                lease.renewed(lease.deadline()).await;
            }
        };
        self.clock().in_time(lease.deadline(), renewed).await;
        lease.remaining() > self.grace
    }

    /// Resolves when no more than the grace period is left of the lease.
    async fn expiring(&self, term: &Term) {
        while term.is_current() {
            let deadline = term.deadline();
            self.clock().in_time(deadline - self.grace, term.renewed(deadline)).await;
        }
    }

    /// Publishes `role` with each new leader.
    async fn watch(&self, role: Watching) -> Infallible {
        let mut watcher = Watcher::new(self.election.clone());
        loop {
            match watcher.poll().await {
                // The engine may show this process as the leader just before its term, and for a while after it.
                Ok(leader) => self.publish(role(leader.filter(|leader| !self.is_own(leader))), None),
                // Such an engine elects, but does not show the leader.
                Err(error) if error.kind() == ErrorKind::Unsupported => return pending().await,
                Err(error) => self.publish_known(role, Some(error)),
            }
        }
    }

    fn is_own(&self, leader: &Leader) -> bool {
        leader.address == self.address && *leader.owner == *self.client.owner()
    }

    /// Publishes `role` with the leader that was seen last.
    fn publish_known(&self, role: Watching, outage: Option<Error>) {
        let leader = self.status.borrow().as_ref().ok().and_then(|status| status.role.leader());
        self.publish(role(leader), outage);
    }

    fn publish(&self, role: Role, outage: Option<Error>) {
        let next = Status { role, outage };
        self.status.send_if_modified(|status| {
            let is_same = status.as_ref().is_ok_and(|status| status.is_same(&next));
            *status = Ok(next);
            !is_same
        });
    }

    /// Notifies the client's observer. The claim's id is zero outside a term.
    fn report(&self, id: Option<ClaimId>, leader: bool) {
        let claim = ClaimRef { name: self.election.mutex.name.clone(), id: id.unwrap_or(ClaimId(0)) };
        self.client.shared().report(&claim, What::Role { leader });
    }

    /// The end of a delay that starts now. Jitter shortens it by up to half, so that candidates do not retry together.
    fn after(&self, delay: Duration) -> Moment {
        let jitter = u32::from(self.client.shared().env.rng.next() as u8);
        self.clock().now() + (delay - delay / 512 * jitter)
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        self.client.clock()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.report(None, false);
        }
    }
}

/// Waits for a request to resign. Returns `None` when the handle has been dropped.
async fn resignation(commands: &mut Commands) -> Option<oneshot::Sender<Result<()>>> {
    loop {
        if let Command::Resign(reply) = commands.recv().await? {
            return Some(reply);
        }
    }
}

async fn hold(companion: Option<Companion>) -> Infallible {
    match companion {
        Some(companion) => companion.hold().await,
        None => pending().await,
    }
}
