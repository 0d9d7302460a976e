//! Both versions on the same job records.

use std::ops::Range;

use leasehold::job::{Begin, End, Ran};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::fleet::{Fleet, MUTEX, ORDERS, Version};

/// Calls a job whose work succeeds. Returns false if the call was skipped.
fn runs(fleet: &Fleet, version: Version, name: &str, options: &[&str]) -> bool {
    let ended = fleet.run(version, name, options, "echo ran").end();
    assert_eq!(ended.code(), 0, "{version:?}: {ended:?}");
    ended.out == "ran\n"
}

/// The outcomes of a job's runs, newest first.
fn outcomes(fleet: &Fleet, version: Version, name: &str) -> Vec<Value> {
    let job = fleet.json(version, &["history", name, "--json"]);
    job["runs"].as_array().unwrap().iter().map(|run| run["outcome"].clone()).collect()
}

/// Each version continues the other's job record.
pub(super) fn share_runs(fleet: &Fleet) {
    for order in ORDERS {
        continues_record(fleet, order);
        retries_stopped_run(fleet, order);
        continues_schedule(fleet, order);
    }
    continues_after_warnings(fleet);
}

/// The released binary opens a lock space with a job's record, locks the job's name, and leaves the record alone.
pub(super) fn lock_keeps_record(fleet: &Fleet, info: &Value) {
    let run = |script| fleet.run(Version::Current, "job", &["--once-for", "key"], script).end().code();
    assert_eq!(run("true"), 0);
    fleet.hands_over(ORDERS[0], "job", [MUTEX, MUTEX], info);
    assert_eq!(run("false"), 0, "the job has run again");
}

/// `second` skips what `first` has settled, retries what it has not, shows the same history, and can remove it.
fn continues_record(fleet: &Fleet, (first, second): (Version, Version)) {
    let name = &format!("job-{first:?}");
    let exits = |version, options: &[&str], code: i32| {
        fleet.run(version, name, options, &format!("exit {code}")).end().code()
    };
    // The command of `second` exits with 9, so 0 means that it was skipped.
    for (options, code, next) in [
        (&["--once-for", "done"][..], 0, 0),
        (&["--once-for", "failed"], 3, 9),
        (
            &["--once-for", "final", "--at-most-once"],
            4,
            if matches!(second, Version::Current) { 64 } else { 0 },
        ),
        (&["--once-per", "1w"], 0, 0),
    ] {
        assert_eq!(exits(first, options, code), code, "{first:?} {options:?}");
        assert_eq!(exits(second, &options[..2], 9), next, "{second:?} {options:?}");
    }

    let mut runner = fleet.request(first, name, &["--once-for", "running"]);
    runner.token();
    let mut waiter = fleet.run(second, name, &["-v", "--once-for", "running"], "exit 9");
    waiter.says("queued for");
    runner.release();
    let ended = waiter.end();
    assert_eq!(ended.code(), 0, "{second:?} has repeated the run that it waited for: {ended:?}");

    let history = |version, keys: &[&str]| -> Value {
        let job = fleet.json(version, &["history", name, "--json"]);
        let oldest_first = job["runs"].as_array().unwrap().iter().rev();
        oldest_first.map(|run| keys.iter().map(|&key| run[key].clone()).collect::<Value>()).collect()
    };
    let runs = json!([["done", 0], ["failed", 3], ["failed", 9], ["final", 4], [null, 0], ["running", 0]]);
    assert_eq!(history(second, &["key", "exit_code"]), runs);
    let keys = ["owner", "token", "start_ms", "duration_ms", "key", "period_ms", "outcome", "exit_code"];
    assert_eq!(history(first, &keys), history(second, &keys));

    assert_eq!(fleet.start(second, &["history", "--forget", name]).end().code(), 0);
    assert_eq!(exits(first, &["--once-for", "done"], 9), 9, "{first:?} has skipped a forgotten job");
}

/// `second` reads a stopped run of `first` as a failure, although its command exited with 0, and repeats the work.
fn retries_stopped_run(fleet: &Fleet, (first, second): (Version, Version)) {
    let (name, options) = (&format!("stopped-{first:?}"), ["--once-for", "key"]);
    // It polls, because a shell can miss a signal just before a blocking call.
    let script = "trap 'exit 0' TERM; echo trapped >&2; while :; do sleep 0.02; done";
    let mut runner = fleet.run(first, name, &options, script);
    runner.says("trapped");
    runner.signal(Signal::SIGTERM);
    assert_eq!(runner.end().code(), if matches!(first, Version::Current) { 143 } else { 0 });
    assert_eq!(fleet.json(first, &["history", name, "--json"])["runs"][0]["stopped"], true);

    assert_eq!(outcomes(fleet, second, name), ["failed"]);
    assert!(runs(fleet, second, name, &options) && !runs(fleet, first, name, &options));
    assert_eq!(outcomes(fleet, first, name), ["succeeded", "failed"]);
    assert_eq!(fleet.json(second, &["history", name, "--json"])["runs"][1]["stopped"], true);
}

/// Each version repeats the work after the other's time limit, and keeps that limit in the record.
pub(super) fn continues_after_time_limit(mut fleet: Fleet) {
    fleet.urls = ["sqlite:locks.db"; 2].map(str::to_owned);
    for (first, second) in ORDERS {
        let (name, options) = (&format!("limited-{first:?}"), ["--once-for", "key"]);
        let ended = fleet.run(first, name, &["--once-for", "key", "--at-most", "5s"], "exec sleep 600").end();
        assert_eq!(ended.code(), 76, "{ended:?}");
        assert!(runs(&fleet, second, name, &options) && !runs(&fleet, first, name, &options));
        assert_eq!(outcomes(&fleet, first, name), ["succeeded", "lock-lost"]);
        assert_eq!(fleet.json(second, &["history", name, "--json"])["runs"][1]["time_limit_ms"], 5000);
    }
}

