//! Tests of how short-lived clients take over the claims of crashed clients, in simulated time.

use std::pin::pin;

use super::*;
use crate::IfFree;
use crate::job::{Begin, Ran};

const STEP: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);

impl Fixture {
    /// A table whose lock has these claims. Their owner renewed them for a long time, and stopped two minutes ago.
    fn after_crash(claims: &[Claim]) -> Self {
        let fixture = Self::default();
        fixture.advance(Duration::from_secs(1_800_000_000));
        let owner = fixture.client();
        let renewals = async {
            for _ in 0..100 {
                claims.iter().for_each(|claim| _ = owner.join(claim));
                fixture.advance(SECOND);
            }
        };
        tokio::task::unconstrained(renewals).now_or_never().unwrap();
        fixture.advance(120 * SECOND);
        fixture
    }

    /// A client that has observed nothing yet.
    fn process(&self) -> crate::Client {
        let env = Env { clock: self.clock.clone(), ..Env::system() };
        crate::Client::builder(self.client().0).env(env).spawn().unwrap()
    }

    /// Advances the time until `work` has finished, or for `limit`.
    async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        for _ in 0..=limit.as_millis() / STEP.as_millis() {
            for _ in 0..8 {
                if let Some(output) = work.as_mut().now_or_never() {
                    return Some(output);
                }
                tokio::task::yield_now().await;
            }
            self.advance(STEP);
        }
        None
    }

    /// Whether a new process gets a permit with this timeout.
    async fn takes(&self, capacity: u32, timeout: Duration) -> bool {
        let lock = self.process().semaphore("m", capacity).unwrap().take_over_dead();
        lock.acquire_many_within(1, timeout).await.if_free().unwrap().is_some()
    }

    fn dead_claims(&self) -> usize {
        let page =
            self.client().0.inspect(Query::exactly(&claim(0).name), None).now_or_never().unwrap().unwrap();
        page.queues.iter().flat_map(|queue| &queue.claims).filter(|claim| claim.looks_dead()).count()
    }
}

#[tokio::test]
async fn a_caller_takes_over_after_it_has_watched_a_whole_ttl() {
    // In the last case, the caller asks for a capacity that differs from that of the dead claims.
    for (ttl, timeout, capacity) in [(10, 0, 1), (10, 2, 1), (60, 0, 1), (70, 15, 1), (10, 0, 3)] {
        let fixture = Fixture::after_crash(&[Claim { ttl: ttl * SECOND, ..claim(1) }, claim(2)]);
        let mut call = pin!(fixture.takes(capacity, timeout * SECOND));
        assert_eq!(fixture.within(ttl * SECOND - STEP, &mut call).await, None, "{ttl}, {timeout}");
        assert_eq!(fixture.within(SECOND, call).await, Some(true), "{ttl}, {timeout}");
    }
}

#[tokio::test]
async fn a_renewal_ends_the_watch() {
    let fixture = Fixture::after_crash(&[claim(1)]);
    let mut call = pin!(fixture.takes(1, Duration::ZERO));
    assert_eq!(fixture.within(SECOND, &mut call).await, None);
    assert!(matches!(fixture.client().refresh(&claim(1)), Standing::Held { .. }));
    assert_eq!(fixture.within(SECOND, call).await, Some(false));
    assert_eq!(fixture.dead_claims(), 0);
}

#[tokio::test]
async fn a_plain_try_a_strict_timeout_and_a_long_ttl_start_no_watch() {
    let mut fixture = Fixture::after_crash(&[claim(1)]);
    let mutex = fixture.process().mutex("m").unwrap();
    assert!(matches!(fixture.within(STEP, mutex.try_lock()).await.map(IfFree::if_free), Some(Ok(None))));
    fixture.strict_timeout = true;
    assert_eq!(fixture.within(STEP, fixture.takes(1, Duration::ZERO)).await, Some(false));
    let fixture = Fixture::after_crash(&[Claim { ttl: 61 * SECOND, ..claim(1) }]);
    assert_eq!(fixture.dead_claims(), 1);
    assert_eq!(fixture.within(STEP, fixture.takes(1, Duration::ZERO)).await, Some(false));
}

#[tokio::test]
async fn a_dead_waiter_behind_a_live_holder_starts_no_watch() {
    let fixture = Fixture::after_crash(&[claim(1), claim(2)]);
    fixture.client().refresh(&claim(1));
    assert_eq!(fixture.dead_claims(), 1);
    assert_eq!(fixture.within(STEP, fixture.takes(1, Duration::ZERO)).await, Some(false));
}

#[tokio::test]
async fn one_dead_permit_is_enough_for_a_takeover() {
    let permit = |id, ttl: u32| Claim { capacity: 3, ttl: ttl * SECOND, ..claim(id) };
    let fixture = Fixture::after_crash(&[permit(1, 3600), permit(2, 100), permit(3, 10)]);
    assert_eq!(fixture.dead_claims(), 2);
    assert_eq!(fixture.within(TTL + SECOND, fixture.takes(3, Duration::ZERO)).await, Some(true));
}

#[tokio::test]
async fn a_crashed_run_is_not_running_and_the_next_call_repeats_it() {
    use crate::job::{JobStore, MemoryJobs};

    #[derive(Debug)]
    struct WithJobs(RecordEngine<MemoryStore<Repeating>>, Arc<MemoryJobs>);
    impl crate::kit::wrapper::Wrapper for WithJobs {
        fn inner(&self) -> &dyn Engine {
            &self.0
        }

        fn jobs(&self) -> Option<Arc<dyn JobStore>> {
            Some(self.1.clone())
        }
    }
    let (fixture, jobs) = (Fixture::after_crash(&[]), Arc::default());
    let builder = || {
        let env = Env { clock: fixture.clock.clone(), ..Env::system() };
        crate::Client::builder(WithJobs(fixture.client().0, Arc::clone(&jobs))).env(env).ttl(TTL)
    };
    let job = |client: &crate::Client| client.job("m").unwrap().once_for("v1").timeout(Duration::ZERO);
    // The crashed client's driver never runs, so nothing renews or removes its claim.
    let (crashed, _driver) = builder().build().unwrap();
    let guard = crashed.mutex("m").unwrap().lock().await.unwrap();
    assert!(matches!(job(&crashed).attempt().unwrap().begin(&guard).await, Ok(Begin::Started(_))));
    fixture.advance(TTL * 2);
    let retry = job(&builder().spawn().unwrap());
    assert!(!retry.is_running(&retry.history().await.unwrap().runs()[0]).await.unwrap());
    let ran = fixture.within(TTL + SECOND, retry.run(async |_| Ok::<_, ()>(()))).await;
    assert!(matches!(ran, Some(Ok(Ran::Here { .. }))), "{ran:?}");
}
