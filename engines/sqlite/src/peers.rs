//! Who lives: each open engine keeps a file beside the database locked, and the kernel frees the lock when the
//! last process that has the file open is gone.
//!
//! A file that can be locked is that of the dead. A file that is missing proves nothing: then claims die by their
//! time to live.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::engine::Lifeline;
use leasehold_core::{Env, Moment};

use crate::paths::Paths;

/// A peer found alive is believed to be so for this long.
const ALIVE_FOR: Duration = Duration::from_millis(200);
/// How many verdicts are remembered.
const VERDICTS_MAX: usize = 4096;

const ALIVE: &str = "alive";
const SOCKET: &str = "sock";

/// The name of a peer's file.
fn file_name(peer: i64, kind: &str) -> String {
    format!("{peer:016x}.{kind}")
}

/// Where a peer is told of hand-overs.
pub(crate) fn socket_name(peer: i64) -> String {
    file_name(peer, SOCKET)
}

/// Whose socket a file is.
pub(crate) fn socket_owner(name: &OsStr) -> Option<i64> {
    owner(name, SOCKET)
}

fn owner(name: &OsStr, kind: &str) -> Option<i64> {
    i64::from_str_radix(name.to_str()?.strip_suffix(kind)?.strip_suffix('.')?, 16).ok()
}

/// A random number for a peer.
#[expect(clippy::cast_possible_truncation, reason = "63 random bits are enough")]
pub(crate) fn draw_id(env: &Env) -> i64 {
    (env.rng.next() as u64 >> 1) as i64
}

/// This engine among its peers.
#[derive(Debug)]
pub(crate) struct LocalPeer {
    /// Its number.
    pub id: i64,
    folder: PathBuf,
    file: File,
}

impl LocalPeer {
    /// Makes and locks a liveness file under a number that nobody has. The file contains the boot id.
    pub(crate) fn enter(paths: &Paths, env: &Env, boot: &str) -> io::Result<Self> {
        loop {
            let id = draw_id(env);
            // Under its final name it is locked from the first moment, or somebody would take it for dead.
            let (new, path) = (file_name(id, "new"), paths.peers.join(file_name(id, ALIVE)));
            if id == 0 || path.try_exists()? {
                continue;
            }
            let new = (paths.peers.join(&new), paths.open_beside(&new)?);
            match new.1.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => continue,
                Err(TryLockError::Error(e)) => return Err(e),
            }
            // On a full disk the file stays empty, which counts as another boot id.
            let _ = (&new.1).write_all(boot.as_bytes());
            match fs::hard_link(&new.0, &path) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => continue,
                done => done?,
            }
            fs::remove_file(&new.0)?;
            return Ok(Self { id, folder: paths.peers.clone(), file: new.1 });
        }
    }

    /// The file whose lock says that this process lives.
    pub(crate) fn lifeline(&self) -> Lifeline<'_> {
        crate::system::lifeline(&self.file)
    }

    /// Removes the files of this engine, for it has no claims.
    pub(crate) fn retire(&self) {
        remove(&self.folder, self.id);
    }
}

fn remove(folder: &std::path::Path, peer: i64) {
    // Another user's files cannot be removed in a folder with the sticky bit; their owner's next engine does it.
    for kind in [SOCKET, ALIVE] {
        let _ = fs::remove_file(folder.join(file_name(peer, kind)));
    }
}

/// What is known of the others.
#[derive(Debug, Default)]
pub(crate) struct Verdicts {
    known: HashMap<i64, Verdict>,
}

#[derive(Clone, Copy, Debug)]
enum Verdict {
    AliveAt(Moment),
    Dead,
}

impl Verdicts {
    /// Whether a peer is provably dead.
    pub(crate) fn is_dead(&mut self, paths: &Paths, peer: i64, now: Moment) -> bool {
        match self.known.get(&peer) {
            Some(Verdict::Dead) => return true,
            Some(Verdict::AliveAt(at)) if now.since(*at) < ALIVE_FOR => return false,
            _ => {}
        }
        let dead =
            File::open(paths.peers.join(file_name(peer, ALIVE))).is_ok_and(|f| f.try_lock_shared().is_ok());
        if self.known.len() >= VERDICTS_MAX {
            self.known.clear();
        }
        self.known.insert(peer, if dead { Verdict::Dead } else { Verdict::AliveAt(now) });
        dead
    }
}

/// A peer whose death is certain and whose files nobody else removes meanwhile.
#[derive(Debug)]
pub(crate) struct Dead {
    pub id: i64,
    folder: PathBuf,
    /// Locked, so that no other engine buries the same peer.
    _file: File,
}

impl Dead {
    /// Removes its files, after its claims.
    pub(crate) fn bury(self) {
        remove(&self.folder, self.id);
    }
}

/// The dead peers that nobody has buried yet.
pub(crate) fn dead(paths: &Paths) -> io::Result<Vec<Dead>> {
    let mut dead = Vec::new();
    for peer in liveness_files(paths)? {
        let (id, file) = peer?;
        if file.try_lock().is_ok() {
            dead.push(Dead { id, folder: paths.peers.clone(), _file: file });
        }
    }
    Ok(dead)
}

/// Whether a peer is alive that does not have this boot id. The files of releases before 0.5 are empty, so they all count.
pub(crate) fn any_alive_outside(paths: &Paths, boot: &str) -> io::Result<bool> {
    for peer in liveness_files(paths)? {
        let (_, file) = peer?;
        if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
            && !io::read_to_string(file).is_ok_and(|theirs| theirs == boot)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The liveness files that can be opened, each with its peer.
fn liveness_files(paths: &Paths) -> io::Result<impl Iterator<Item = io::Result<(i64, File)>>> {
    let open =
        |entry: fs::DirEntry| Some((owner(&entry.file_name(), ALIVE)?, File::open(entry.path()).ok()?));
    Ok(fs::read_dir(&paths.peers)?.filter_map(move |entry| entry.map(open).transpose()))
}
