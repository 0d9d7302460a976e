//! `--metrics` and `--metrics-file`.
#![cfg(feature = "metrics")]

mod alerts;
mod monitoring;
mod probes;

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use leasehold_testkit::events::until;
use leasehold_testkit::prometheus::Endpoint;
use nix::sys::signal::Signal;

use crate::support::{Running, World};

const EXIT_CODE: &str = "leasehold_run_last_exit_code";
const LOST: &str = "leasehold_lost_total";
const SUCCESS: &str = "leasehold_run_last_success_timestamp_seconds";

/// The value of the first series that has all these parts.
fn value(metrics: &str, parts: &[&str]) -> Option<u64> {
    let mut series = metrics.lines().filter(|line| !line.starts_with('#'));
    series.find(|line| parts.iter().all(|part| line.contains(part)))?.rsplit(' ').next()?.parse().ok()
}

fn waits(metrics: &str, outcome: &str) -> Option<u64> {
    value(metrics, &["leasehold_wait_duration_seconds_count", outcome])
}

#[test]
fn a_run_serves_metrics_and_still_forwards_signals() {
    let (world, endpoint) = (World::new(), Endpoint::reserve().unwrap());
    let (mut steps, _never) = (world.fifo("steps"), world.fifo("never"));
    let address = endpoint.addr().to_string();
    let script = "exec 3<> never; trap 'kill $!; exit 7' TERM; cat <&3 & ls -l /proc/$$/fd > fds; echo up > steps; wait";
    let running = world.run(&["--metrics", &address, "--metrics-group", r#"say "x""#, r#"say "x""#], script);
    steps.line();
    let metrics = endpoint.scrape().unwrap();
    assert!(metrics.contains(r#"leasehold_holds{engine="sqlite",group="say \"x\""} 1"#), "{metrics}");
    assert_eq!(value(&metrics, &["wait_duration_seconds_bucket", "acquired", "+Inf"]), Some(1), "{metrics}");
    // The test's own environment may pass sockets on.
    let (descriptors, usual) = (world.read("fds"), world.run(&["other"], "ls -l /proc/$$/fd").end().out);
    assert!(descriptors.contains("never"), "{descriptors}");
    assert_eq!(descriptors.matches("socket:").count(), usual.matches("socket:").count(), "{descriptors}");
    running.signal(Signal::SIGTERM);
    assert_eq!(running.end().code(), 7);
}

#[test]
fn the_textfile_has_the_result_of_every_run_and_the_last_success() {
    let world = World::new();
    let run = |options: &[&str], script| {
        let code =
            world.run(&[&["--metrics-file", "job.prom", "jobs/a"], options].concat(), script).end().code();
        let metrics = world.read("job.prom");
        assert_eq!(
            value(&metrics, &[EXIT_CODE, r#"{textfile="job"}"#]),
            u64::try_from(code).ok(),
            "{metrics}"
        );
        (code, metrics)
    };
    let (code, metrics) = run(&["--metrics-group", "jobs/*"], "exit 3");
    assert_eq!((code, value(&metrics, &[SUCCESS])), (3, None));
    assert!(!metrics.contains("_age_seconds"), "{metrics}");
    let labels = [r#"group="jobs/*""#, r#"textfile="job""#];
    assert_eq!(value(&metrics, &["hold_duration_seconds_count", "released", labels[0], labels[1]]), Some(1));

    let success = value(&run(&[], "true").1, &[SUCCESS]).unwrap();
    fs::write(world.path("job.prom"), world.read("job.prom").replace(&success.to_string(), "1000")).unwrap();
    let (code, metrics) = run(&["--engine-file", "missing"], "true");
    assert_eq!((code, value(&metrics, &[SUCCESS])), (64, Some(1000)));

    assert_eq!(fs::metadata(world.path("job.prom")).unwrap().permissions().mode() & 0o777, 0o644);
    let files = fs::read_dir(world.path("")).unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(files.filter(|path| path.extension().is_some_and(|extension| extension == "tmp")).count(), 0);
}

#[test]
fn a_skipped_start_changes_nothing_in_the_textfile_of_a_real_run() {
    let world = World::new();
    let job = |options: &[&str], script| {
        world.run(&[&["job", "--metrics-file", "job.prom"], options].concat(), script)
    };
    assert_eq!(job(&["--once-per", "1d", "--at-most-once", "--at-least", "1h"], "exit 3").end().code(), 3);
    let real = world.read("job.prom");
    assert_eq!([value(&real, &[EXIT_CODE]), waits(&real, "acquired")], [Some(3), Some(1)]);
    // The last one waits past an update of the file.
    for (options, code) in
        [(&["-n", "-E", "0"][..], 0), (&["--once-per", "1d"], 0), (&["--wait", "700ms"], 75)]
    {
        assert_eq!((job(options, "true").end().code(), world.read("job.prom")), (code, real.clone()));
    }

    fs::remove_file(world.path("job.prom")).unwrap();
    assert_eq!(job(&["-n"], "true").end().code(), 75);
    let first = world.read("job.prom");
    assert_eq!(
        [value(&first, &[EXIT_CODE]), waits(&first, "busy"), value(&first, &[SUCCESS])],
        [Some(75), Some(1), None]
    );
}

#[test]
#[ignore = "long: needs user namespaces"]
fn a_full_disk_under_the_textfile_does_not_stop_a_job_on_sqlite() {
    for fill in ["cat /dev/zero > disk/fill", "for i in $(seq 30); do touch disk/$i; done"] {
        let world = World::new();
        let job = r#""$0" run job --metrics-file disk/job.prom"#;
        let script = format!(
            "mkdir disk; mount -t tmpfs -o size=1m,nr_inodes=30 none disk
            {job} true || exit; {fill} 2> /dev/null; {job} -c 'rm disk/*; exit 3'; cat disk/job.prom"
        );
        let mut unshare = Command::new("unshare");
        world.at_home(unshare.args(["-Urm", "sh", "-c", &script, env!("CARGO_BIN_EXE_leasehold")]));
        let ended = Running::start(unshare).end();
        assert!(
            ended.err.contains("its disk is full") && value(&ended.out, &[EXIT_CODE]) == Some(3),
            "{ended:?}"
        );
    }
}

#[tokio::test]
async fn the_textfile_is_updated_during_a_run_and_after_a_signal() {
    let world = World::new();
    let _never = world.fifo("never");
    let running = world.run(&["--metrics-file", "job.prom", "job"], "read go < never");
    let read = |name| value(&world.read("job.prom"), &[name]);
    until("the file shows the hold", async || read("leasehold_holds") == Some(1)).await;
    assert_eq!(read(EXIT_CODE), None);
    running.signal(Signal::SIGTERM);
    assert_eq!(running.end().code(), 143);
    assert_eq!([read(EXIT_CODE), read("leasehold_holds")], [Some(143), Some(0)]);
}

#[test]
#[ignore = "long: the loss is noticed at the next renewal"]
fn a_lock_lost_on_sqlite_is_counted_and_logged_with_its_reason() {
    let world = World::new();
    let (mut steps, _never) = (world.fifo("steps"), world.fifo("never"));
    let running = world.run(&["-v", "--metrics-file", "job.prom", "job"], "echo up > steps; read go < never");
    steps.line();
    assert_eq!(world.ran(&["unlock", "--force", "job"]).code(), 0);
    let ended = running.end();
    assert!(
        ended.err.lines().any(|line| line.contains("lost `job` after") && line.contains("no longer has")),
        "{ended:?}"
    );
    let metrics = world.read("job.prom");
    let values = [EXIT_CODE, LOST, "leasehold_holds"].map(|name| value(&metrics, &[name]));
    assert_eq!(values, [76, 1, 0].map(Some), "{metrics}");
}

#[test]
fn a_loss_outlasts_the_run_until_it_is_scraped_and_stays_in_the_textfile() {
    let (world, endpoint) = (World::new(), Endpoint::reserve().unwrap());
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let address = endpoint.addr().to_string();
    let lose = &mut || {
        let options = ["--ttl", "1h", "--metrics", &address, "--metrics-file", "job.prom", "job"];
        let mut running = world.run(&options, "echo up > steps; read go < gate");
        steps.line();
        assert_eq!(value(&endpoint.scrape().unwrap(), &[LOST]), Some(0));
        assert_eq!(world.ran(&["unlock", "--force", "job"]).code(), 0);
        gate.say("go");
        running.says("for a scrape of `--metrics` to show the loss");
        running
    };
    let running = lose();
    let metrics = endpoint.scrape().unwrap();
    assert_eq!(value(&metrics, &[LOST]), Some(1), "{metrics}");
    assert!(value(&metrics, &["leasehold_last_loss_timestamp_seconds"]) > Some(0), "{metrics}");
    assert_eq!(running.end().code(), 76);

    let running = lose();
    running.signal(Signal::SIGTERM);
    assert_eq!(running.end().code(), 76);
    assert_eq!(world.ran(&["run", "--metrics-file", "job.prom", "job", "true"]).code(), 0);
    assert_eq!(value(&world.read("job.prom"), &[LOST]), Some(2));
}

#[test]
fn bad_options_are_refused_before_the_lock_is_taken() {
    let world = World::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().to_string();
    let _fifo = world.fifo("fifo.prom");
    let many = [&["--metrics-file", "job.prom"][..], &["--metrics-group=a"; 101]].concat();
    for (options, code, message) in [
        (&["--metrics", taken.as_str()][..], 64, "give `--metrics` a free port"),
        (&["--metrics", "9464"], 64, "such as 127.0.0.1:9464"),
        (&["--metrics-file", "job.txt"], 64, "reads only .prom files"),
        (&["--metrics-file", "missing/job.prom"], 73, "No such file or directory"),
        (&["--metrics-file", "fifo.prom"], 73, "it is not a regular file"),
        (&["--metrics-group", "a"], 64, "--metrics-file"),
        (&["--metrics-file", "job.prom", "--metrics-group", "**/a"], 64, "put `**` last"),
        (&many, 64, "more than 100 metric groups"),
    ] {
        let ended = world.run(&[options, &["job"]].concat(), "true").end();
        assert!(ended.code() == code && ended.err.contains(message), "{options:?}: {ended:?}");
    }
    assert!(!world.path("locks.db").exists());
}
