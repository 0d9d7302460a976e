//! Every exit code, provoked by its cause.

use std::fs;

use super::{Holder, stdout, words};
use crate::support::{Running, World};

#[track_caller]
fn assert_code(world: &World, line: &str, code: i32) {
    let ended = world.ran(&words(line));
    assert_eq!(ended.code(), code, "leasehold {line}: {ended:?}");
}

#[test]
fn the_commands_own_code_or_128_plus_its_signal() {
    let world = World::new();
    for (script, code) in [("exit 0", 0), ("exit 42", 42), ("kill -TERM $$", 143), ("kill -KILL $$", 137)] {
        assert_eq!(world.run(&["job"], script).end().code(), code, "{script}");
    }
}

#[test]
fn bad_usage_is_64() {
    let world = World::new();
    let _holder = Holder::start(&world, "holder", "taken --permits 1/2");
    for line in [
        "run job",
        "run job --ttl soon -- true",
        "ls --no-such-flag",
        "ls --engine no-such-engine:",
        "ls --engine sqlite:locks.db?no_such_option=1",
        "run taken --permits 1/3 -- true",
    ] {
        assert_code(&world, line, 64);
    }
}

/// `urls` provokes it with servers that do not answer.
#[test]
fn damaged_data_is_69() {
    let world = World::new();
    fs::write(world.path("locks.db"), "not a database\n".repeat(100)).unwrap();
    assert_code(&world, "ls", 69);
    assert_code(&world, "run job -- true", 69);
}

#[test]
fn an_internal_error_is_70() {
    let world = World::new();
    let mut command = world.leasehold(&["engines"]);
    command.stdout(fs::OpenOptions::new().write(true).open("/dev/full").unwrap());
    assert_eq!(Running::start(command).end().code(), 70);
}

#[test]
fn an_output_file_that_cannot_be_created_is_73() {
    assert_code(&World::new(), "simulate normal --svg no/such/directory.svg", 73);
}

#[test]
fn a_busy_lock_is_75_or_the_chosen_code() {
    let world = World::new();
    let _holder = Holder::start(&world, "holder", "job");
    assert_code(&world, "run job --no-wait -- true", 75);
    assert_code(&world, "run job --wait 100ms -- true", 75);
    assert_code(&world, "run job --no-wait --conflict-exit-code 3 -- true", 3);
    assert_code(&world, "run job --no-wait --conflict-exit-code 0 -- false", 0);
}

#[test]
fn a_lost_lock_is_76() {
    let world = World::new();
    let holder = Holder::start(&world, "holder", "job");
    stdout(&world, "unlock job --force");
    assert_eq!(holder.finish().code(), 76);
}

#[test]
fn exceeding_at_most_is_76() {
    let world = World::new();
    let _never = world.fifo("never");
    let ended = world.run(&words("job --at-most 2.1s --grace 100ms"), "read go < never").end();
    assert_eq!(ended.code(), 76, "{ended:?}");
}

#[test]
fn a_command_that_cannot_start_is_126_or_127() {
    let world = World::new();
    fs::write(world.path("not-executable"), "").unwrap();
    assert_code(&world, "run job -- ./not-executable", 126);
    assert_code(&world, "run job -- ./missing", 127);
}

#[test]
fn no_leader_is_3() {
    assert_code(&World::new(), "leader election", 3);
}

#[test]
fn the_doctors_warning_is_1_and_unsafe_is_2() {
    let world = World::new();
    assert_code(&world, "doctor --ttl 1ms", 1);
    fs::write(world.path("locks.db"), "not a database\n".repeat(100)).unwrap();
    assert_code(&world, "doctor", 2);
}

#[test]
fn an_overdue_job_is_1() {
    let world = World::new();
    assert_code(&world, "history --max-age 1h", 1);
    assert_code(&world, "run job --once-per 1d false", 1);
    assert_code(&world, "history job --max-age 1h", 1);
    assert_code(&world, "run job --once-per 1d true", 0);
    assert_code(&world, "history job --max-age 1h", 0);
}

#[test]
fn skipping_a_job_that_is_running_is_0() {
    let world = World::new();
    let _holder = Holder::start(&world, "holder", "job --once-per 1d");
    assert_code(&world, "run job --once-per 1d --no-wait false", 0);
}

#[test]
fn a_job_without_attempts_left_is_64() {
    let world = World::new();
    assert_code(&world, "run job --once-for v1 --attempts 1 false", 1);
    assert_code(&world, "run job --once-for v1 --attempts 1 true", 64);
}

#[test]
fn a_nested_run_that_its_ancestor_blocks_is_64_or_busy() {
    let world = World::new();
    for (options, code) in [("", 64), ("--wait 1h", 75)] {
        let inner = format!("'{}' run job {options} true", env!("CARGO_BIN_EXE_leasehold"));
        assert_eq!(world.run(&["job"], &inner).end().code(), code, "{options}");
    }
}
