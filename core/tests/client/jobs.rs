//! Jobs: the schedule's rule in simulated wall-clock time, failures, and the fence on the record.

mod calendars;
mod keys;
mod listings;
mod old;
mod requests;
mod zones;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use leasehold_core::ListingHandle;
use leasehold_core::clock::{BootClock, Sleep};
use leasehold_core::job::{Begin, Call, End, JobStore, KEYS_KEPT, RUNS_KEPT, Ran, Records, Run, Started};
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{
    ClaimRef, Client, Clock, Engine, Env, Error, ErrorKind, Guard, Job, Manner, Memory, Moment, Name,
    Outcome, Query, Result,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::common::queue_lengths;

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
/// A midnight in 2027, in milliseconds.
const EPOCH: u64 = 20_820 * DAY;

/// A wall clock that the test sets, in milliseconds.
#[derive(Debug)]
struct Wall(AtomicU64);

impl Clock for Wall {
    fn now(&self) -> Moment {
        BootClock.now()
    }

    fn wall_micros(&self) -> u64 {
        self.0.load(SeqCst) * 1000
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        BootClock.sleep_until(at)
    }
}

struct Hosts {
    client: Client,
    wall: Arc<Wall>,
}

impl Hosts {
    fn new() -> Self {
        let wall = Arc::new(Wall(EPOCH.into()));
        let env = Env { clock: wall.clone(), ..Env::system() };
        Self { client: Client::builder(Memory::new(Env::system())).env(env).spawn().unwrap(), wall }
    }

    fn job(&self) -> Job {
        self.client.job("job").unwrap()
    }

    fn every(&self, period: u64) -> Job {
        self.job().once_per(Duration::from_millis(period))
    }

    /// Calls the job on a host whose clock reads `time`, and returns whether it ran.
    async fn call(&self, job: &Job, time: u64) -> bool {
        self.wall.0.store(time, SeqCst);
        ran(job, Ok(())).await
    }

    /// As `call`, and returns the warnings if it ran.
    async fn warnings(&self, job: &Job, time: u64) -> Option<String> {
        self.wall.0.store(time, SeqCst);
        let guard = self.client.mutex("job").unwrap().lock().await.unwrap();
        let Begin::Started(started) = job.attempt().unwrap().begin(&guard).await.unwrap() else {
            return None;
        };
        let warnings = started.warnings().concat();
        started.finish(End::Succeeded).await.unwrap();
        Some(warnings)
    }

    async fn count(&self, job: &Job, times: impl IntoIterator<Item = u64>) -> usize {
        let mut runs = 0;
        for time in times {
            runs += usize::from(self.call(job, time).await);
        }
        runs
    }
}

async fn ran(job: &Job, result: Result<(), ()>) -> bool {
    match job.run(|_| async { result }).await.unwrap() {
        Ran::Here { unrecorded: None, .. } => true,
        Ran::Elsewhere(_) => false,
        other => panic!("{other:?}"),
    }
}

async fn start(client: &Client, job: &Job) -> (Guard, Started) {
    let guard = client.mutex("job").unwrap().lock().await.unwrap();
    let Begin::Started(started) = job.attempt().unwrap().begin(&guard).await.unwrap() else {
        panic!("skipped")
    };
    (guard, started)
}

async fn ends(job: &Job) -> Vec<Option<End>> {
    job.history().await.unwrap().runs().iter().map(Run::end).collect()
}

/// Five hosts call in any order around each time, with clock readings that differ by less than `spread`. The extremes are likely.
async fn each_runs_once(period: u64, spread: u64, times: &[u64]) {
    for seed in 0..4 {
        let (hosts, mut rng) = (Hosts::new(), StdRng::seed_from_u64(seed));
        let job = hosts.every(period);
        for (nth, time) in times.iter().enumerate() {
            let callers = rng.random_range(1..=5);
            let error = |_| (rng.random_range(0..3 * spread)).clamp(spread, 2 * spread - 1) - spread;
            let calls: Vec<_> = (0..callers).map(error).map(|error| time - spread / 2 + error).collect();
            assert_eq!(hosts.count(&job, calls).await, 1, "period {period}, seed {seed}, occurrence {nth}");
        }
    }
}

#[tokio::test]
async fn skew_and_delay_under_a_quarter_each_neither_double_nor_skip() {
    for period in [1000, 60_000, HOUR, 7 * DAY] {
        let times: Vec<_> = (0..100).map(|nth| EPOCH + nth * period).collect();
        each_runs_once(period, period / 2, &times).await;
    }
}

#[tokio::test]
async fn daylight_saving_time_neither_doubles_nor_skips() {
    let in_summer = |day: u64| (80..300).contains(&(day % 365));
    let times: Vec<_> = (0..400).map(|day| EPOCH + day * DAY - u64::from(in_summer(day)) * HOUR).collect();
    each_runs_once(DAY, DAY / 2 - HOUR, &times).await;
}

#[tokio::test]
async fn calendar_months_neither_double_nor_skip_in_ten_years() {
    let lengths = [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31].into_iter().cycle().take(120);
    let times: Vec<_> =
        lengths.scan(EPOCH, |time, days| Some(std::mem::replace(time, *time + days * DAY))).collect();
    for days in [28, 30, 31] {
        each_runs_once(days * DAY, 7 * DAY, &times).await;
    }
}

#[tokio::test]
async fn a_schedule_with_gaps_runs_each_occurrence() {
    let weekdays: Vec<_> = (0..60).filter(|day| day % 7 < 5).map(|day| EPOCH + day * DAY).collect();
    each_runs_once(DAY, DAY / 2, &weekdays).await;
}

#[tokio::test]
async fn frequent_callers_get_one_run_for_each_period() {
    let hosts = Hosts::new();
    let runs = hosts.count(&hosts.every(DAY), (0..30 * 24).map(|hour| EPOCH + hour * HOUR)).await;
    assert!((30..=32).contains(&runs), "{runs}");
}

#[tokio::test]
async fn a_manual_run_at_any_time_replaces_at_most_the_next_occurrence() {
    for minutes in (5..24 * 60).step_by(5) {
        let hosts = Hosts::new();
        let job = hosts.every(DAY);
        assert!(hosts.call(&job, EPOCH + minutes * 60_000).await);
        for day in 1..10 {
            // Every other night, the calls come a minute late.
            let time = EPOCH + day * DAY + day % 2 * 60_000;
            let runs = hosts.count(&job, [time - 1000, time + 1000]).await;
            assert!(
                runs == 1 || runs == 0 && day == 1,
                "{runs} runs on day {day} after one at minute {minutes}"
            );
        }
    }
}

#[tokio::test]
async fn a_shorter_period_applies_at_once() {
    let hosts = Hosts::new();
    assert!(hosts.call(&hosts.every(DAY), EPOCH).await);
    assert_eq!(
        hosts.count(&hosts.every(HOUR), [1, HOUR, HOUR + 1, 2 * HOUR].map(|time| EPOCH + time)).await,
        2
    );
}

#[tokio::test]
async fn a_long_wait_for_the_lock_does_not_change_the_occurrence() {
    let hosts = Hosts::new();
    let job = hosts.every(HOUR);
    let waiter = job.attempt().unwrap();
    assert!(ran(&job, Ok(())).await);
    hosts.wall.0.fetch_add(HOUR, SeqCst);
    let guard = hosts.client.mutex("job").unwrap().at_least(Duration::from_secs(3600)).lock().await.unwrap();
    assert!(matches!(waiter.begin(&guard).await.unwrap(), Begin::Skipped(_)));
    drop(guard);
    assert!(ran(&job.timeout(Duration::ZERO), Ok(())).await, "a skipped call has no minimum hold");
}

#[tokio::test]
async fn a_run_from_the_future_is_refused_until_it_is_forgotten() {
    let hosts = Hosts::new();
    let job = hosts.every(DAY);
    assert!(hosts.call(&job, EPOCH + 365 * DAY).await);
    hosts.wall.0.store(EPOCH, SeqCst);
    let error = job.run(|_| async { Ok::<_, ()>(()) }).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Refused && error.to_string().contains("--forget"), "{error}");
    assert_eq!([job.forget().await.unwrap(), job.forget().await.unwrap()], [true, false]);
    assert!(ran(&job, Ok(())).await);
}

