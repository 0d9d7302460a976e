//! Tracks releases that are in flight, so that a later `join` on the same lock can wait for them.
//!
//! Where requests can overtake each other, a task that drops a guard and locks again could otherwise queue behind
//! its own release, and `try_lock` would report the lock as busy.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::claim::{Claim, ClaimRef};
use crate::clock::Env;
use crate::name::Name;
use crate::sync::Unpoisoned;
use crate::util::Work;

/// A `join` waits for pending releases for at most the TTL that its claim has as a waiter, divided by this.
const WAIT_DIVISOR: u32 = 6;

#[derive(Debug, Default)]
struct Pending {
    /// The callers that wait for each release, by its lock and its number. A caller waits for one release at a time, because an
    /// outage leaves thousands for one lock.
    waiting: BTreeMap<(Name, u64), Vec<oneshot::Sender<()>>>,
    /// The number of the latest release.
    begun: u64,
}

impl Pending {
    /// Waits for the latest of the lock's releases up to the number `last`; `None` if all of those have ended.
    fn wait(&mut self, name: &Name, last: u64) -> Option<oneshot::Receiver<()>> {
        let (_, callers) = self.waiting.range_mut((name.clone(), 0)..=(name.clone(), last)).next_back()?;
        if callers.len() == callers.capacity() {
            callers.retain(|caller| !caller.is_closed());
        }
        let (caller, ended) = oneshot::channel();
        callers.push(caller);
        Some(ended)
    }
}

/// The pending releases. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Releases(Arc<Mutex<Pending>>);

/// A release that is pending until this is dropped.
#[derive(Debug)]
pub struct Release(Releases, (Name, u64));

impl Releases {
    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.0.lock().unpoisoned()
    }

    /// Records that the release of this claim has begun.
    pub fn begin(&self, claim: &ClaimRef) -> Release {
        let mut pending = self.lock();
        pending.begun += 1;
        let key = (claim.name.clone(), pending.begun);
        pending.waiting.insert(key.clone(), Vec::new());
        Release(self.clone(), key)
    }

    /// If releases of the claim's lock are pending, returns a future that the engine should await before it sends the claim.
    /// Readers and permits do not wait, because they usually fit the capacity together with the claim that is leaving.
    pub fn before(&self, claim: &Claim, env: &Env) -> Option<Work<()>> {
        let all = claim.weight == claim.capacity;
        all.then(|| self.end(&claim.name, env, claim.waiting_ttl() / WAIT_DIVISOR))?
    }

    /// Returns a future that waits at most `timeout` for the lock's releases that are pending now; `None` if there are none.
    pub(crate) fn end(&self, name: &Name, env: &Env, timeout: Duration) -> Option<Work<()>> {
        let mut pending = self.lock();
        if pending.waiting.is_empty() {
            return None;
        }
        let last = pending.begun;
        let mut next = Some(pending.wait(name, last)?);
        let (releases, name) = (self.clone(), name.clone());
        let all_ended = async move {
            while let Some(ended) = next {
                _ = ended.await;
                next = releases.lock().wait(&name, last);
            }
        };
        let (clock, until) = (Arc::clone(&env.clock), env.now() + timeout);
        Some(Box::pin(async move {
            clock.in_time(until, all_ended).await;
        }))
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        let waiting = self.0.lock().waiting.remove(&self.1);
        // The callers are woken after the mutex is unlocked.
        drop(waiting);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::claim::ClaimId;

    #[tokio::test]
    async fn the_earlier_ones_of_a_lock_are_waited_for_and_no_others() {
        let (releases, env) = (Releases::default(), Env::system());
        let begin = |name, id| releases.begin(&ClaimRef { name: Name::new(name).unwrap(), id: ClaimId(id) });
        let end = |timeout| releases.end(&Name::new("m").unwrap(), &env, timeout);
        let _others = [begin("l", 1), begin("mm", 1)];
        assert!(end(Duration::MAX).is_none());
        let [one, two] = [begin("m", 1), begin("m", 2)];
        let mut both = end(Duration::MAX).unwrap();
        let _later = begin("m", 3);
        drop(two);
        assert!((&mut both).now_or_never().is_none());
        drop(one);
        assert!(both.now_or_never().is_some());
        assert!(end(Duration::ZERO).unwrap().now_or_never().is_some(), "nor for ever");
        (0..100).for_each(|_| drop(end(Duration::ZERO)));
        assert!(releases.lock().waiting.values().all(|callers| callers.len() < 10), "callers that gave up");
    }
}
