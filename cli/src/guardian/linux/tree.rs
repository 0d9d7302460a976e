//! Finds a process and its descendants through `/proc`, signals them one by one, and reaps them.
//!
//! The process that uses this module is a *subreaper*: a descendant whose parent dies becomes its child. So whatever a
//! descendant does (`setsid`, a double fork, closing every file), it stays in this process's tree. When this process has no
//! child left, the whole tree has exited. That fact, and not a list of processes, proves that the command is gone.

use std::collections::HashSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::str::FromStr;

use nix::sys::wait::{Id, WaitPidFlag, waitid};
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, kill_process, pidfd_open, pidfd_send_signal, set_child_subreaper,
    waitpid,
};

/// The kernel's flag for a process that has begun to exit.
const PF_EXITING: u64 = 4;

/// Makes this process a subreaper, so that orphaned descendants become its children.
pub(crate) fn adopt_orphans() -> io::Result<()> {
    // The argument is only an on/off flag; the process id has no other meaning.
    set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}

/// A descendant and the parent under which it was found.
#[derive(Clone, Copy, Debug)]
struct Found {
    pid: Pid,
    parent: Pid,
}

/// Sends a signal to every descendant that `select` accepts, parents before their children, and returns those that this process
/// may not signal. A process that is created during the scan may be missed, so a caller that must reach all of them repeats this
/// until [`reap`](super::reap) reports that no child is left.
pub(crate) fn signal_all(signal: Signal, select: impl FnMut(Pid) -> bool) -> io::Result<Vec<Pid>> {
    signal_below(children(rustix::process::getpid())?, signal, select)
}

fn signal_below(
    roots: Vec<Found>,
    signal: Signal,
    mut select: impl FnMut(Pid) -> bool,
) -> io::Result<Vec<Pid>> {
    let (me, mut denied) = (rustix::process::getpid(), Vec::new());
    walk(roots, |found| {
        if select(found.pid) && !send(me, found, signal)? && !is_zombie(found.pid)? {
            denied.push(found.pid);
        }
        Ok(())
    })?;
    Ok(denied)
}

/// The descendants that run, and the children that this process has yet to reap.
pub(crate) fn descendants() -> io::Result<Vec<Pid>> {
    let (me, mut all) = (rustix::process::getpid(), Vec::new());
    walk(children(me)?, |found| {
        if found.parent == me || !is_zombie(found.pid)? {
            all.push(found.pid);
        }
        Ok(())
    })?;
    Ok(all)
}

/// A child that has exited, which stays unreaped. After an error, only reaping shows whether there is one.
pub(crate) fn exited_child() -> nix::Result<Option<Pid>> {
    let status = waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT)?;
    Ok(status.pid().and_then(|pid| Pid::from_raw(pid.as_raw())))
}

/// The name of the process's program. Its arguments are left out, because they may contain secrets.
pub(crate) fn name(process: Pid) -> Option<String> {
    let name = fs::read(format!("/proc/{}/comm", process.as_raw_nonzero())).ok()?;
    Some(String::from_utf8_lossy(&name).trim_end().to_owned())
}

/// Whether a descendant is still running although this process has no child. That cannot happen to a subreaper.
#[expect(clippy::unnecessary_wraps, reason = "it can fail on macOS")]
pub(crate) fn has_orphans() -> io::Result<bool> {
    Ok(false)
}

/// Visits these processes and their descendants. A process is visited before its children are listed, so one that `visit` kills
/// cannot start more.
fn walk(mut queue: Vec<Found>, mut visit: impl FnMut(Found) -> io::Result<()>) -> io::Result<()> {
    let mut next = 0;
    while let Some(&found) = queue.get(next) {
        visit(found)?;
        queue.extend(children(found.pid)?);
        next += 1;
    }
    Ok(())
}

/// The bystanders: descendants of this process that the command did not start, such as a logger that was started before the
/// `exec` of `leasehold`. Each is identified by its id and its start time.
///
/// A guardian adopts the command's orphans, so while it lives, every descendant outside its subtree is a bystander. After its
/// death, bystanders cannot be told apart from the command's processes, so the list must be kept up to date until then.
#[derive(Debug, Default)]
pub(crate) struct Bystanders(HashSet<(Pid, Option<u64>)>);

impl Bystanders {
    /// Lists all descendants outside the guardian's subtree.
    pub(crate) fn list(guardian: Option<Pid>) -> io::Result<Self> {
        let (mut roots, mut all) = (children(rustix::process::getpid())?, HashSet::new());
        roots.retain(|child| Some(child.pid) != guardian);
        walk(roots, |found| {
            all.insert(identity(found.pid)?);
            Ok(())
        })?;
        Ok(Self(all))
    }

