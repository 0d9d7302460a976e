//! Tracks releases that are in flight, so that a later `join` on the same lock can wait for them.
//!
//! Where requests can overtake each other, a task that drops a guard and locks again could otherwise queue behind
//! its own release, and `try_lock` would report the lock as busy.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::claim::{Claim, ClaimId, ClaimRef};
use crate::clock::Env;
use crate::name::Name;
use crate::sync::Unpoisoned;
use crate::util::Work;

/// A `join` waits for pending releases for at most the TTL that its claim has as a waiter, divided by this.
const WAIT_DIVISOR: u32 = 6;

/// The callers that wait for each pending release. A caller resumes when all of its releases have ended.
type Pending = BTreeMap<(Name, ClaimId), Vec<Arc<oneshot::Sender<()>>>>;

/// The pending releases. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Releases(Arc<Mutex<Pending>>);

/// A release that is pending until this is dropped.
#[derive(Debug)]
pub struct Release(Releases, (Name, ClaimId));

impl Releases {
    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.0.lock().unpoisoned()
    }

    /// Records that the release of this claim has begun.
    pub fn begin(&self, claim: &ClaimRef) -> Release {
        let key = (claim.name.clone(), claim.id);
        self.lock().entry(key.clone()).or_default();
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
        let mut all = self.lock();
        if all.is_empty() {
            return None;
        }
        let mut found =
            all.range_mut((name.clone(), ClaimId(0))..=(name.clone(), ClaimId(u128::MAX))).peekable();
        found.peek()?;
        let (sender, all_ended) = oneshot::channel();
        let sender = Arc::new(sender);
        found.for_each(|(_, waiting)| waiting.push(Arc::clone(&sender)));
        let (clock, until) = (Arc::clone(&env.clock), env.now() + timeout);
        Some(Box::pin(async move {
            clock.in_time(until, all_ended).await;
        }))
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        let waiting = self.0.lock().remove(&self.1);
        // The callers are woken after the mutex is unlocked.
        drop(waiting);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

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
    }
}
