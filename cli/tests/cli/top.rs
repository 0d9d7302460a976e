//! `leasehold top` on a pseudo-terminal. The unit tests cover the layout.

use std::fs::File;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::process::Command;

use leasehold::Env;
use leasehold_testkit::redis::Redis;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::pty::{Winsize, openpty};
use nix::sys::signal::Signal;
use nix::sys::termios::{Termios, tcgetattr};

use crate::support::{BOUND, Running, World, heard};

const ENTER_ALTERNATE_SCREEN: &str = "\x1b[?1049h";
/// Moves the cursor to the first row.
const FRAME_START: &str = "\x1b[1;1H";
/// Shows the cursor, wraps lines, and leaves the alternate screen.
const RESTORE: &str = "\x1b[?25h\x1b[?7h\x1b[?1049l";

/// `leasehold top` with a controlling terminal of its own.
struct Top {
    running: Running,
    master: File,
    slave: OwnedFd,
    settings: Termios,
}

impl Top {
    fn start(world: &World, arguments: &[&str]) -> Self {
        // Wide enough for any host name in the owners.
        let size = Winsize { ws_row: 10, ws_col: 240, ws_xpixel: 0, ws_ypixel: 0 };
        let terminal = openpty(&size, None).unwrap();
        fcntl(&terminal.master, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).unwrap();
        let settings = tcgetattr(&terminal.master).unwrap();
        let leasehold = world.leasehold(&["top", "--every", "50ms"]);
        let mut command = Command::new("setsid");
        command.arg("--ctty").arg(leasehold.get_program()).args(leasehold.get_args()).args(arguments);
        world.at_home(&mut command);
        let slave = || terminal.slave.try_clone().unwrap();
        command.env("TERM", "xterm").stdin(slave()).stdout(slave());
        let running = Running::start(command);
        let mut top = Self { running, master: terminal.master.into(), slave: terminal.slave, settings };
        heard(&mut top.master, ENTER_ALTERNATE_SCREEN);
        assert_ne!(tcgetattr(&top.master).unwrap().local_flags, top.settings.local_flags);
        top
    }

    /// Reads frames until one is `expected`, and returns it.
    fn frame(&mut self, expected: impl Fn(&str) -> bool) -> String {
        let deadline = Env::system().now() + BOUND;
        loop {
            let frame = heard(&mut self.master, FRAME_START);
            if expected(&frame) {
                return frame;
            }
            assert!(Env::system().now() < deadline, "the last frame was {frame:?}");
        }
    }

    /// Starts `stty`, which may wait until the terminal's output has been read.
    fn resize(&self, columns: &str) -> Running {
        let mut stty = Command::new("stty");
        stty.args(["columns", columns]).stdin(self.slave.try_clone().unwrap());
        Running::start(stty)
    }

    fn shows(&mut self, text: &str) -> String {
        self.frame(|frame| frame.contains(text))
    }

    /// Checks that the terminal is restored, and returns the exit code.
    fn end(mut self) -> i32 {
        let deadline = Env::system().now() + BOUND;
        let mut sequences = String::new();
        while !sequences.ends_with(RESTORE) {
            sequences += &heard(&mut self.master, "l");
            assert!(Env::system().now() < deadline, "the terminal was not restored");
        }
        let ended = self.running.end();
        assert_eq!(tcgetattr(&self.master).unwrap(), self.settings, "{ended:?}");
        ended.code()
    }
}

#[test]
fn the_view_follows_the_locks_and_the_window() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let script = "echo in > steps; read go < gate";
    let holders = ["jobs/a", "other"].map(|name| world.run(&[name], script));
    assert_eq!(steps.two(), ["in", "in"]);
    let mut top = Top::start(&world, &["jobs/"]);
    top.shows("locks: 1, contended: 0, waiting: 0");

    let waiter = world.run(&["jobs/a"], "true");
    let frame = top.shows("locks: 1, contended: 1, waiting: 1");
    for text in ["jobs/a".to_owned(), format!(":{}", holders[0].pid()), format!(":{}", waiter.pid())] {
        assert!(frame.contains(&text), "{text}: {frame:?}");
    }
    let _stty = top.resize("45");
    top.frame(|frame| frame.contains("LONGEST WAIT") && !frame.contains("HELD BY"));

    gate.say("go\ngo");
    top.shows("no locks start with `jobs/`");
    top.master.write_all(b"xq").unwrap();
    assert_eq!(top.end(), 0);
    assert_eq!((holders.map(|holder| holder.end().code()), waiter.end().code()), ([0, 0], 0));
}

#[test]
#[ignore = "needs redis"]
fn an_outage_at_the_start_or_later_does_not_end_the_view() {
    let (world, server) = (World::new(), Redis::start().unwrap());
    server.kill().unwrap();
    let mut top = Top::start(&world, &["--engine", &server.url()]);
    top.shows("the engine is down");
    server.restart().unwrap();
    top.shows("nothing is locked");
    server.kill().unwrap();
    top.shows("the engine is down");
    top.master.write_all(b"\x03").unwrap();
    assert_eq!(top.end(), 0);
}

#[test]
#[ignore = "needs redis"]
fn a_tier_that_is_down_does_not_hide_the_others() {
    let (world, server) = (World::new(), Redis::start().unwrap());
    server.kill().unwrap();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let holder = world.run(&["jobs/a"], "echo in > steps; read go < gate");
    assert_eq!(steps.line(), "in");
    let config = crate::doctor::two_tiers(&world, &server.url(), "");
    let mut top = Top::start(&world, &["--engine", &config]);
    top.frame(|frame| frame.contains("the tier `cache` is down") && frame.contains("jobs/a  local"));
    top.running.signal(Signal::SIGTERM);
    assert_eq!(top.end(), 143);
    gate.say("go");
    assert_eq!(holder.end().code(), 0);
}

#[test]
fn a_pipe_and_a_short_interval_are_refused() {
    let world = World::new();
    for (arguments, message) in
        [(&["top"][..], "use `leasehold watch`"), (&["top", "--every", "0"], "at least 50 ms")]
    {
        let ended = world.ran(arguments);
        assert!(ended.code() == 64 && ended.out.is_empty() && ended.err.contains(message), "{ended:?}");
    }
}
