//! `--schedule`, `--attempts`, and the warnings of jobs.

use leasehold::Clock;
use leasehold::clock::BootClock;
use serde_json::{Value, json};

use super::history::store;
use super::{assert_ends, ran};
use crate::support::{Ended, Running, World};

/// Its occurrence hardly ever changes during a test.
const LEAP_DAY: &str = "--schedule '0 12 29 2 *'";

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn the_command_the_history_and_the_textfile_get_the_scheduled_times() {
    let world = World::new();
    let job = format!(
        "run shop/job {LEAP_DAY} --timezone Asia/Tokyo --metrics-file job.prom printenv LEASEHOLD_SCHEDULED_TIME"
    );
    assert!(ran(&world, &job).out.ends_with("-02-29T03:00:00Z\n"));
    assert_ends(ran(&world, &job), 0, "was already run");
    assert_ends(ran(&world, "run other --record false"), 1, "");
    for selection in ["shop/", "--prefix sh"] {
        assert_ends(ran(&world, &format!("history {selection} --max-age 1h")), 0, "");
    }
    assert_ends(ran(&world, "history none/ --max-age 1h"), 1, "no job under `none/`");
    let jobs: Vec<Value> = serde_json::from_str(&ran(&world, "history shop/ --json").out).unwrap();
    let [job] = &jobs[..] else { panic!("{jobs:?}") };
    let due = job["runs"][0]["scheduled"].as_str().unwrap();
    assert!(due.ends_with("-02-29T03:00:00Z") && ran(&world, "history shop/job").out.contains(due), "{job}");
    let next = job["schedule"]["next_due"].as_str().unwrap();
    assert!(next.ends_with("-02-29T03:00:00Z") && job["schedule"]["overdue"] == false, "{job}");
    assert!(ran(&world, "history").out.contains(&format!("Asia/Tokyo  {next}")));
    let next =
        humantime::parse_rfc3339(next).unwrap().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    let file = world.read("job.prom");
    let gauge = file.lines().find(|line| line.starts_with("leasehold_run_next_success")).unwrap();
    assert!(gauge.rsplit(' ').next().unwrap().parse::<u64>().unwrap() >= next, "{gauge}");
}

#[test]
fn the_default_zone_is_the_hosts() {
    for (zone, code, text) in [
        ("America/Lima", 0, "T17:00"),
        ("UTC0", 0, "T12:00"),
        ("XYZ-3", 64, "--timezone"),
        ("No/Where", 64, "unknown"),
    ] {
        let world = World::new();
        let mut command = world.leasehold(&[
            "run",
            "job",
            "--schedule",
            "0 12 * * *",
            "--polling",
            "printenv",
            "LEASEHOLD_SCHEDULED_TIME",
        ]);
        command.env("TZ", zone);
        let ended = Running::start(command).end();
        assert!(ended.code() == code && ended.all().contains(text), "{zone}: {ended:?}");
    }
}

#[test]
fn concurrent_callers_start_a_failing_job_only_as_often_as_allowed() {
    let world = World::new();
    assert_ends(ran(&world, "run job --once-for v1 --attempts 2 ./missing"), 127, "");
    let callers =
        [(); 6].map(|()| world.run(&["-q", "job", "--once-for", "v1", "--attempts", "2"], "exit 3"));
    let (started, refused): (Vec<_>, Vec<_>) =
        callers.into_iter().map(Running::end).partition(|ended| ended.code() == 3);
    assert_eq!(started.len(), 2);
    refused.into_iter().for_each(|ended| assert_ends(ended, 64, "has used 2 of 2 attempts"));
}

#[tokio::test]
async fn a_run_that_replaces_the_next_one_warns_even_if_quiet() {
    const HOUR: u64 = 3_600_000;
    let (world, start) = (World::new(), BootClock.wall_micros() / 1000 - 13 * HOUR);
    let run = json!({"owner": "a:1", "token": 1, "start_ms": start, "end": "failed", "period_ms": 24 * HOUR, "until_ms": start + 12 * HOUR});
    store(&world, [("job".into(), json!([run]))]).await;
    assert_ends(ran(&world, "run -q job --once-per 1d true"), 0, "replaces the next one");
}

