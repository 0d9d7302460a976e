//! `run --once-per`, `--once-for` and `--record`.

mod history;
mod periods;
mod schedules;
mod skips;
mod stops;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;

use leasehold::Clock;
use leasehold::clock::BootClock;
use leasehold_testkit::events::{SECOND, until};
use leasehold_testkit::redis::{Kind, Redis, Servers};
use nix::sys::signal::{Signal, killpg};
use serde_json::Value;

use crate::support::{Ended, Fifo, Running, World};

/// Runs `leasehold` with this line, which is split as a shell would.
pub(crate) fn ran(world: &World, line: &str) -> Ended {
    let mut command = world.leasehold(&[]);
    command.args(shlex::split(line).unwrap()).env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
    Running::start(command).end()
}

#[track_caller]
pub(crate) fn assert_ends(ended: Ended, code: i32, message: &str) {
    assert!(ended.code() == code && ended.err.contains(message), "expected {code}, `{message}`: {ended:?}");
}

/// The runs in the output of `history NAME --json`, oldest first.
fn runs_in(ended: &Ended) -> Vec<Value> {
    let job: Value = serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{ended:?}"));
    job["runs"].as_array().unwrap().iter().rev().cloned().collect()
}

/// How the runs of `job` have ended, oldest first.
fn results(world: &World) -> Vec<String> {
    let result = |run: &Value| match (run["exit_code"].as_i64(), run["signal"].as_i64()) {
        (Some(code), _) => format!("exit {code}"),
        (_, Some(signal)) => format!("signal {signal}"),
        _ => run["outcome"].as_str().unwrap().to_owned(),
    };
    runs_in(&ran(world, "history job --json")).iter().map(result).collect()
}

/// A world whose commands can be held at a gate.
struct Gated {
    world: World,
    steps: Fifo,
    gate: Fifo,
}

impl Gated {
    fn new() -> Self {
        let world = World::new();
        Self { steps: world.fifo("steps"), gate: world.fifo("gate"), world }
    }

    /// Returns once the command runs. It exits with the code that is written to the gate.
    fn start(&mut self, options: &str) -> Running {
        let options: Vec<_> = options.split(' ').collect();
        let running = self.world.run(&options, "echo in > steps; read code < gate; exit $code");
        assert_eq!(self.steps.line(), "in");
        running
    }

    /// Returns once the caller waits for the lock. Its command adds a line to `ran`.
    fn wait(&self, options: &str) -> Running {
        let options: Vec<_> = ["-v"].into_iter().chain(options.split(' ')).collect();
        let mut waiter = self.world.run(&options, "echo >> ran");
        waiter.says("queued for");
        waiter
    }
}

#[test]
fn an_occurrence_is_retried_until_it_succeeds_and_then_skipped() {
    let world = World::new();
    assert_ends(ran(&world, "run job --once-per 1w -c 'exit 3'"), 3, "");
    assert_ends(ran(&world, "run job --once-per 1w ./missing"), 127, "was not found");
    assert_ends(ran(&world, "run job --once-per 1w -c 'kill -USR1 $$'"), 138, "");
    assert_eq!(ran(&world, "run job --once-per 1w echo sesame").out, "sesame\n");
    let owner = runs_in(&ran(&world, "history job --json"))[3]["owner"].as_str().unwrap().to_owned();
    assert_ends(
        ran(&world, "run job --once-per 1w -n -E 9 false"),
        0,
        &format!("already run by {owner} at 2"),
    );
    assert_eq!(ran(&world, "run job --once-per 1w -q false").all(), "exit code 0\n--- stdout\n--- stderr\n");
    assert_ends(ran(&world, "run job --record -c 'exit 4'"), 4, "");
    assert_eq!(results(&world), ["exit 3", "exit 127", "signal 10", "exit 0", "exit 4"]);
    let stored = ["locks.db", "locks.db-wal"].map(|file| fs::read(world.path(file)).unwrap_or_default());
    assert!(!String::from_utf8_lossy(&stored.concat()).contains("sesame"));
}

#[test]
fn each_key_runs_once_and_a_command_that_cannot_start_does_not_use_it_up() {
    let world = World::new();
    fs::write(world.path("text"), "").unwrap();
    fs::write(world.path("script"), "#!/bin/sh\r\ntrue\r\n").unwrap();
    fs::set_permissions(world.path("script"), fs::Permissions::from_mode(0o755)).unwrap();
    for (key, command, code, message) in [
        ("v1", "no-such-program", 127, "was not found"),
        ("v1", "./script", 127, "interpreter"),
        ("v1", "./text", 126, "cannot be executed"),
        ("v1", "/", 126, "cannot be executed"),
        ("v1", "false", 1, ""),
        ("v2", "true", 0, ""),
        ("v1", "true", 64, "(exit 1), and at-most-once allows no second start"),
        ("v2", "no-such-program", 0, "`job` for `v2` was already run"),
    ] {
        assert_ends(
            ran(&world, &format!("run job --once-for {key} --at-most-once {command}")),
            code,
            message,
        );
    }
    assert_eq!(results(&world), ["exit 1", "exit 0"]);
}

