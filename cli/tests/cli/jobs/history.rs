//! `leasehold history`.

use leasehold::Name;
use serde_json::{Value, json};

use super::{assert_ends, ran};
use crate::support::World;

/// Stores these records, as another client could.
pub(super) async fn store(world: &World, records: impl IntoIterator<Item = (String, Value)>) {
    let client = leasehold::connect(&format!("sqlite:{}", world.path("locks.db").display())).await.unwrap();
    let store = client.engine().jobs().unwrap();
    for (name, runs) in records {
        let record = json!({ "version": 1, "runs": runs }).to_string();
        assert!(store.swap(&Name::new(&name).unwrap(), None, Some(&record)).await.unwrap());
    }
}

/// A run on 2026-01-01.
fn run(token: u64, end: Value) -> Value {
    let duration = (!end.is_null()).then_some(1500);
    json!({ "owner": "web1:7", "token": token, "start_ms": 1_767_225_600_000 + token % 10 * 1000, "duration_ms": duration, "end": end })
}

#[tokio::test]
async fn every_kind_of_end_is_printed_and_text_is_escaped() {
    let world = World::new();
    let mut odd = run(6, json!({ "exit": 0 }));
    (odd["owner"], odd["key"], odd["start_ms"]) =
        ("\u{1b}[2Jweb".into(), "a\u{202e}b".into(), u64::MAX.into());
    let ends =
        [json!("succeeded"), json!({ "exit": 3 }), json!({ "signal": 9 }), json!("lock-lost"), Value::Null];
    let runs = (1..).zip(ends).map(|(token, end)| run(token, end)).collect();
    store(&world, [("job".into(), runs), ("odd".into(), json!([odd]))]).await;
    let lines = [
        "history job",
        "history",
        "history --json",
        "history --max-age 1s -q",
        "run odd --once-for a\u{202e}b false",
    ];
    let all =
        lines.map(|line| format!("$ {}\n{}", line.escape_default(), ran(&world, line).all())).join("\n");
    insta::assert_snapshot!(all);
}

#[test]
fn max_age_needs_a_recent_success_of_every_job() {
    let world = World::new();
    assert_ends(ran(&world, "history"), 0, "no job has recorded runs");
    assert_ends(ran(&world, "history --max-age 25h"), 1, "no job has recorded runs");
    assert_ends(ran(&world, "history a --max-age 25h"), 1, "it has no recorded success");
    for command in ["true", "false"] {
        ran(&world, &format!("run a --record {command}"));
    }
    assert_ends(ran(&world, "history --max-age 1w"), 0, "");
    ran(&world, "run b --record false");
    assert_ends(ran(&world, "history a --max-age 25h"), 0, "");
    assert_ends(ran(&world, "history --max-age 25h --json"), 1, "`b` has not succeeded in the last 25 h");
    assert_ends(ran(&world, "history a --max-age 25h --engine sqlite:/dev/null/locks.db"), 69, "");
}

#[tokio::test]
async fn a_bad_record_stops_only_its_own_job_and_can_be_forgotten() {
    let world = World::new();
    let many = (0..250).map(|number| (format!("job/{number}"), json!([run(1, json!("succeeded"))])));
    let damaged = ("damaged".into(), json!([run(1, json!("\u{1b}[2J"))]));
    let ahead = ("ahead".into(), json!([run(leasehold::TOKEN_END - 1, Value::Null)]));
    store(&world, many.chain([damaged, ahead])).await;
    let listed = ran(&world, "history");
    assert_eq!(listed.out.lines().count(), 1 + 251, "{listed:?}");
    assert_ends(listed, 69, r"unknown variant `\u{1b}[2J`");
    for (name, code, message) in
        [("damaged", 69, "is damaged"), ("ahead", 64, "its start cannot be recorded")]
    {
        let job = format!("run {name} --record --at-least 1h echo ran");
        let refused = ran(&world, &job);
        assert_eq!(refused.out, "");
        assert_ends(refused, code, message);
        assert!(ran(&world, &format!("history --forget {name}")).out.starts_with("removed the record"));
        assert_ends(ran(&world, &format!("history --forget {name}")), 0, "has no record");
        assert_eq!(ran(&world, &job).out, "ran\n");
    }
    assert_ends(ran(&world, "history --forget"), 64, "<NAME>");
}