#[tokio::test]
async fn a_failed_or_dead_run_is_retried_unless_either_side_says_at_most_once() {
    for (first_once, second_once) in [(false, false), (true, false), (false, true)] {
        for dies in [false, true] {
            let hosts = Hosts::new();
            let job = |once| if once { hosts.every(DAY).at_most_once() } else { hosts.every(DAY) };
            if dies {
                drop(start(&hosts.client, &job(first_once)).await);
            } else {
                assert!(ran(&job(first_once), Err(())).await);
            }
            assert_eq!(ran(&job(second_once), Ok(())).await, !first_once && !second_once);
            assert!(!ran(&job(second_once), Ok(())).await);
            assert!(hosts.call(&job(second_once), EPOCH + DAY).await);
        }
    }
}

#[tokio::test]
async fn older_keys_keep_their_results_until_any_release_forgets_the_job() {
    let client = Client::new(LostReplies(Memory::new(Env::system()))).unwrap();
    let keyed = |key: usize| client.job("job").unwrap().once_for(&key.to_string());
    assert!(ran(&keyed(0), Err(())).await && ran(&keyed(1).at_most_once(), Err(())).await);
    for key in 2..55 {
        assert!(ran(&keyed(key), Ok(())).await);
    }
    for key in 0..55 {
        assert_eq!(ran(&keyed(key), Ok(())).await, key == 0, "{key}");
    }
    // Leaves the companion without its main record, as stored data may have it.
    let (store, name) = (client.engine().jobs().unwrap(), Name::new("job").unwrap());
    store.swap(&name, store.read(&name).await.unwrap().as_deref(), None).await.unwrap_err();
    assert!(ran(&keyed(2), Ok(())).await && ran(&keyed(3).attempts(1), Ok(())).await);
    assert!(keyed(0).forget().await.unwrap());
    assert_eq!(store.list(&Query { limit: 9, ..Query::default() }, None).await.unwrap().records, []);
}

