//! 20 processes call a job together in each of 50 periods, and some are killed. `LEASEHOLD_JOB_PERIODS` sets another number.
//!
//! The promise holds for calls that lie within half a period, so the test fails on a machine that cannot start them that fast.
//!
//! These tests run alone, because forty callers of a job must start within two seconds.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use leasehold::clock::BootClock;
use leasehold::{Clock, Env};
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use nix::sys::signal::Signal;

use super::runs_in;
use crate::support::{Ended, Running, World};

const CALLERS: usize = 20;
/// How many callers of each period are killed at a random moment.
const VICTIMS: usize = 3;
const PERIOD: Duration = Duration::from_secs(4);
/// The first command that finds the file `crash` kills its process group, which includes its `leasehold`.
const SCRIPT: &str =
    "echo $LEASEHOLD_TOKEN >> starts; if rm crash 2> /dev/null; then kill -9 0; fi; sleep 0.1";

/// A caller's first line, which it logs before it connects.
const CALLED: &str = "the job was called at ";

/// The engines take turns, because the 40 callers of one need half a core, and an overloaded server loses locks.
static ALONE: Mutex<()> = Mutex::new(());

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(BootClock.wall_micros())
}

/// The time that decides the caller's occurrence.
fn called(ended: &Ended) -> SystemTime {
    let time = ended.err.split_once(CALLED).and_then(|(_, rest)| rest.lines().next());
    humantime::parse_rfc3339(time.unwrap()).unwrap()
}

struct Schedule<'a> {
    world: World,
    url: &'a str,
    at_most_once: bool,
    /// The highest token of the earlier periods.
    token: u64,
    /// When the next period may begin.
    next: SystemTime,
}

impl Schedule<'_> {
    fn name(&self) -> &'static str {
        if self.at_most_once { "at-most-once" } else { "retried" }
    }

    /// Starts one period's callers, kills some, and waits for all.
    fn call(&self) -> Vec<Ended> {
        let period = format!("{}s", PERIOD.as_secs());
        let mut options = vec![self.name(), "-v", "--engine", self.url, "--once-per", &period];
        options.extend(["--ttl", "5s"]);
        options.extend(self.at_most_once.then_some("--at-most-once"));
        let mut callers: Vec<_> = (0..CALLERS).map(|_| self.world.run(&options, SCRIPT)).collect();
        let logs: Vec<_> = callers.iter_mut().map(|caller| caller.says(CALLED)).collect();
        let rng = Env::system().rng;
        for _ in 0..VICTIMS {
            callers[rng.next() as usize % CALLERS].signal(Signal::SIGKILL);
            sleep(Duration::from_millis(rng.next() as u64 % 150));
        }
        let ended = callers.into_iter().map(Running::end).zip(logs);
        ended.map(|(ended, log)| Ended { err: log + &ended.err, ..ended }).collect()
    }

    /// Runs and checks one period.
    fn period(&mut self, crash: bool) {
        fs::write(self.world.path("starts"), "").unwrap();
        if crash {
            fs::write(self.world.path("crash"), "").unwrap();
        }
        sleep(self.next.duration_since(now()).unwrap_or_default());
        let callers = self.call();
        for ended in &callers {
            assert!(ended.status.success() || ended.status.signal() == Some(9), "{ended:?}");
        }

        // Each caller starts at most one run, so the record still has all of this period's.
        let mut runs = runs_in(&self.world.ran(&["history", self.name(), "--json", "--engine", self.url]));
        runs.retain(|run| run["token"].as_u64() > Some(self.token));
        self.token = runs.last().map_or(self.token, |run| run["token"].as_u64().unwrap());
        let starts = self.world.read("starts");
        let report = format!("starts: {starts}runs: {runs:#?}\ncallers: {callers:#?}");
        let is_recorded = |token: &str| runs.iter().any(|run| run["token"].as_u64() == token.parse().ok());
        assert!(starts.lines().all(is_recorded), "{report}");

        let times = || callers.iter().map(called);
        let (first, last) = (times().min().unwrap(), times().max().unwrap());
        assert!(last < first + PERIOD / 2, "the calls are too far apart: {report}");
        self.next = first + PERIOD;
        let successes = runs.iter().filter(|run| run["outcome"] == "succeeded").count();
        let count = if self.at_most_once { runs.len() } else { successes };
        assert_eq!(count, 1, "{report}");
        assert!(starts.lines().count() <= runs.len(), "{report}");
        assert!(successes == 0 || runs.last().unwrap()["outcome"] == "succeeded", "{report}");
    }
}

/// Checks both modes at the same time.
fn check(url: &str) {
    let _alone = ALONE.lock();
    let wanted: usize = std::env::var("LEASEHOLD_JOB_PERIODS").map_or(50, |number| number.parse().unwrap());
    // The tables exist before the first callers arrive.
    assert_eq!(World::new().ran(&["run", "--engine", url, "--record", "set-up", "true"]).code(), 0);
    std::thread::scope(|scope| {
        for at_most_once in [false, true] {
            scope.spawn(move || {
                let mut schedule = Schedule { world: World::new(), url, at_most_once, token: 0, next: now() };
                (0..wanted).for_each(|number| schedule.period(number % 3 == 0));
            });
        }
    });
}

#[test]
#[ignore = "long, alone: 50 periods"]
fn sqlite() {
    let world = World::new();
    check(&format!("sqlite:{}", world.path("locks.db").display()));
}

#[test]
#[ignore = "long, alone: 50 periods"]
fn postgres() {
    check(&Postgres::start().unwrap().url());
}

#[test]
#[ignore = "long, alone: 50 periods"]
fn mysql() {
    check(&MariaDb::start().unwrap().url());
}

#[test]
#[ignore = "long, alone: 50 periods"]
fn redis() {
    check(&Redis::start().unwrap().url());
}

#[test]
#[ignore = "long, alone: 50 periods"]
fn etcd() {
    check(&Etcd::start().unwrap().url());
}
