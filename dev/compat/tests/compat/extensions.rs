//! An engine, an observer, a clock and a source of randomness, written as a user of 7a9a257 would have written them.

use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream;
use leasehold::clock::{BootClock, Sleep};
use leasehold::engine::{Alarms, no_alarms};
use leasehold::ledger::Ledger;
use leasehold::observe::{Event, Observer, What};
use leasehold::{
    Claim, ClaimRef, Client, Clock, Engine, EngineInfo, Env, Hints, Leave, Moment, Page, Query, Refresh,
    Reply, Result, Rng, Standing,
};

/// Keeps its queues in a ledger and sends no hints, so waiters poll.
#[derive(Debug)]
struct PollingEngine {
    info: EngineInfo,
    env: Env,
    ledger: Mutex<Ledger>,
}

impl PollingEngine {
    fn new(env: Env) -> Self {
        let mut info = EngineInfo::least("polling");
        info.shared = true;
        Self { info, env, ledger: Mutex::new(Ledger::new(100)) }
    }

    fn each<I, O>(&self, items: &[I], apply: impl Fn(&mut Ledger, Moment, &I) -> O) -> Reply<O> {
        let mut ledger = self.ledger.lock().unwrap();
        let answers = items.iter().map(|item| Ok(apply(&mut ledger, self.env.now(), item))).collect();
        drop(ledger.hand_overs());
        Reply::ready(answers)
    }
}

impl Engine for PollingEngine {
    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.each(claims, Ledger::join)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.each(claims, Ledger::refresh)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<()> {
        self.each(claims, Ledger::leave)
    }

    fn watch(&self, _: &ClaimRef) -> Hints {
        Box::pin(stream::pending())
    }

    fn inspect(&self, query: Query) -> Pin<Box<dyn Future<Output = Result<Page>> + Send>> {
        let page = self.ledger.lock().unwrap().inspect(self.env.now(), &query);
        Box::pin(async { Ok(page) })
    }

    fn alarms(&self) -> Alarms {
        no_alarms()
    }

    fn lifeline(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

/// Records when locks are acquired and released.
#[derive(Debug, Default)]
struct Log(Mutex<Vec<String>>);

impl Observer for Log {
    fn observe(&self, event: &Event<'_>) {
        let Event { name, id: _, what } = event;
        let line = match what {
            What::Acquired { token, waited: _ } => format!("{name} acquired with {token}"),
            What::Released { held: _ } => format!("{name} released"),
            _ => return,
        };
        self.0.lock().unwrap().push(line);
    }
}

/// The system's boot-time clock, with a wall clock that stays at 1970.
#[derive(Debug)]
struct NoWallClock;

impl Clock for NoWallClock {
    fn now(&self) -> Moment {
        BootClock.now()
    }

    fn wall_micros(&self) -> u64 {
        0
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        BootClock.sleep_until(at)
    }
}

#[derive(Debug, Default)]
struct Counter(AtomicU64);

impl Rng for Counter {
    fn next(&self) -> u128 {
        u128::from(self.0.fetch_add(1, Ordering::Relaxed) + 1) << 64
    }
}

fn client(log: Arc<Log>) -> Client {
    let env = Env { clock: Arc::new(NoWallClock), rng: Arc::new(Counter::default()) };
    let builder = Client::builder(PollingEngine::new(env.clone())).env(env).observer(log);
    builder.owner("me").ttl(Duration::from_secs(600)).spawn().unwrap()
}

#[tokio::test]
async fn a_custom_engine_locks_and_a_custom_observer_sees_it() -> Result<()> {
    let log = Arc::new(Log::default());
    let locks = client(log.clone());
    let mutex = locks.mutex("job")?;

    let guard = mutex.lock().await?;
    assert!(mutex.try_lock().await?.is_none());
    let page = locks.inspect(Query::exactly(guard.name())).await?;
    assert_eq!(&*page.queues[0].claims[0].meta.owner, "me");
    guard.release().await?;
    // `tokio::spawn` also requires the future of `run` to be `Send`.
    let task = tokio::spawn(async move { mutex.run(|lease| async move { lease.token().get() }).await });
    assert_eq!(task.await.unwrap()?, 102);

    let expected = ["job acquired with 101", "job released", "job acquired with 102", "job released"];
    assert_eq!(*log.0.lock().unwrap(), expected);
    Ok(())
}

/// At 7a9a257, `shared` alone offered both. Capabilities added since must default to that.
#[tokio::test]
async fn a_custom_engine_that_sets_shared_has_readers_and_semaphores() -> Result<()> {
    let locks = client(Arc::default());
    let (config, gpu) = (locks.rwlock("config")?, locks.semaphore("gpu", 2)?);
    let _readers = (config.read().await?, config.read().await?);
    assert!(config.try_write().await?.is_none());
    let _permits = (gpu.acquire().await?, gpu.acquire().await?);
    assert!(gpu.try_acquire().await?.is_none());
    Ok(())
}