#[tokio::test]
async fn a_paused_holder_cannot_change_the_record_of_a_later_run() {
    let Hosts { client, .. } = Hosts::new();
    let job = client.job("job").unwrap().once_for("v1");
    let (paused, started) = start(&client, &job).await;
    client.unlock(ClaimRef { name: paused.name().clone(), id: paused.id() }, Manner::Evict).await.unwrap();
    assert!(ran(&job, Ok(())).await);
    assert_eq!(started.finish(End::Succeeded).await.unwrap_err().kind(), ErrorKind::Lost);
    let other_key = job.clone().once_for("v2").attempt().unwrap();
    assert_eq!(other_key.begin(&paused).await.unwrap_err().kind(), ErrorKind::Refused);
    assert_eq!(ends(&job).await, [None, Some(End::Succeeded)]);
}

#[tokio::test]
async fn a_lost_lock_cancels_the_work_and_is_recorded() {
    let job = Hosts::new().job().at_most(Duration::from_millis(500));
    let error = job.run(|_| std::future::pending::<Result<()>>()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert_eq!(ends(&job).await, [Some(End::LockLost)]);
    assert_eq!(job.history().await.unwrap().runs()[0].result(false), "time limit of 500ms");
}

#[tokio::test]
async fn a_caller_that_does_not_wait_learns_whether_its_occurrence_is_running() {
    let hosts = Hosts::new();
    let job = |key| hosts.job().once_for(key).timeout(Duration::ZERO);
    let (guard, _started) = start(&hosts.client, &job("v1")).await;
    let call = async |key| job(key).run(|_| async { Ok::<_, ()>(()) }).await.unwrap();
    assert!(matches!(call("v1").await, Ran::Elsewhere(run) if run.token() == guard.token()));
    drop(guard);
    let _other = start(&hosts.client, &job("v2")).await;
    assert!(matches!(call("v1").await, Ran::Busy), "the run of `v1` has died");
}

#[tokio::test]
async fn a_waiter_is_skipped_although_the_lock_stays_taken() {
    let Hosts { client, .. } = Hosts::new();
    let job = client.job("job").unwrap().once_for("v1");
    let (_guard, started) = start(&client, &job).await;
    let finish = async {
        while queue_lengths(&**client.engine()).await != [2] {
            tokio::task::yield_now().await;
        }
        started.finish(End::Succeeded).await.unwrap();
    };
    let (ran, ()) = tokio::join!(ran(&job, Ok(())), finish);
    assert!(!ran);
}

/// An engine that stores no job records.
#[derive(Debug)]
struct NoRecords(Memory);

impl Wrapper for NoRecords {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        None
    }
}