/// The released binary repeats the work after an exception, and keeps its type in the record.
pub(super) fn continues_after_exception(mut fleet: Fleet) {
    let directory = leasehold_testkit::scratch().unwrap();
    let url = format!("sqlite:{}/locks.db", directory.path().display());
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = leasehold::connect(&url).await.unwrap();
        let guard = client.mutex("job").unwrap().lock().await.unwrap();
        let attempt = client.job("job").unwrap().once_for("key").attempt().unwrap();
        let Ok(Begin::Started(started)) = attempt.begin(&guard).await else {
            panic!("the job has not started")
        };
        started.exception(Some("ValueError")).finish(End::Failed).await.unwrap();
        guard.release().await.unwrap();
    });
    fleet.urls = [url.clone(), url];
    let (old, new, options) = (Version::Released, Version::Current, ["--once-for", "key"]);
    assert!(runs(&fleet, old, "job", &options) && !runs(&fleet, new, "job", &options));
    assert_eq!(outcomes(&fleet, new, "job"), ["succeeded", "failed"]);
    assert_eq!(fleet.json(old, &["history", "job", "--json"])["runs"][1]["exception"], "ValueError");
}

/// The companion record notes the warnings about an ambiguous schedule and a late skip. The released binary still reads and writes the job.
fn continues_after_warnings(fleet: &Fleet) {
    let (old, new) = (Version::Released, Version::Current);
    // The fifth Monday of a February comes once in 28 years, so every call is late.
    let (name, options) = ("warned", ["-q", "--schedule", "0 0 3 ? 2 1#5", "--timezone", "UTC"]);
    for (output, warning) in [("ran\n", "Quartz"), ("", "long after its scheduled time"), ("", "")] {
        let ended = fleet.run(new, name, &options, "echo ran").end();
        assert_eq!((ended.code(), &*ended.out), (0, output), "{ended:?}");
        assert!(ended.err.contains(warning) && ended.err.is_empty() == warning.is_empty(), "{ended:?}");
    }

    assert_eq!(outcomes(fleet, old, name), ["succeeded"]);
    let listed = fleet.start(old, &["history"]).end();
    assert!(listed.code() == 0 && listed.out.contains(name) && !listed.err.contains(name), "{listed:?}");
    assert_eq!(fleet.json(old, &["history", name, "--json"])["schedule"]["expression"], options[2]);
    assert!(!runs(fleet, old, name, &options));
    assert!(runs(fleet, old, name, &["--record"]) && !runs(fleet, new, name, &options));
    assert_eq!(outcomes(fleet, new, name), ["succeeded"; 2]);
}

/// The versions agree on the scheduled time, count each other's attempts, and read each other's calendar.
fn continues_schedule(fleet: &Fleet, (first, second): (Version, Version)) {
    let name = &format!("scheduled-{first:?}");
    let (expression, zone) = ("0 12 29 2 *", "Asia/Tokyo");
    let call = |version, attempts, code: i32| {
        let options = ["--schedule", expression, "--timezone", zone, "--attempts", attempts];
        let ended =
            fleet.run(version, name, &options, &format!("echo $LEASEHOLD_SCHEDULED_TIME; exit {code}")).end();
        (ended.code(), ended.out)
    };
    let (code, time) = call(first, "2", 3);
    assert!(code == 3 && time.ends_with("-02-29T03:00:00Z\n"), "{first:?}: {code}, {time}");
    assert_eq!(call(second, "2", 4), (4, time.clone()), "{second:?} must retry");
    assert_eq!(call(first, "2", 9), (64, String::new()), "{first:?} must find no attempt left");
    assert_eq!(call(first, "3", 0), (0, time), "{first:?} must use a further attempt");
    assert_eq!(call(second, "9", 9), (0, String::new()), "{second:?} must skip");

    let [written, read] =
        [first, second].map(|version| fleet.json(version, &["history", name, "--json"])["schedule"].take());
    assert!(read["expression"] == expression && read["timezone"] == zone, "{second:?}: {read}");
    for key in ["next_due", "missed", "overdue"] {
        assert_eq!(written[key], read[key], "{key}");
    }
}

/// Both versions add to the archive, and remember the keys that only the archive or the companion record has.
pub(super) fn share_old_keys(mut fleet: Fleet) {
    let url = format!("sqlite:{}", fleet.world.path("locks.db").display());
    fleet.urls = [url.clone(), url.clone()];
    let alternate = |keys: Range<usize>, shift: usize, is_new: bool| {
        for key in keys {
            let (version, _) = ORDERS[(key + shift) % 2];
            let has_run = runs(&fleet, version, "keys", &["--once-for", &key.to_string()]);
            assert_eq!(has_run, is_new, "{version:?}, key {key}");
        }
    };
    alternate(0..12, 0, true);
    // The library runs keys faster than the command would.
    let fill = |keys: Range<usize>| {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let job = leasehold::connect(&url).await.unwrap().job("keys").unwrap();
            for key in keys {
                let ran =
                    job.clone().once_for(&key.to_string()).run(async |_| Ok::<(), ()>(())).await.unwrap();
                assert!(matches!(ran, Ran::Here { .. }), "{ran:?}");
            }
        });
    };
    // The archive begins at 1,000 keys, and the companion then keeps about 50.
    fill(12..998);
    alternate(998..1008, 0, true);
    fill(1008..1100);
    alternate(1100..1160, 0, true);
    for shift in [0, 1] {
        for keys in [0..12, 995..1010, 1090..1115] {
            alternate(keys, shift, false);
        }
    }
}