#[test]
fn bad_schedules_are_refused_with_the_remedy() {
    let world = World::new();
    for (options, message) in [
        ("--schedule ''", "expected 5 or 6 fields"),
        ("--schedule '0 0 0 * * * 2030'", "expected 5 or 6 fields"),
        ("--schedule '0 24 * * *'", "such as '0 20 * * 1-5'"),
        ("--schedule '*/0 * * * *'", "is invalid"),
        ("--schedule '0 0 * * é'", "ASCII"),
        ("--schedule '0 0 30 2 *'", "never due"),
        ("--schedule @often", "no such macro"),
        ("--schedule '0 0 0 L-3 * *'", "is invalid"),
        ("--schedule '@every 1h'", "--once-per"),
        ("--schedule @daily --timezone Berlin", "such as Europe/Berlin"),
        ("--schedule 'TZ=UTC @daily' --timezone Asia/Tokyo", "two time zones"),
        ("--schedule @daily --once-per 1d", "keep one"),
        ("--timezone UTC", "--schedule"),
        ("--attempts 2", "needs an occurrence"),
        ("--once-for a --attempts 0", "1..=1000"),
        ("--once-for a --attempts 2 --at-most-once", "cannot be used with"),
    ] {
        assert_ends(ran(&world, &format!("run job {options} true")), 64, message);
    }
    assert_ends(ran(&world, &format!("run {} {LEAP_DAY} true", "x".repeat(242))), 64, "at most 241 bytes");
}

#[test]
fn a_zone_variable_that_changes_the_times_warns_at_the_first_run() {
    let has_system_zone = std::path::Path::new("/etc/localtime").exists();
    for (variable, schedule, warns) in [
        ("CRON_TZ", "* 3 * * *", true),
        ("TZ", "0 3 * * *", has_system_zone),
        ("CRON_TZ", "*/5 * * * *", false),
        ("TZ", "CRON_TZ=UTC 0 3 * * *", false),
    ] {
        let world = World::new();
        let mut command = world.leasehold(&["run", "-q", "job", "--schedule", schedule, "--polling", "true"]);
        command.env(variable, "Pacific/Chatham");
        let ended = Running::start(command).end();
        assert_eq!(
            (ended.code(), ended.err.contains("`--timezone Pacific/Chatham`")),
            (0, warns),
            "{ended:?}"
        );
    }
}

/// Runs a job without a zone of its own, and with these variables.
fn ran_with(world: &World, variables: &[(&str, &str)], options: &[&str]) -> Ended {
    let mut command = world.leasehold(&["run", "-q", "job"]);
    command.args(options).args(["echo", "ran"]).envs(variables.iter().copied());
    Running::start(command).end()
}

/// A daily schedule whose time, in UTC, is the current minute.
fn due_now() -> String {
    let minutes = BootClock.wall_micros() / 60_000_000;
    format!("{} {} * * *", minutes % 60, minutes / 60 % 24)
}

#[test]
fn a_call_that_is_on_time_only_in_cron_tz_needs_a_zone() {
    let (schedule, late) = (due_now(), [("TZ", "Asia/Tokyo"), ("CRON_TZ", "UTC")]);
    let refused = ran_with(&World::new(), &late, &["--schedule", &schedule]);
    assert_eq!(refused.out, "");
    assert_ends(refused, 64, "on time in UTC, the zone of the variable CRON_TZ");
    for (variables, options) in [
        (late, &[&schedule, "--timezone", "UTC"][..]),
        (late, &[&schedule, "--timezone", "Asia/Tokyo"]),
        (late, &[&schedule, "--polling"]),
        // A cron that ignores the variable.
        ([("TZ", "UTC"), ("CRON_TZ", "Asia/Tokyo")], &[&schedule]),
    ] {
        let ended = ran_with(&World::new(), &variables, &[&["--schedule"], options].concat());
        assert_eq!((ended.code(), &*ended.out), (0, "ran\n"), "{variables:?} {options:?}: {ended:?}");
    }
}