#[tokio::test]
async fn bad_schedules_and_engines_without_records_are_refused_before_the_work() {
    let job = || Hosts::new().job();
    let unsupported = Client::new(NoRecords(Memory::new(Env::system()))).unwrap().job("job").unwrap();
    for (job, kind, words) in [
        (job().once_per(Duration::from_millis(999)), ErrorKind::InvalidInput, "1s to 31d"),
        (job().once_per(Duration::MAX), ErrorKind::InvalidInput, "1s to 31d"),
        (job().once_for(""), ErrorKind::InvalidInput, "1 to 100 bytes"),
        (job().once_for(&"x".repeat(101)), ErrorKind::InvalidInput, "1 to 100 bytes"),
        (job().once_for("a\n"), ErrorKind::InvalidInput, "control characters"),
        (job().at_most_once(), ErrorKind::InvalidInput, "needs a period or a key"),
        (job().once_for("a").attempts(0), ErrorKind::InvalidInput, "1 to 1,000 attempts"),
        (job().once_for("a").attempts(2).at_most_once(), ErrorKind::InvalidInput, "keep one"),
        (unsupported, ErrorKind::Unsupported, "cannot store job records"),
    ] {
        let error = job.run::<(), (), _>(|_| async { panic!("the work started") }).await.unwrap_err();
        assert!(error.kind() == kind && error.to_string().contains(words), "{error}");
    }
}

/// An engine that applies each swap of a record, and loses its reply.
#[derive(Clone, Debug)]
struct LostReplies(Memory);

impl JobStore for LostReplies {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async { self.0.jobs().unwrap().read(name).await })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            assert!(self.0.jobs().unwrap().swap(name, expected, new).await?);
            Err(Error::new(ErrorKind::Unavailable, "job", "no reply").with_outcome(Outcome::Unknown))
        })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(async move { self.0.jobs().unwrap().list(query, handle).await })
    }

    leasehold_core::without!(warning);
}

impl Wrapper for LostReplies {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(Arc::new(self.clone()))
    }
}

#[tokio::test]
async fn a_lost_reply_is_resolved_by_reading() {
    let client = Client::new(LostReplies(Memory::new(Env::system()))).unwrap();
    let job = client.job("job").unwrap().once_for("v1").at_most_once();
    assert!(ran(&job, Ok(())).await);
    assert_eq!(ends(&job).await, [Some(End::Succeeded)]);
    assert_eq!(client.jobs(Query { limit: 9, ..Query::default() }, None).await.unwrap().jobs.len(), 1);
    assert!(job.forget().await.unwrap());
}

#[tokio::test]
async fn a_skip_warns_inside_the_run_that_it_is_skipped_for_and_not_beside_it() {
    let hosts = Hosts::new();
    for job in [hosts.job().once_for("k"), hosts.job()] {
        let skip = |job: Job| async move {
            let attempt = job.attempt().unwrap();
            attempt.skip_warning(attempt.taken_by().await.unwrap().as_ref()).await
        };
        let work =
            async |_| Ok::<_, ()>([skip(job.clone()).await, tokio::spawn(skip(job.clone())).await.unwrap()]);
        let ran = job.run(work).await.unwrap();
        assert!(
            matches!(&ran, Ran::Here { output: Ok([Some(text), None]), .. } if text.contains("runs inside")),
            "{ran:?}"
        );
    }
}
