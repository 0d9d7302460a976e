//! An engine for the application's tests: isolated, in memory, and with faults that take effect at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::unfold;
use leasehold_core::engine::{Alarms, Left, Query};
use leasehold_core::kit::wrapper;
use leasehold_core::{
    Claim, ClaimId, ClaimRef, Engine, Env, Error, ErrorKind, Leave, Manner, Memory, Meta, Name, Refresh,
    Reply, Standing,
};
use serde::Deserialize;
use tokio::sync::watch;

use crate::runtime::within;
use crate::{Failure, Process, Result};

/// The key of a fault of the whole engine. It is no lock's name.
const EVERY_LOCK: &str = "";
/// The owner and the TTL of the claim that makes a lock busy.
const RIVAL: &str = "leasehold-testing";
const RIVAL_TTL: Duration = Duration::from_secs(24 * 3600);
/// An alarm is repeated after this long, because the answer to an earlier renewal can undo it.
const ALARM_INTERVAL: Duration = Duration::from_millis(10);

/// What a test makes of a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Fault {
    /// Another client takes it over. A request with a timeout is busy at once, and one without waits until the fault ends.
    Busy,
    /// Its holders lose it, and each new holder loses it as soon as it is granted.
    Lost,
    /// Requests fail at once with `Unavailable`. Holds are not renewed.
    Unreachable,
}

/// Locks and job records that only the clients of this engine and of its clones see.
#[derive(Clone, Debug)]
pub struct TestEngine {
    memory: Memory,
    /// Each change is also an alarm, at which the clients renew their holds and so learn of a loss.
    faults: Arc<watch::Sender<HashMap<String, Fault>>>,
}

impl Default for TestEngine {
    fn default() -> Self {
        Self { memory: Memory::new(Env::system()), faults: Arc::default() }
    }
}

impl TestEngine {
    /// Replaces the fault of one lock, or without a name that of the whole engine. When it returns, the guards know of their loss.
    pub async fn set(
        self,
        process: &'static Process,
        name: Option<String>,
        fault: Option<Fault>,
    ) -> Result<()> {
        let name = name.as_deref().map(Name::new).transpose()?;
        if name.is_none() && matches!(fault, Some(Fault::Busy | Fault::Lost)) {
            return Err(Failure::invalid("only a single lock can be made busy or lost; name it"));
        }
        let key = name.as_ref().map_or(EVERY_LOCK, Name::as_str);
        self.faults.send_modify(|faults| {
            faults.remove(key);
            faults.extend(fault.map(|fault| (key.to_owned(), fault)));
        });
        let Some(name) = &name else { return Ok(()) };
        self.evict(name, |claim| &*claim.meta.owner == RIVAL).await?;
        match fault {
            Some(Fault::Busy) => self.take_away(process, name, Some(rival(name, process))).await,
            Some(Fault::Lost) => self.take_away(process, name, None).await,
            _ => Ok(()),
        }
    }

    pub(crate) fn has(&self, name: &str, fault: Fault) -> bool {
        let faults = self.faults.borrow();
        faults.get(name).or_else(|| faults.get(EVERY_LOCK)) == Some(&fault)
    }

    pub(crate) fn reach(&self, name: &str) -> Result<(), Error> {
        if self.has(name, Fault::Unreachable) {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "connect",
                "the test has made the engine unreachable",
            ));
        }
        Ok(())
    }

    /// Waits until the faults satisfy `condition`.
    pub(crate) async fn until(&self, condition: impl Fn() -> bool) {
        let mut changes = self.faults.subscribe();
        while !condition() && changes.changed().await.is_ok() {}
    }

    /// Removes the lock's holders, and waits until they know. For a `successor`, the waiters must queue again too.
    pub(crate) async fn take_away(
        &self,
        process: &Process,
        name: &Name,
        successor: Option<Claim>,
    ) -> Result<()> {
        let leases = process.holds.leases(name, |connection| {
            connection.test_engine.as_ref().is_some_and(|other| Arc::ptr_eq(&other.faults, &self.faults))
        });
        self.evict(name, |claim| claim.token.is_some() || successor.is_some()).await?;
        self.memory.join(successor.as_slice()).await;
        while let Some(lease) = leases.iter().find(|lease| lease.is_valid()) {
            self.faults.send_modify(|_| {});
            within(Some(ALARM_INTERVAL), lease.lost()).await;
        }
        Ok(())
    }

    async fn evict(&self, name: &Name, is_chosen: impl Fn(&leasehold::ClaimView) -> bool) -> Result<()> {
        let Some(queue) = self.memory.inspect(Query::exactly(name)).await?.queue(name) else { return Ok(()) };
        // From the end, so that no waiter is granted the lock on the way.
        for claim in queue.claims.iter().rev() {
            if is_chosen(claim) {
                let claim = ClaimRef { name: name.clone(), id: claim.id };
                self.memory.leave(&[Leave { claim, manner: Manner::Evict }]).await;
            }
        }
        Ok(())
    }

    /// Sends those requests whose locks can be reached.
    fn forward<R, T>(
        &self,
        requests: &[R],
        name: fn(&R) -> &Name,
        send: fn(&Memory, &[R]) -> Reply<T>,
    ) -> Reply<T> {
        let answer = |request| {
            self.reach(name(request).as_str())?;
            let answers = send(&self.memory, std::slice::from_ref(request)).now_or_never();
            answers.and_then(|mut answers| answers.pop()).expect("the memory engine answers at once")
        };
        Reply::ready(requests.iter().map(answer).collect())
    }
}

fn rival(name: &Name, process: &Process) -> Claim {
    Claim {
        name: name.clone(),
        id: ClaimId(u128::from(process.holds.serial()) + 1),
        capacity: 1,
        weight: 1,
        ttl: RIVAL_TTL,
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta { owner: RIVAL.into(), payload: None },
    }
}

impl wrapper::Wrapper for TestEngine {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.forward(claims, |claim| &claim.name, Engine::join)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.forward(claims, |claim| &claim.name, Engine::try_claim)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.forward(claims, |refresh| &refresh.claim.name, Engine::refresh)
    }

    fn leave_checked(&self, claims: &[Leave]) -> Reply<Left> {
        self.forward(claims, |leave| &leave.claim.name, Engine::leave_checked)
    }

    fn alarms(&self) -> Alarms {
        Box::pin(unfold(self.faults.subscribe(), |mut changes| async move {
            changes.changed().await.ok().map(|()| ((), changes))
        }))
    }
}
