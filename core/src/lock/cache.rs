//! Cached reads: the readers of one handle and its clones share one claim for a bounded time.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use super::guard::Held;
use super::{Guard, Lease, Mode, acquire, remaining};
use crate::claim::ClaimId;
use crate::client::{Client, Request, Timeout};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Unpoisoned;

/// How long a reader waits for another reader's acquisition before it asks the engine itself. The wait is limited because
/// the other reader's future may no longer be polled.
const FILL_WAIT_MAX: Duration = Duration::from_secs(5);

/// The cached read claim of one lock.
#[derive(Debug)]
pub(super) struct Cache {
    bound: Duration,
    state: Mutex<State>,
    /// Held by the reader that is acquiring the next claim.
    filling: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    entry: Option<Entry>,
    /// How many writers are waiting for the lock through a handle that shares this cache. Nothing is cached meanwhile.
    writers: usize,
}

/// Dropping an entry may release its claim, which calls the engine and the observer, so do not drop one under the mutex.
#[derive(Debug)]
struct Entry {
    claim: Arc<Held>,
    expires: Moment,
    fenced: bool,
}

impl Cache {
    pub(super) fn new(bound: Duration) -> Arc<Self> {
        Arc::new(Self { bound, state: Mutex::default(), filling: tokio::sync::Mutex::new(()) })
    }

    /// Acquires shared access, from the cache if possible.
    pub(super) async fn read(
        self: &Arc<Self>,
        client: &Client,
        request: Request<'_>,
        timeout: Timeout,
    ) -> Result<Option<Guard>> {
        if request.terms.at_most.is_some() || !request.terms.at_least.is_zero() {
            let why = "a cached read cannot have `at_least` or `at_most`, because readers that begin at different times \
                       share its claim; remove the option, or read without `cached`";
            return Err(Error::new(ErrorKind::InvalidInput, "lock", why).with("lock", request.name));
        }
        // A task that reads in a loop must let the driver run.
        tokio::task::coop::consume_budget().await;
        match self.get(client, request) {
            Some(guard) => Ok(Some(guard)),
            None => Box::pin(self.fill(client, request, timeout)).await,
        }
    }

    /// Acquires exclusive access. The cached claim is evicted first, so the writer waits only for the reads in progress.
    pub(super) async fn write(
        &self,
        client: &Client,
        request: Request<'_>,
        timeout: Timeout,
    ) -> Result<Option<Guard>> {
        let _waiting = Writer::begin(self);
        acquire(client, request, timeout, Guard::new(Mode::Exclusive)).await
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No code under this mutex can panic halfway through a change.
        self.state.lock().unpoisoned()
    }

    fn get(&self, client: &Client, request: Request<'_>) -> Option<Guard> {
        let state = self.state();
        let (entry, now) = (state.entry.as_ref()?, client.shared().env.now());
        // A read that does not declare `fenced` must not reuse a claim that did. The route may require fencing, and only an
        // acquisition checks that.
        let declared = request.terms.fenced || !entry.fenced;
        (declared && now < entry.expires && entry.claim.is_healthy(now))
            .then(|| Guard::joint(Arc::clone(&entry.claim)))
    }

    /// Handles a miss: one reader acquires a claim, and the others wait for it.
    async fn fill(
        self: &Arc<Self>,
        client: &Client,
        request: Request<'_>,
        timeout: Timeout,
    ) -> Result<Option<Guard>> {
        let env = &client.shared().env;
        let began = env.now();
        // Wait for another reader for at most half of the timeout. The rest is kept for this reader's own request, because
        // only the engine's reply distinguishes a busy lock from an outage.
        let fill_wait = match timeout {
            Timeout::Zero | Timeout::Probe(_) => Duration::ZERO,
            Timeout::After(span) => FILL_WAIT_MAX.min(span / 2),
            Timeout::Never => FILL_WAIT_MAX,
        };
        let filling = env.clock.in_time(began + fill_wait, self.filling.lock()).await;
        if let Some(guard) = self.get(client, request) {
            return Ok(Some(guard));
        }
        // While a writer waits, this reader's claim will not be cached, so do not make other readers wait for it.
        let _filling = filling.filter(|_| self.state().writers == 0);
        let held = acquire(client, request, remaining(timeout, env.now().since(began)), Held::new).await?;
        Ok(held.map(|held| {
            let claim = Arc::new(held);
            self.insert(client, &claim, request.terms.fenced);
            Guard::joint(claim)
        }))
    }

    /// Caches a claim until it has been held for `bound`, it ends, or `shutdown_when_idle` is called.
    fn insert(self: &Arc<Self>, client: &Client, claim: &Arc<Held>, fenced: bool) {
        let expires = claim.started() + self.bound;
        let mut state = self.state();
        if state.writers > 0 {
            return;
        }
        let replaced = state.entry.replace(Entry { claim: Arc::clone(claim), expires, fenced });
        drop(state);
        let eviction = Eviction { cache: Arc::downgrade(self), id: claim.id() };
        let (clock, lease) = (Arc::clone(client.clock()), Lease::clone(claim));
        let mut is_draining = client.shared().is_draining.subscribe();
        client.shared().defer(Box::pin(async move {
            tokio::select! {
                biased;
                _ = clock.in_time(expires, lease.lost()) => {}
                _ = is_draining.wait_for(|is_draining| *is_draining) => {}
            }
            drop(eviction);
        }));
        drop(replaced);
    }
}

/// Removes a claim from the cache when this is dropped. The timer task owns it, so a claim is never cached without a running
/// timer.
struct Eviction {
    cache: Weak<Cache>,
    id: ClaimId,
}

impl Drop for Eviction {
    fn drop(&mut self) {
        let Some(cache) = self.cache.upgrade() else { return };
        let evicted = cache.state().entry.take_if(|entry| entry.claim.id() == self.id);
        drop(evicted);
    }
}

/// Keeps the cache empty while a writer waits.
struct Writer<'a>(&'a Cache);

impl<'a> Writer<'a> {
    fn begin(cache: &'a Cache) -> Self {
        let mut state = cache.state();
        state.writers += 1;
        let (writer, evicted) = (Self(cache), state.entry.take());
        drop(state);
        drop(evicted);
        writer
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.0.state().writers -= 1;
    }
}
