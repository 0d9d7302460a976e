//! One signal reaches the command once, to whichever processes it was sent.

use std::fs;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::support::{Fifo, Running, World};

/// Reports each signal by its name.
const REPORT: &str = "exec 2> /dev/null; for s in INT TERM WINCH; do trap \"echo $s > steps\" $s; done
    echo ready > steps; while :; do sleep 0.02; done";

/// Asserts that no signal is on its way to the command. It would come before SIGWINCH, which is later and has a higher number.
fn assert_nothing_follows(running: &Running, steps: &mut Fifo) {
    running.signal(Signal::SIGWINCH);
    assert_eq!(steps.line(), "WINCH");
}

/// Starts [`REPORT`] with the words of `line` before it.
fn start(world: &World, steps: &mut Fifo, line: &str) -> Running {
    let mut command = world.leasehold(&[]);
    command.args(line.split(' ').map(|word| word.replace("$LH", env!("CARGO_BIN_EXE_leasehold"))));
    command.args(["sh", "-c", REPORT]);
    let running = Running::start(command);
    assert_eq!(steps.line(), "ready");
    assert_nothing_follows(&running, steps);
    running
}

/// The process and its descendants, parents first.
fn tree(root: Pid) -> Vec<Pid> {
    let children = fs::read_to_string(format!("/proc/{root}/task/{root}/children")).unwrap_or_default();
    let below = children.split_whitespace().flat_map(|child| tree(Pid::from_raw(child.parse().unwrap())));
    std::iter::once(root).chain(below).collect()
}

#[test]
fn a_signal_to_the_group_arrives_once_and_does_not_hide_a_later_one() {
    // A command in another session gets the signal only through `leasehold`.
    for line in ["run demo", "elect e --address a", "run outer $LH run inner", "run demo setsid"] {
        let world = World::new();
        let mut steps = world.fifo("steps");
        let running = start(&world, &mut steps, line);
        for (signal, name) in [(Signal::SIGTERM, "TERM"), (Signal::SIGINT, "INT")] {
            for send in [killpg::<Signal>, killpg::<Signal>, kill::<Signal>] {
                send(running.pid(), signal).unwrap();
                assert_eq!(steps.line(), name, "{line}");
                assert_nothing_follows(&running, &mut steps);
            }
        }
    }
}

/// systemd signals every process of a service, and `pkill leasehold` only leasehold's own.
#[test]
fn a_signal_to_each_process_arrives_once() {
    for (line, prefix) in [("run demo", ""), ("run demo setsid", ""), ("run demo", "leasehold")] {
        let world = World::new();
        let mut steps = world.fifo("steps");
        let running = start(&world, &mut steps, line);
        running.signal(Signal::SIGSTOP);
        for pid in tree(running.pid()) {
            if fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with(prefix)) {
                let _ = kill(pid, Signal::SIGTERM);
            }
        }
        assert!(!prefix.is_empty() || steps.line() == "TERM");
        running.signal(Signal::SIGCONT);
        assert!(prefix.is_empty() || steps.line() == "TERM");
        assert_nothing_follows(&running, &mut steps);
    }
}

#[test]
fn a_program_whose_wrapper_dies_of_the_groups_signal_gets_no_second_one() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    fs::write(world.path("work"), REPORT.replace("$s > steps", "$s >> log")).unwrap();
    let script = "trap 'echo WINCH > steps' WINCH; sh work & wait; wait";
    let running = world.run(&["--grace", "500ms", "demo"], script);
    assert_eq!(steps.line(), "ready");
    assert_nothing_follows(&running, &mut steps);
    killpg(running.pid(), Signal::SIGTERM).unwrap();
    assert_eq!((running.end().code(), &*world.read("log")), (143, "TERM\n"));
}

/// systemd counts any other code than 0 as a failure, also after it has stopped the unit itself.
#[test]
fn the_manuals_systemd_units_accept_the_exit_code_of_a_stop() {
    for page in ["command.md", "scheduled-jobs.md"] {
        let page = fs::read_to_string(format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let (_, unit) = page.split_once("ExecStart=leasehold run").unwrap();
        assert!(unit.split("```").next().unwrap().contains("\nSuccessExitStatus=143\n"), "{unit}");
    }
}
