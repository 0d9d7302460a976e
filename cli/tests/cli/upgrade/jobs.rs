//! Both versions on the same job records.

use serde_json::{Value, json};

use super::fleet::{Fleet, MUTEX, ORDERS, Version};

/// If the release has jobs, each version continues the other's job record.
pub(super) fn share_runs(fleet: &Fleet) {
    if !matches!(fleet.commit, "7a9a257" | "05e0205") {
        ORDERS.into_iter().for_each(|order| continues_record(fleet, order));
    }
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
        (&["--once-for", "final", "--at-most-once"], 4, 0),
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

/// Schedules, attempts and older keys survive the writes of a release that knows none of them.
pub(super) fn share_companions(mut fleet: Fleet, url: &str) {
    fleet.urls = [url; 2].map(str::to_owned);
    let (old, new) = (Version::Released, Version::Current);
    let runs = |version, name, options: &[&str]| {
        let ended = fleet.run(version, name, options, "echo ran").end();
        assert_eq!(ended.code(), 0, "{ended:?}");
        ended.out == "ran\n"
    };
    let (schedule, period) = (["--schedule", "0 12 29 2 *"], ["--once-per", "1w"]);
    assert!(runs(old, "first", &period) && !runs(new, "first", &schedule));
    assert!(runs(new, "second", &schedule) && !runs(old, "second", &period));
    assert!(runs(old, "second", &["--record"]) && !runs(new, "second", &schedule));
    assert_eq!(fleet.json(new, &["history", "second", "--json"])["schedule"]["expression"], schedule[1]);

    let key = |version, key: usize| runs(version, "keys", &["--once-for", &key.to_string()]);
    assert!((0..56).all(|nth| key([new, old][nth % 2], nth)));
    assert!((0..8).all(|nth| !key(new, nth)) && !key(old, 54));
    assert_eq!(fleet.start(old, &["history", "--max-age", "1h"]).end().code(), 0);
    assert_eq!(fleet.start(old, &["history", "--forget", "keys"]).end().code(), 0);
    assert!(key(old, 0) && key(new, 1) && key(new, 2), "a forgotten key has come back");

    let limited = ["--once-for", "v1", "--attempts", "2"];
    for (version, options, code) in [(new, &limited[..], 3), (old, &limited[..2], 3), (new, &limited[..], 64)]
    {
        assert_eq!(fleet.run(version, "failing", options, "exit 3").end().code(), code);
    }
}