    /// Refreshes the list. Keeps the old list if that fails, or if the guardian has begun to exit, because the new list may
    /// then contain the command.
    pub(crate) fn update(&mut self, guardian: Pid) {
        if let Ok(new) = Self::list(Some(guardian))
            && stat(guardian).is_ok_and(|stat| stat.is_some_and(|stat| stat.flags & PF_EXITING == 0))
        {
            *self = new;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sends SIGKILL to every descendant that is not a bystander, and reaps those that have ended. Returns those that this process
    /// may not signal, or `None` if there was no such descendant; the caller repeats the call until then.
    pub(crate) fn kill_others(&self) -> io::Result<Option<Vec<Pid>>> {
        let (me, mut others) = (rustix::process::getpid(), Vec::new());
        for child in children(me)? {
            if !self.0.contains(&identity(child.pid)?) {
                others.push(child);
            }
        }
        let denied = signal_below(others.clone(), Signal::KILL, |_| true)?;
        for child in &others {
            match waitpid(Some(child.pid), WaitOptions::NOHANG) {
                Ok(_) | Err(Errno::CHILD | Errno::INTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok((!others.is_empty()).then_some(denied))
    }
}

fn identity(pid: Pid) -> io::Result<(Pid, Option<u64>)> {
    Ok((pid, stat(pid)?.map(|stat| stat.started)))
}

/// Signals exactly the process that was found, and never another process that has reused its id since. Returns `false` if
/// that is not permitted, because the process belongs to another user.
fn send(me: Pid, found: Found, signal: Signal) -> io::Result<bool> {
    let sent = if found.parent == me {
        // A child's process id cannot be reused until we reap that child.
        kill_process(found.pid, signal)
    } else {
        match pidfd_open(found.pid, PidfdFlags::empty()) {
            // Open the pidfd first and check the parent afterwards. If the process with this id is still in our tree then,
            // the pidfd refers to a process in our tree.
            Ok(handle) => match parent_of(found.pid)? {
                Some(parent) if parent == found.parent || parent == me => pidfd_send_signal(handle, signal),
                _ => Ok(()),
            },
            Err(Errno::NOSYS) => kill_process(found.pid, signal),
            Err(e) => Err(e),
        }
    };
    match sent {
        Ok(()) | Err(Errno::SRCH) => Ok(true),
        Err(Errno::PERM) => Ok(false),
        Err(e) => Err(e.into()),
    }
}

/// The living children of a process; none if it is gone.
fn children(parent: Pid) -> io::Result<Vec<Found>> {
    let mut found = Vec::new();
    let parent_number = parent.as_raw_nonzero();
    let Some(tasks) = there(fs::read_dir(format!("/proc/{parent_number}/task")))? else { return Ok(found) };
    for task in tasks {
        let Some(task) = there(task)? else { continue };
        let list = match fs::read_to_string(task.path().join("children")) {
            Ok(list) => list,
            // If the thread still exists, the file is missing because this kernel does not provide `children` files.
            Err(e) if e.kind() == ErrorKind::NotFound && task.path().exists() => {
                return children_by_scan(parent);
            }
            Err(e) if gone(&e) => continue,
            Err(e) => return Err(e),
        };
        found.extend(list.split_ascii_whitespace().filter_map(pid).map(|pid| Found { pid, parent }));
    }
    Ok(found)
}

/// Finds the children by scanning the list of all processes.
fn children_by_scan(parent: Pid) -> io::Result<Vec<Found>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(pid) else { continue };
        if parent_of(pid)? == Some(parent) {
            found.push(Found { pid, parent });
        }
    }
    Ok(found)
}

/// The parent of a process; `None` if the process is gone.
fn parent_of(process: Pid) -> io::Result<Option<Pid>> {
    Ok(stat(process)?.and_then(|stat| stat.parent))
}

fn is_zombie(process: Pid) -> io::Result<bool> {
    Ok(stat(process)?.is_some_and(|stat| stat.is_zombie))
}

/// Fields of `/proc/PID/stat`.
struct Stat {
    parent: Option<Pid>,
    /// Whether all threads have exited.
    is_zombie: bool,
    flags: u64,
    /// In clock ticks since boot.
    started: u64,
}

/// `None` if the process is gone.
fn stat(process: Pid) -> io::Result<Option<Stat>> {
    let Some(stat) = there(fs::read(format!("/proc/{}/stat", process.as_raw_nonzero())))? else {
        return Ok(None);
    };
    // `pid (name) state parent …`, where the name may itself hold spaces and brackets.
    let after_name = stat.iter().rposition(|&b| b == b')').map_or(&stat[..], |at| &stat[at + 1..]);
    let after_name = String::from_utf8_lossy(after_name);
    // Numbered as in proc(5).
    let field = |number: usize| after_name.split_ascii_whitespace().nth(number - 3).unwrap_or_default();
    let [flags, started] = [9, 22].map(|number| field(number).parse().unwrap_or(0));
    Ok(Some(Stat { parent: pid(field(4)), is_zombie: field(3) == "Z" && field(20) == "1", flags, started }))
}

fn pid(text: &str) -> Option<Pid> {
    i32::from_str(text).ok().and_then(Pid::from_raw)
}

/// Returns `None` if reading a `/proc` file failed because its process has exited.
fn there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(e) if gone(&e) => Ok(None),
        Err(e) => Err(e),
    }
}

fn gone(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound
        || error.kind() == ErrorKind::PermissionDenied
        || error.raw_os_error() == Some(Errno::SRCH.raw_os_error())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn children_are_found_both_ways() {
        // The shell prints a line once it has started its child, and then waits for that child.
        let mut shell = Command::new("sh")
            .args(["-c", "sleep 600 & echo $!; wait"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(shell.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let sleeper = pid(line.trim()).unwrap();
        let parent = Pid::from_child(&shell);
        let quick: Vec<Pid> = children(parent).unwrap().iter().map(|f| f.pid).collect();
        let slow: Vec<Pid> = children_by_scan(parent).unwrap().iter().map(|f| f.pid).collect();
        assert_eq!((quick, slow), (vec![sleeper], vec![sleeper]));
        assert_eq!(parent_of(sleeper).unwrap(), Some(parent));
        kill_process(sleeper, Signal::KILL).unwrap();
        shell.wait().unwrap();
        assert!(children(parent).unwrap().is_empty(), "a process that is gone has none");
        assert_eq!(parent_of(parent).unwrap(), None);
    }
}