#[test]
fn a_call_that_is_late_in_tz_and_on_time_on_the_host_needs_a_zone() {
    let date = |zone: Option<&str>, format: &str| {
        let mut date = std::process::Command::new("date");
        let out =
            date.env_remove("TZ").envs(zone.map(|zone| ("TZ", zone))).arg(format).output().unwrap().stdout;
        String::from_utf8(out).unwrap()
    };
    // This zone is several hours away from that of the host.
    let zone = if date(None, "+%z").starts_with('-') { "Etc/GMT-5" } else { "Etc/GMT+5" };
    let (on_host, in_zone) = (date(None, "+%-M %-H * * *"), date(Some(zone), "+%-M %-H * * *"));
    let wildcard = format!("*/60 {on_host}");
    let late_in_both = format!("0 {} * * *", (date(None, "+%-H").trim().parse::<u8>().unwrap() + 22) % 24);
    for (variables, options, code) in [
        (&[("TZ", zone)][..], &[&*on_host][..], 64),
        (&[("TZ", zone)], &[&wildcard], 64),
        (&[("TZ", zone), ("CRON_TZ", zone)], &[&on_host], 64),
        (&[("TZ", zone)], &[&on_host, "--polling"], 0),
        (&[("TZ", zone)], &[&on_host, "--timezone", zone], 0),
        (&[("TZ", zone)], &[&in_zone], 0),
        (&[("TZ", zone)], &[&late_in_both], 0),
    ] {
        let ended = ran_with(&World::new(), variables, &[&["--schedule"], options].concat());
        assert_eq!(ended.out.is_empty(), code == 64, "{options:?}: {ended:?}");
        assert_ends(
            ended,
            code,
            if code == 64 { "which cron follows instead of the variable TZ" } else { "" },
        );
    }
}

#[tokio::test]
async fn a_host_in_a_second_zone_is_asked_for_one() {
    const DAY: u64 = 86_400_000;
    let (world, schedule) = (World::new(), due_now());
    let minute: u64 = schedule.split_once(' ').unwrap().0.parse().unwrap();
    let now = BootClock.wall_micros() / 60_000_000;
    let local = (now - (now + 60 - minute) % 60) * 60_000;
    let due = local - 9 * 3_600_000;
    let run = json!({
        "owner": "tokyo:1", "token": 1, "start_ms": due, "end": "succeeded", "period_ms": DAY, "until_ms": due + DAY - 60_000,
        "due_ms": due, "local": { "zone": "Asia/Tokyo", "ms": local },
    });
    store(&world, [("job".into(), json!([run]))]).await;
    let refused = ran_with(&world, &[("TZ", "UTC")], &["--schedule", &schedule]);
    assert_eq!(refused.out, "");
    assert_ends(refused, 64, "as with `--timezone Asia/Tokyo`");
    let skipped = ran_with(&world, &[("TZ", "UTC")], &["--schedule", &schedule, "--timezone", "Asia/Tokyo"]);
    assert_eq!((skipped.code(), &*skipped.out), (0, ""), "{skipped:?}");
}

#[test]
fn a_covered_zone_file_changes_no_alias_of_utc_and_otherwise_warns() {
    // TZif version 1, without transitions and with one offset of eight hours.
    let numbers = [0_u32, 0, 0, 0, 1, 4, 8 * 3600].map(u32::to_be_bytes);
    let file = [&b"TZif"[..], &[0; 16], numbers.as_flattened(), b"\0\0CST\0"].concat();
    for (zone, time, warns) in
        [("Etc/UTC", "T12:00", false), ("Zulu", "T12:00", false), ("Japan", "T04:00", true)]
    {
        let world = World::new();
        std::fs::create_dir_all(world.path("zones/Etc")).unwrap();
        std::fs::write(world.path("zones").join(zone), &file).unwrap();
        let mut command = world.leasehold(&["run", "job", "--schedule", "0 12 * * *", "--timezone", zone]);
        command.args(["printenv", "LEASEHOLD_SCHEDULED_TIME"]).env("TZDIR", world.path("zones"));
        let ended = Running::start(command).end();
        assert!(
            ended.out.contains(time) && ended.err.contains("unexpected rules") == warns,
            "{zone}: {ended:?}"
        );
    }
}
