//! Crash detection. A *peer* is an open engine. Each direct client keeps a *liveness file* locked, and the kernel
//! releases that lock only when every process that has the file open has closed it or exited.
//!
//! If another process can lock the file, the peer is dead, and its claims can be released before they expire. A paused
//! process keeps its file lock, so it is never mistaken for dead. A missing or unreadable file proves nothing, so that
//! peer's claims are left to expire.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::engine::Lifeline;
use leasehold_core::{Env, Moment};

use crate::connection::clock::{OTHER_OFFSET, clock_id};
use crate::connection::paths::Paths;
use crate::system::files::{ALIVE, SOCKET, file_name, owner};

/// How long a peer is cached as alive. A stale entry only delays the detection of a crash.
const ALIVE_FOR: Duration = Duration::from_millis(200);
/// The cache is cleared when it has this many peers.
const CACHED_PEERS_MAX: usize = 4096;

/// A random, non-negative peer id.
#[expect(clippy::cast_possible_truncation, reason = "63 random bits are enough")]
pub(crate) fn random_id(env: &Env) -> i64 {
    (env.rng.next() as u64 >> 1) as i64
}

/// This engine's peer id and locked liveness file.
#[derive(Debug)]
pub(crate) struct LocalPeer {
    /// Never 0, which marks a stored claim as having no peer.
    pub id: i64,
    directory: PathBuf,
    file: File,
}

impl LocalPeer {
    /// Creates and locks a liveness file with an unused peer id. The file contains the [`clock_id`].
    pub(crate) fn register(paths: &Paths, env: &Env, boot: &str) -> io::Result<Self> {
        loop {
            let id = random_id(env);
            // Lock the file under a temporary name first. If another process found it unlocked under its final name,
            // that process would take this peer for dead.
            let (new, path) = (file_name(id, "new"), paths.peers.join(file_name(id, ALIVE)));
            if id == 0 || path.try_exists()? {
                continue;
            }
            let new = (paths.peers.join(&new), paths.open_peer_file(&new)?);
            match new.1.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => continue,
                Err(TryLockError::Error(e)) => return Err(e),
            }
            // Link only a complete file, because other engines would miss a different clock offset in an empty one.
            let linked =
                (&new.1).write_all(clock_id(boot).as_bytes()).and_then(|()| fs::hard_link(&new.0, &path));
            fs::remove_file(&new.0)?;
            match linked {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => continue,
                done => done?,
            }
            // Repeat the check of `boot::check_offset`, because two engines that open at the same time can both pass it
            // before either has a liveness file. By this point each has created its file, so at least one sees the
            // other.
            if any_alive_with_other_offset(paths, boot)? {
                remove(&paths.peers, id);
                return Err(io::Error::other(OTHER_OFFSET));
            }
            return Ok(Self { id, directory: paths.peers.clone(), file: new.1 });
        }
    }

    /// The liveness file. While a child process that inherited it runs, this peer does not count as dead.
    pub(crate) fn lifeline(&self) -> Lifeline<'_> {
        crate::system::lifeline(&self.file)
    }

    /// Removes this engine's socket and liveness file. Call it only when the engine has no stored claims.
    pub(crate) fn remove_files(&self) {
        remove(&self.directory, self.id);
    }
}

fn remove(directory: &std::path::Path, peer: i64) {
    // The sticky bit may forbid removing another user's files. That user's next engine removes them.
    for kind in [SOCKET, ALIVE] {
        let _ = fs::remove_file(directory.join(file_name(peer, kind)));
    }
}

/// A cache of liveness checks, by peer id.
#[derive(Debug, Default)]
pub(crate) struct LivenessCache {
    known: HashMap<i64, Liveness>,
}

#[derive(Clone, Copy, Debug)]
enum Liveness {
    AliveAt(Moment),
    Dead,
}

impl LivenessCache {
    /// Whether a peer is provably dead.
    pub(crate) fn is_dead(&mut self, paths: &Paths, peer: i64, now: Moment) -> bool {
        match self.known.get(&peer) {
            Some(Liveness::Dead) => return true,
            Some(Liveness::AliveAt(at)) if now.since(*at) < ALIVE_FOR => return false,
            _ => {}
        }
        let dead =
            File::open(paths.peers.join(file_name(peer, ALIVE))).is_ok_and(|f| f.try_lock_shared().is_ok());
        if self.known.len() >= CACHED_PEERS_MAX {
            self.known.clear();
        }
        self.known.insert(peer, if dead { Liveness::Dead } else { Liveness::AliveAt(now) });
        dead
    }
}

/// A dead peer whose files still exist. Several engines may remove them at the same time.
#[derive(Debug)]
pub(crate) struct DeadPeer {
    pub id: i64,
    directory: PathBuf,
}

impl DeadPeer {
    /// Removes the peer's files. Release its claims first, because the liveness file is the only proof that it died.
    pub(crate) fn remove_files(self) {
        remove(&self.directory, self.id);
    }
}

/// Finds the dead peers whose liveness files have not been removed yet.
pub(crate) fn dead(paths: &Paths) -> io::Result<Vec<DeadPeer>> {
    let mut dead = Vec::new();
    for peer in liveness_files(paths)? {
        let (id, file) = peer?;
        // Probe with a shared lock, because an exclusive one would make the peer look alive to other engines.
        if file.try_lock_shared().is_ok() {
            dead.push(DeadPeer { id, directory: paths.peers.clone() });
        }
    }
    Ok(dead)
}

/// Whether a live peer has a boot id other than `boot`. A peer with an empty liveness file counts as different.
pub(crate) fn any_alive_of_other_boot(paths: &Paths, boot: &str) -> io::Result<bool> {
    any_alive(paths, |_, theirs| !is_of_boot(theirs, boot))
}

/// Whether a live peer of this boot has a different clock offset. A peer with an empty liveness file is ignored.
pub(crate) fn any_alive_with_other_offset(paths: &Paths, boot: &str) -> io::Result<bool> {
    let ours = clock_id(boot);
    any_alive(paths, |_, theirs| is_of_boot(theirs, boot) && theirs != ours)
}

pub(crate) fn any_alive_except(paths: &Paths, own: i64) -> io::Result<bool> {
    any_alive(paths, |id, _| id != own)
}

fn is_of_boot(clock_id: &str, boot: &str) -> bool {
    clock_id.split('/').next() == Some(boot)
}

/// Whether any live peer satisfies `selects`, which gets the peer's id and the clock id in its liveness file. An
/// unreadable clock id is passed as an empty string.
fn any_alive(paths: &Paths, selects: impl Fn(i64, &str) -> bool) -> io::Result<bool> {
    for peer in liveness_files(paths)? {
        let (id, file) = peer?;
        if selects(id, &io::read_to_string(&file).unwrap_or_default())
            && matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The liveness files that this process can open, each with its peer id.
fn liveness_files(paths: &Paths) -> io::Result<impl Iterator<Item = io::Result<(i64, File)>>> {
    let open =
        |entry: fs::DirEntry| Some((owner(&entry.file_name(), ALIVE)?, File::open(entry.path()).ok()?));
    Ok(fs::read_dir(&paths.peers)?.filter_map(move |entry| entry.map(open).transpose()))
}
