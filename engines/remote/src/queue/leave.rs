//! `leave`. This client names each of its own claims to the service by the claim's secret *key*, which is its `ClaimId` in this
//! client. It names other clients' claims by their *public ids*, under which the service lists them.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::engine::Left;
use leasehold_core::{Batch, ErrorKind, Leave, Manner, Outcome, Reply, Result};

use super::request::{Item, Request};
use crate::connection::call::{Call, encode};
use crate::connection::replica::{Replica, ResponseBody};
use crate::error::{self, Fault};
use crate::service::Service;
use crate::wire::{self, Code, State};

/// How long a replica that does not answer can delay the removal of another client's claim.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(3);

impl Service {
    pub(crate) fn leave(self: &Arc<Self>, leaves: &[Leave]) -> Reply<Left> {
        let item = |leave: &Leave| match self.claims.find(&leave.claim) {
            Some(replica) => Some(by_key(leave, replica)),
            None => (leave.manner == Manner::Release).then(|| by_key(leave, Arc::clone(&self.any))),
        };
        // Joins do not wait for a repeated eviction, because its replica may have stopped answering long ago.
        let is_repeated =
            |leave: &Leave| leave.manner == Manner::Evict && self.claims.keep(&leave.claim, self.env().now());
        for leave in leaves.iter().filter(|leave| leave.manner != Manner::Revoke) {
            self.claims.set_token(&leave.claim, None);
        }
        let items: Vec<Option<Item>> = leaves.iter().map(item).collect();
        let releases: Vec<_> = leaves
            .iter()
            .filter(|leave| !is_repeated(leave))
            .map(|leave| self.releases.begin(&leave.claim))
            .collect();
        let (service, leaves) = (Arc::clone(self), leaves.to_vec());
        self.spawn("leave", leaves.len(), async move {
            let is_by_key: Vec<bool> = items.iter().map(Option::is_some).collect();
            let mut answers = service
                .send(&items.into_iter().flatten().collect::<Vec<_>>(), &AtomicBool::default())
                .await
                .into_iter();
            let mut results = Batch::new();
            for (leave, is_by_key) in leaves.iter().zip(is_by_key) {
                results.push(match is_by_key.then(|| answers.next()).flatten() {
                    Some(answer) => answer.and_then(|state| service.left(leave, &state)),
                    None => Box::pin(service.remove(leave)).await.map(|()| Left::Done),
                });
            }
            drop(releases);
            results.into()
        })
    }

    fn left(&self, leave: &Leave, state: &State) -> Result<Left> {
        let left = match state {
            State::Gone => Left::Done,
            // The claim is reported as missing only if this client knows its replica. Otherwise it may be alive at another
            // replica.
            State::Error { error } if error.code == Code::Gone => {
                Left::missing_if(self.claims.find(&leave.claim).is_some())
            }
            _ => return Err(error::malformed("leave", "a claim that has not ended")),
        };
        if leave.manner != Manner::Revoke {
            self.claims.left(&leave.claim, self.env().now());
        }
        Ok(left)
    }

    /// Revokes or evicts another client's claim. The id is either a public id from a listing, or the id of a guard, which is the
    /// claim's secret key. The two cannot be told apart, so the id is tried as a public id, and then also as a key unless the
    /// lock's listing contained it.
    async fn remove(self: &Arc<Self>, leave: &Leave) -> Result<()> {
        let (any, id) = (&self.any, leave.claim.id.to_string());
        let read = || Call::get("unlock", format!("/v1/lock?name={}", encode(leave.claim.name.as_str())));
        let find =
            |lock: wire::Lock| lock.holders.into_iter().chain(lock.waiters).find(|claim| claim.id == id);
        let was_listed = any.request(&read()).await.is_ok_and(|lock| find(lock).is_some());
        let force = leave.manner == Manner::Evict;
        let remove = wire::Remove { name: leave.claim.name.to_string(), id: id.clone(), force };
        let call = Call::post("unlock", "/v1/remove", &remove);
        let (call, read, find) = (&call, &read, &find);
        let attempt = |address| async move {
            any.request_at::<()>(address, call).await?;
            // A proxy could have sent the same empty response, so the outcome counts as unknown until a read of the lock confirms
            // the removal.
            call.attempts.start();
            match find(any.request_at(address, &read()).await?) {
                Some(claim) if force || !claim.revoked => Err(Fault::Unserved(error::not_removed())),
                _ => Ok(()),
            }
        };
        let removed = any.fail_over("unlock", any.preferred(), any.deadline(), attempt).await;
        // If the id may be the key of a claim whose record was displaced, its removal needs no right `admin`.
        let may_be_own = force && !was_listed && self.may_lock && self.claims.is_incomplete(self.env().now());
        if let Err(error) = removed
            && !(may_be_own && error.kind() == ErrorKind::Denied)
        {
            return Err(call.attempts.with_outcome(error));
        }
        // The id cannot be a key if it was listed, or if the principal lacks the right `lock` and so has no claims.
        if was_listed || !self.may_lock {
            return Ok(());
        }
        self.remove_by_key(leave).await.map_err(|error| error.with_outcome(Outcome::Unknown))
    }

    async fn remove_by_key(self: &Arc<Self>, leave: &Leave) -> Result<()> {
        if self.replica_for(&leave.claim.name).is_ok_and(|(replica, _)| !replica.home.is_empty()) {
            // On this engine, each claim is bound to one replica, and only that replica can find the claim from its key. Which
            // replica that is, is unknown, so every address must answer.
            let addresses = 0..self.transport.addresses.len();
            let mut answers = join_all(addresses.map(|address| self.leave_at(leave, address))).await;
            if answers.iter().any(Result::is_ok) {
                answers.retain(|answer| !matches!(answer, Err(Fault::Misdirected(_))));
            }
            return answers.into_iter().try_for_each(|answer| answer.map_err(Fault::into_error));
        }
        let answers = self.send(&[by_key(leave, Arc::clone(&self.any))], &AtomicBool::default()).await;
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    async fn leave_at(&self, leave: &Leave, address: usize) -> Result<(), Fault> {
        let call = Request::call(&[&request(leave, String::new())]);
        let answer = self.any.request_at::<wire::Results>(address, &call);
        let answer = self.env().clock.in_time(self.env().now() + BROADCAST_TIMEOUT, answer).await;
        let silent =
            || Fault::Unserved(self.any.locate(error::timed_out("unlock", BROADCAST_TIMEOUT), address));
        let problem = answer.ok_or_else(silent)??.problems().next().cloned();
        problem.map_or(Ok(()), |problem| Err(Fault::of("unlock", problem)))
    }
}

fn by_key(leave: &Leave, replica: Arc<Replica>) -> Item {
    let request = request(leave, replica.home.clone());
    Ok((replica, request))
}

fn request(Leave { claim, manner }: &Leave, home: String) -> Request {
    let manner = match manner {
        Manner::Release => wire::Manner::Release,
        Manner::Revoke => wire::Manner::Revoke,
        Manner::Evict => wire::Manner::Evict,
    };
    Request::Leave(wire::Leave { name: claim.name.to_string(), key: claim.id.to_string(), home, manner })
}