#[test]
fn a_call_for_a_key_succeeds_only_once_a_run_has() {
    for (flag, end, code) in [("", "0", 0), (" --at-most-once", "0", 0), (" --at-most-once", "3", 64)] {
        let (mut gated, job) = (Gated::new(), format!("job --once-for k{flag}"));
        let holder = gated.start(&job);
        let waiter = gated.wait(&job);
        for (options, code, message) in [
            ("-n", 75, "is busy"),
            ("-w 10ms", 75, "is busy"),
            ("-n -E 9", 9, "is busy"),
            ("-n -E 0", 0, "skipping"),
        ] {
            assert_ends(ran(&gated.world, &format!("run {job} {options} false")), code, message);
        }
        gated.gate.say(end);
        holder.end();
        assert_eq!((waiter.end().code(), &*gated.world.read("ran")), (code, ""));
        assert_ends(ran(&gated.world, "run job --once-for k -n -E 0 false"), code, "");
    }
}

#[test]
fn a_waiter_takes_over_a_run_whose_process_died() {
    let mut gated = Gated::new();
    let holder = gated.start("job --once-per 1d");
    let waiters = [(); 2].map(|()| gated.wait("job --once-per 1d"));
    let world = &gated.world;
    assert_eq!(results(world), ["running"]);
    assert_ends(ran(world, "run job --once-per 1d -n false"), 0, "is being run by");
    assert_ends(ran(world, "run job --once-per 1d --wait 10ms false"), 0, "is being run by");
    assert_ends(ran(world, "run job --record -n false"), 75, "is busy");
    holder.signal(Signal::SIGKILL);
    assert_eq!(waiters.map(|waiter| waiter.end().code()), [0, 0]);
    assert_eq!((world.read("ran").len(), results(world)), (1, vec!["no-end".into(), "exit 0".into()]));
}

#[test]
fn a_dead_run_is_not_repeated_at_most_once_and_does_not_excuse_a_busy_lock() {
    let mut gated = Gated::new();
    for options in ["job --once-for a --at-most-once", "job --once-for b"] {
        let holder = gated.start(options);
        holder.signal(Signal::SIGKILL);
        holder.end();
    }
    let _holder = gated.start("job --once-for c");
    assert_ends(ran(&gated.world, "run job --once-for a false"), 64, "(no end recorded)");
    let busy = ["b", "d"].map(|key| gated.world.run(&["job", "-n", "--once-for", key], "false"));
    busy.into_iter().for_each(|caller| assert_ends(caller.end(), 75, "is busy"));
}

#[tokio::test]
async fn the_start_of_the_process_decides_its_occurrence() {
    let world = World::new();
    let url = world.fifo("url");
    // This caller starts first, and reads its engine's URL only after the next occurrence has begun.
    let early = world.run(&["job", "--once-per", "1s", "--engine-file", "url"], "false");
    let descriptors = format!("/proc/{}/fd", early.pid());
    let is_reading =
        |entry: fs::DirEntry| fs::read_link(entry.path()).is_ok_and(|path| path.ends_with("url"));
    until("it opens the file", async || fs::read_dir(&descriptors).unwrap().flatten().any(is_reading)).await;
    assert_ends(ran(&world, "run job --once-per 1s true"), 0, "");
    BootClock.sleep_until(BootClock.now() + SECOND).await;
    url.say(&format!("sqlite:{}", world.path("locks.db").display()));
    drop(url);
    assert_ends(early.end(), 0, "already run");
    assert_ends(ran(&world, "run job --once-per 1s false"), 1, "");
}

#[test]
fn a_minimum_hold_keeps_no_caller_of_a_settled_occurrence_waiting() {
    let mut gated = Gated::new();
    let holder = gated.start("job --once-per 1d --at-least 23h --at-most 2h");
    let waiter = gated.wait("job --once-per 1d --at-least 23h");
    gated.gate.say("0");
    assert_eq!(holder.end().code(), 0);
    assert_ends(waiter.end(), 0, "already run");
    let world = &gated.world;
    assert_ends(ran(world, "run job -n true"), 75, "is busy");
    assert!(ran(world, "show job").out.lines().nth(1).unwrap().starts_with("minimum hold until "));
    assert!(ran(world, "unlock job").out.contains("is already ending; the lock is free within"));
}

