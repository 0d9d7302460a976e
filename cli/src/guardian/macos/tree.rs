//! Finds and signals the descendants of a process with `ps`.
//!
//! macOS has no subreaper, so a process whose parent exits leaves the tree. A process that was seen once is remembered until it
//! ends. One that left before it was seen, such as a daemon, is never found.

use std::collections::BTreeMap;
use std::io;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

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

    /// Sends the signal, if any, to every descendant of `root`. Returns whether there was any descendant.
    fn signal(&mut self, root: Pid, signal: Option<Signal>) -> io::Result<bool> {
        self.update(root)?;
        for (pid, signal) in self.0.keys().filter_map(|&pid| Pid::from_raw(pid).zip(signal)) {
            // This fails if the process has exited, or belongs to another user and can only be waited for.
            let _ = kill_process(pid, signal);
        }
        Ok(!self.0.is_empty())
    }
}

fn seen() -> std::sync::MutexGuard<'static, Seen> {
    SEEN.lock().unwrap_or_else(PoisonError::into_inner)
}

#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

/// Sends a signal to every descendant that can be found.
pub(crate) fn signal_all(signal: Signal) -> io::Result<()> {
    seen().signal(getpid(), Some(signal)).map(drop)
}

/// Whether a descendant that was signalled has outlived its parent.
pub(crate) fn has_orphans() -> io::Result<bool> {
    let mut seen = seen();
    Ok(!seen.0.is_empty() && seen.signal(getpid(), None)?)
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

    /// Sends SIGKILL to the guardian's descendants. Once none is left, kills the guardian too and returns `true`; the caller
    /// repeats the call until then. Without a guardian, it kills the descendants of this process.
    pub(crate) fn kill_others(&self) -> io::Result<bool> {
        if seen().signal(self.guardian.unwrap_or_else(getpid), Some(Signal::KILL))? {
            return Ok(false);
        }
        if let Some(guardian) = self.guardian
            && kill_process(guardian, Signal::KILL).is_ok()
        {
            waitpid(Some(guardian), WaitOptions::empty())?;
        }
        Ok(true)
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

        assert!(seen.signal(pid, Some(Signal::TERM)).unwrap());
        assert_eq!(seen.0.len(), 2);
        root.wait().unwrap();
        assert!(seen.signal(pid, None).unwrap(), "the orphan is remembered");
        assert_eq!(seen.0.len(), 1);

        while seen.signal(pid, Some(Signal::KILL)).unwrap() {}
        assert_eq!(output.read_to_end(&mut Vec::new()).unwrap(), 0);
    }
}
