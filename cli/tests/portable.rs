//! The command on every system that it supports. The tests in `cli/` need Linux.

use std::io::Read;
use std::process::{Command, Stdio};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");

#[test]
fn a_lock_at_a_long_path_is_busy_until_its_command_ends() {
    let directory = tempfile::Builder::new().prefix(&"d".repeat(120)).tempdir().unwrap();
    let run = |script: &str| {
        let mut command = Command::new(LEASEHOLD);
        command.args(["run", "--no-wait", "demo", "--engine", "sqlite:locks.db", "--", "sh", "-c", script]);
        command.current_dir(&directory);
        command
    };
    let mut holder =
        run("echo held; read line; exit 7").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    holder.stdout.as_mut().unwrap().read_exact(&mut [0; 5]).unwrap();
    assert_eq!(run("true").output().unwrap().status.code(), Some(75));
    // Waiting closes the holder's input.
    assert_eq!(holder.wait().unwrap().code(), Some(7));
    assert_eq!(run("true").output().unwrap().status.code(), Some(0));
}