#[test]
fn signals_and_lost_locks_are_recorded() {
    let mut gated = Gated::new();
    let holder = gated.start("job --record");
    holder.signal(Signal::SIGTERM);
    assert_eq!(holder.end().code(), 143);

    let holder = gated.start("job --record");
    killpg(holder.pid(), Signal::SIGINT).unwrap();
    assert_eq!(holder.end().status.signal(), Some(2));

    let holder = gated.start("job --record --ttl 1h");
    assert_eq!(ran(&gated.world, "unlock --force job").code(), 0);
    gated.gate.say("0");
    assert_ends(holder.end(), 76, "was lost");

    let holder = gated.start("job --record --at-most 3s --grace 0s --at-least 1h");
    assert_ends(holder.end(), 76, "`--at-most` limit");
    assert_eq!(results(&gated.world), ["signal 15", "signal 2", "lock-lost", "lock-lost"]);
    let table = ran(&gated.world, "history job").out;
    let rows: Vec<_> = table.lines().collect();
    assert!(rows[1].ends_with("time limit of 3s") && rows[2].ends_with("lock lost"), "{table}");
    assert_ends(ran(&gated.world, "run job -n true"), 75, "is busy");
}

#[test]
fn a_paused_holder_does_not_overwrite_a_later_run() {
    let mut gated = Gated::new();
    let paused = gated.start("job --once-per 1d --ttl 1h");
    paused.signal(Signal::SIGSTOP);
    assert_eq!(ran(&gated.world, "unlock --force job").code(), 0);
    assert_ends(ran(&gated.world, "run job --once-per 1d true"), 0, "");
    gated.gate.say("5");
    paused.signal(Signal::SIGCONT);
    assert_ends(paused.end(), 76, "was not recorded: a later run has started");
    assert_eq!(results(&gated.world), ["no-end", "exit 0"]);
}

#[test]
fn the_exit_code_stands_if_the_end_cannot_be_recorded() {
    let world = World::new();
    let forget = r#"run job --record -c '"$LEASEHOLD" history --forget job; exit"#;
    assert_ends(ran(&world, &format!("{forget} 7'")), 7, "(exit 7) was not recorded");
    assert_ends(ran(&world, &format!("-q {forget} 0'")), 0, "so the job may run again");
}

#[test]
fn jobs_nest_and_follow_routes() {
    let world = World::new();
    let config = "engines = { a.url = 'sqlite:a.db', b.url = 'sqlite:b.db' }\n\
                  routes = [{ pattern = 'job', engine = 'a' }, { pattern = '**', engine = 'b' }]";
    fs::write(world.path("jobs.toml"), config).unwrap();
    let outer = r#"--config jobs.toml run job --record -c '"$LEASEHOLD" run inner --once-for 1 --permits 1/1 echo in'"#;
    assert_eq!([(); 2].map(|()| ran(&world, outer).out), ["in\n", ""]);
    assert_eq!(runs_in(&ran(&world, "--engine sqlite:a.db history job --json")).len(), 2);
    assert_eq!(ran(&world, "--config jobs.toml history").out.lines().count(), 3);
}

#[test]
fn senseless_options_are_refused_before_connecting() {
    let world = World::new();
    for (options, remedy) in [
        ("--once-per 1d --shared", "remove `--shared`"),
        ("--record --permits 1/2", "remove `--permits`"),
        ("--once-per 1d --once-for a", "keep one"),
        ("--record --at-most-once", "add `--once-per PERIOD`"),
        ("--finishes-on-stop", "needs a job"),
        ("--once-per 1d --polling", "--schedule"),
        ("--once-per 1M", "write `mo`"),
        ("--once-for ''", "use a date"),
    ] {
        assert_ends(ran(&world, &format!("run job {options} true")), 64, remedy);
    }
    assert!(!world.path("locks.db").exists());
}

#[test]
#[ignore = "needs redis"]
fn redlock_refuses_jobs_and_only_the_caller_that_runs_is_warned_of_a_volatile_redis() {
    let (world, servers) = (World::new(), Servers::start(Kind::Five, &Redis::builder()).unwrap());
    for line in ["run job --record touch ran", "history"] {
        assert_ends(
            ran(&world, &format!("--engine {} {line}", servers.url())),
            64,
            "cannot store job records",
        );
    }
    assert!(!world.path("ran").exists());
    let line = format!("--engine {} run job --once-per 1d true", servers.all()[0].url());
    let warned =
        [(); 2].map(|()| ran(&world, &line)).map(|ended| (ended.code(), ended.err.contains("record")));
    assert_eq!(warned, [(0, true), (0, false)]);
}

#[test]
#[ignore = "long: over 10 s"]
fn the_exit_code_stands_if_redis_hangs_before_the_end_is_recorded() {
    // Without a signal, the lease ends while the request is retried.
    for signal in [None, Some(Signal::SIGTERM)] {
        let (mut gated, server) = (Gated::new(), Redis::start().unwrap());
        let mut holder =
            gated.start(&format!("job --record --ttl 12s --grace 0s -v --engine {}", server.url()));
        server.pause().unwrap();
        gated.gate.say("7");
        if let Some(signal) = signal {
            // The command has long exited by the time a renewal is overdue.
            holder.says("unless it is renewed");
            holder.signal(signal);
        }
        let cause = if signal.is_some() { "a signal arrived" } else { "" };
        assert_ends(holder.end(), 7, &format!("(exit 7) was not recorded: {cause}"));
    }
}