#[tokio::test]
async fn old_records_under_a_prefix_are_shown_and_removed_only_with_yes() {
    let world = World::new();
    let mut old = run(1, json!("succeeded"));
    (old["start_ms"], old["key"]) = (1000.into(), "mail".into());
    store(&world, ["order/1", "order/2", "order/busy", "other"].map(|name| (name.into(), json!([old]))))
        .await;
    ran(&world, "run order/new --once-for mail true");
    ran(&world, "run order/busy --at-least 1h true");
    let forget = "history --prefix order/ --forget-older-than 1d";
    let shown = ran(&world, forget);
    assert_eq!(shown.out, "order/1\norder/2\norder/busy\n");
    assert_ends(shown, 0, "their keys could then run again. Add `--yes`");
    assert_eq!(ran(&world, "run order/1 --once-for mail echo sent").out, "");

    let removed: Value = serde_json::from_str(&ran(&world, &format!("{forget} --yes --json")).out).unwrap();
    let report =
        |name, forgotten| json!({ "name": name, "last_run": "1970-01-01T00:00:02Z", "forgotten": forgotten });
    assert_eq!(
        removed,
        json!([report("order/1", true), report("order/2", true), report("order/busy", false)])
    );
    for (name, out) in [("order/1", "sent\n"), ("order/new", ""), ("other", "")] {
        assert_eq!(ran(&world, &format!("run {name} --once-for mail echo sent")).out, out, "{name}");
    }

    let damaged = ("order/damaged".into(), json!([run(1, json!("?"))]));
    store(&world, [damaged, ("order/3".into(), json!([old]))]).await;
    let removed = ran(&world, &format!("{forget} --yes"));
    assert_eq!(removed.out, "order/3\n");
    assert!(removed.all().contains("kept 1 job whose lock was busy"), "{removed:?}");
    assert_ends(removed, 69, "is damaged");
}

#[test]
fn an_age_without_a_unit_is_refused() {
    let world = World::new();
    ran(&world, "run order/1 --record true");
    let forget = |age| ran(&world, &format!("history --prefix order/ --yes --forget-older-than {age}"));
    for age in ["0", "90", "1.5", "' 90 '"] {
        assert_ends(forget(age), 64, "needs a unit; write `");
    }
    for age in ["9000s", "1h30m", "1w", "'90 days'"] {
        assert_ends(forget(age), 0, "has no job under `order/`");
    }
    assert_ends(forget("0s"), 0, "removed the records of 1 job");
}

#[tokio::test]
async fn a_job_that_still_runs_loses_only_its_old_keys() {
    let world = World::new();
    let mut old = run(1, json!("succeeded"));
    (old["start_ms"], old["key"]) = (1000.into(), "old".into());
    store(&world, [("events".into(), json!([old]))]).await;
    let call = |key| ran(&world, &format!("run events --once-for {key} echo ran")).out;
    assert_eq!([call("new"), call("newer")], ["ran\n"; 2]);
    let forget = "history --prefix events --forget-older-than 1d";
    assert_ends(ran(&world, forget), 0, "would remove 1 key of `events`");
    assert_eq!(call("old"), "");
    let removed = ran(&world, &format!("{forget} --yes"));
    assert_eq!(removed.out, "", "the output has only the jobs that are gone");
    assert_ends(removed, 0, "removed 1 key of `events`");
    assert_eq!(["old", "new", "newer"].map(call), ["ran\n", "", ""]);
}

#[test]
fn removing_old_records_needs_a_prefix_and_an_age() {
    let world = World::new();
    for (arguments, message) in [
        ("--forget-older-than 1d --yes", "--prefix"),
        ("--forget-older-than 1d --prefix= --yes", "a prefix that is not empty"),
        ("--prefix order/ --yes", "--forget-older-than"),
        ("order/ --forget-older-than 1d", "cannot be used with"),
        ("--prefix order/ --forget", "cannot be used with"),
    ] {
        assert_ends(ran(&world, &format!("history {arguments}")), 64, message);
    }
    assert_ends(
        ran(&world, "history --prefix order/ --forget-older-than 1d --yes"),
        0,
        "has no job under `order/`",
    );
}
