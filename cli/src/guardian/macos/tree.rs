//! Finds and signals the descendants of a process with `ps`.
//!
//! macOS has no subreaper, so a process whose parent exits leaves the tree. A process that was seen once is remembered until it
//! ends. One that left before it was seen, such as a daemon, is never found.

use std::collections::BTreeMap;
use std::io;
use std::process::{Command, Stdio};
use std::sync::Mutex;

use leasehold_core::sync::Unpoisoned;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

/// The descendants that have been seen and still run: the start time of each by its id.
#[derive(Debug)]
struct Seen(BTreeMap<i32, String>);

static SEEN: Mutex<Seen> = Mutex::new(Seen(BTreeMap::new()));

/// A row of `ps`.
struct Process {
    pid: i32,
    parent: i32,
    started: String,
}

/// Lists all processes but zombies and `ps` itself.
fn processes() -> io::Result<Vec<Process>> {
    let mut ps = Command::new("/bin/ps");
    ps.args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "lstart="]).env_clear();
    let ps = ps.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let (own, output) = (Pid::from_child(&ps).as_raw_pid(), ps.wait_with_output()?);
    if !output.status.success() {
        return Err(io::Error::other(format!("/bin/ps failed with {}", output.status)));
    }
    let parse = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let (pid, parent, state) =
            (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?, fields.next()?);
        (pid != own && !state.starts_with('Z')).then(|| Process { pid, parent, started: fields.collect() })
    };
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).collect())
}

impl Seen {
    /// Forgets the processes that have exited, and adds the descendants of `root` and of the remembered processes.
    fn update(&mut self, root: Pid) -> io::Result<()> {
        let all = processes()?;
        self.0.retain(|&pid, started| {
            all.iter().any(|process| process.pid == pid && process.started == *started)
        });
        while let Some(new) = all.iter().find(|process| {
            let is_descendant = process.parent == root.as_raw_pid() || self.0.contains_key(&process.parent);
            is_descendant && !self.0.contains_key(&process.pid)
        }) {
            self.0.insert(new.pid, new.started.clone());
        }
        Ok(())
    }

    /// The descendants of `root`.
    fn list(&mut self, root: Pid) -> io::Result<Vec<Pid>> {
        self.update(root)?;
        Ok(self.0.keys().filter_map(|&pid| Pid::from_raw(pid)).collect())
    }
}

/// Signals these processes, and returns those that belong to another user.
fn send(mut processes: Vec<Pid>, signal: Signal) -> Vec<Pid> {
    processes.retain(|&pid| kill_process(pid, signal) == Err(Errno::PERM));
    processes
}

fn seen() -> std::sync::MutexGuard<'static, Seen> {
    SEEN.lock().unpoisoned()
}

#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

/// Sends a signal to every descendant that can be found and that `select` accepts. Returns those that this process may not signal.
pub(crate) fn signal_all(signal: Signal, mut select: impl FnMut(Pid) -> bool) -> io::Result<Vec<Pid>> {
    Ok(send(descendants()?.into_iter().filter(|&pid| select(pid)).collect(), signal))
}

/// The descendants that can be found.
pub(crate) fn descendants() -> io::Result<Vec<Pid>> {
    seen().list(getpid())
}

/// Always fails, so that the caller reaps at once. The command is the only child.
pub(crate) fn exited_child() -> nix::Result<Option<Pid>> {
    Err(nix::Error::ENOSYS)
}

/// The name of the process's program.
pub(crate) fn name(process: Pid) -> Option<String> {
    let mut ps = Command::new("/bin/ps");
    let output =
        ps.args(["-o", "ucomm=", "-p", &process.as_raw_pid().to_string()]).env_clear().output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Whether a descendant that was signalled has outlived its parent.
pub(crate) fn has_orphans() -> io::Result<bool> {
    let mut seen = seen();
    Ok(!seen.0.is_empty() && !seen.list(getpid())?.is_empty())
}

/// Decides which processes `kill_others` spares: all outside the guardian's subtree. Once the guardian has died, the command
/// has left that subtree and is spared too.
#[derive(Debug, Default)]
pub(crate) struct Bystanders {
    guardian: Option<Pid>,
}

#[expect(clippy::unnecessary_wraps, clippy::unused_self, reason = "the same interface as on Linux")]
impl Bystanders {
    pub(crate) fn list(guardian: Option<Pid>) -> io::Result<Self> {
        Ok(Self { guardian })
    }

    pub(crate) fn update(&mut self, guardian: Pid) {
        self.guardian = Some(guardian);
    }

    /// Always true, because on macOS there is no list of bystanders that the caller would have to refresh.
    pub(crate) fn is_empty(&self) -> bool {
        true
    }

    /// Sends SIGKILL to the guardian's descendants, and returns those that this process may not signal. Once none is left, kills
    /// the guardian too and returns `None`; the caller repeats the call until then. Without a guardian, it kills the descendants of
    /// this process.
    pub(crate) fn kill_others(&self) -> io::Result<Option<Vec<Pid>>> {
        let others = seen().list(self.guardian.unwrap_or_else(getpid))?;
        if !others.is_empty() {
            return Ok(Some(send(others, Signal::KILL)));
        }
        if let Some(guardian) = self.guardian
            && kill_process(guardian, Signal::KILL).is_ok()
        {
            waitpid(Some(guardian), WaitOptions::empty())?;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read};

    use super::*;

    #[test]
    #[ignore = "needs ps"]
    fn a_process_that_outlives_its_parent_is_still_killed() {
        // The grandchild ignores SIGTERM, and has the only end of the pipe once the shells have ended.
        let script = r#"sh -c '(trap "" TERM; echo ready; exec sleep 600) & wait' & wait"#;
        let mut root = Command::new("sh").args(["-c", script]).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(root.stdout.take().unwrap());
        output.read_line(&mut String::new()).unwrap();
        let (pid, mut seen) = (Pid::from_child(&root), Seen(BTreeMap::new()));

        assert!(send(seen.list(pid).unwrap(), Signal::TERM).is_empty());
        assert_eq!(seen.0.len(), 2);
        root.wait().unwrap();
        assert_eq!(seen.list(pid).unwrap().len(), 1, "the orphan is remembered");

        send(seen.list(pid).unwrap(), Signal::KILL);
        assert_eq!(output.read_to_end(&mut Vec::new()).unwrap(), 0);
    }
}
