//! Files: each write replaces the whole file under an advisory lock, and the marks are in a file beside it.
//!
//! ```no_run
//! # fn example(guard: &leasehold_core::Guard) -> Result<(), Box<dyn std::error::Error>> {
//! let fence = leasehold_fence::file::Fence::beside("/srv/report.json")?;
//! let report = fence.enter(guard)?; // raises
//! let old = report.read()?;
//! report.write(b"{}")?;
//! # Ok(()) }
//! ```
//! The fence keeps two files beside `report.json`. `.report.json.marks` is replaced atomically, like the file itself,
//! by renaming the temporary file `.report.json.draft`. `.report.json.lock` is empty, is locked during each access, and
//! must not be removed. If a process is killed or the machine loses power, every acknowledged write survives and no
//! mark falls. All calls block, so use `spawn_blocking` in async code.
//!
//! In a hierarchy, `.report.json.marks` belongs to the root, and each level below it has a file of the same format:
//! `.report.json.marks.1` and so on. The nodes that access one file must therefore be ancestors or descendants of each other.
//!
//! A process that is paused in the middle of an access keeps the advisory lock, because its write may still happen. Other
//! accesses then fail after a [timeout](Fence::timeout).
//!
//! Several users can share a file in a directory that all of them may write to. The marks and the lock file get the
//! directory's permissions without the execute bits, whatever the umask. The file itself is created with its first
//! writer's umask. For a group, set the directory's mode to `2770`, so that the files belong to the group.
//!
//! # Cost
//! A write calls `fsync` twice, for the file and its directory, as every atomic write does. A holder's first access
//! also syncs the marks.
//!
//! # What the fence cannot detect
//! * Programs that write the file without the fence.
//! * Accesses from other machines, on a network file system that does not share advisory locks.
//! * A file that is restored from a backup without its marks: restore both.
//! * An earlier holder that enters after the marks were deleted. A holder that had already entered gets an error.

use std::borrow::Cow;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_core::system;

use crate::error::MARK_MISSING;
use crate::{Error, Marks, Sequencer, flock};

/// The fence of one file.
#[derive(Clone, Debug)]
pub struct Fence {
    file: PathBuf,
    folder: PathBuf,
    marks: PathBuf,
    lock: PathBuf,
    /// The temporary file that is renamed into position. One is enough, because it is only written under the lock.
    draft: PathBuf,
    timeout: Duration,
}

/// A handle for fenced reads and writes of a file.
#[derive(Debug)]
pub struct Entered<'f> {
    fence: Cow<'f, Fence>,
    who: Sequencer,
}

/// The advisory lock of one access.
struct Turn(File);

impl Drop for Turn {
    fn drop(&mut self) {
        // Closing is not enough, because a child that was forked meanwhile has the file open too.
        let _ = self.0.unlock();
    }
}

/// The marks that a token raises, each with the path of the file that stores them.
type Raised = Vec<(PathBuf, Marks)>;

impl Fence {
    /// Creates the fence of the file at `path`. The file need not exist, but its directory must.
    ///
    /// # Errors
    /// If the path has no file name, its directory does not exist, or it is a dangling symbolic link.
    pub fn beside(path: impl AsRef<Path>) -> io::Result<Self> {
        // Resolves symbolic links, so that a write replaces the link's target and not the link.
        let path = match fs::canonicalize(&path) {
            Ok(path) => path,
            // A dangling link is refused, because two such links to the same file would get separate fences.
            Err(error) if error.kind() == io::ErrorKind::NotFound && path.as_ref().is_symlink() => {
                let why = format!(
                    "{} is a dangling symbolic link; fence its target instead",
                    path.as_ref().display()
                );
                return Err(io::Error::new(io::ErrorKind::NotFound, why));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => std::path::absolute(path)?,
            Err(error) => return Err(error),
        };
        let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
            let why = format!("{} has no file name; give the path of a file", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        };
        if !folder.is_dir() {
            let why = format!("{} is not a directory; create it first", folder.display());
            return Err(io::Error::new(io::ErrorKind::NotFound, why));
        }
        let beside = |ending: &str| {
            let mut hidden = std::ffi::OsString::from(".");
            hidden.push(name);
            hidden.push(ending);
            folder.join(hidden)
        };
        Ok(Self {
            marks: beside(".marks"),
            lock: beside(".lock"),
            draft: beside(".draft"),
            folder: folder.to_owned(),
            file: path,
            timeout: flock::TIMEOUT,
        })
    }

    /// How long an access waits for other accesses before it fails with [`io::ErrorKind::TimedOut`]. The default is 30 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Raises the mark, and returns a handle for fenced reads and writes.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; otherwise the file system's error.
    pub fn enter(&self, who: impl Into<Sequencer>) -> Result<Entered<'_>, Error<io::Error>> {
        let entered = Entered { fence: Cow::Borrowed(self), who: who.into() };
        let (turn, raised) = entered.check()?;
        for (path, marks) in raised {
            let text = format!("{} {}\n", marks.exclusive(), marks.shared());
            // Every user that can take the lock must be able to read the marks.
            let permissions = turn.0.metadata().map_err(Error::Storage)?.permissions();
            self.replace(&path, text.as_bytes(), Some(permissions)).map_err(Error::Storage)?;
        }
        Ok(entered)
    }

    /// Reads the marks. In a hierarchy, these are the root's.
    ///
    /// # Errors
    /// The file system's error, or `InvalidData` if the marks file has other content.
    pub fn marks(&self) -> io::Result<Marks> {
        read_marks(&self.marks)
    }

    /// The file with the marks of the lock that is this many levels below its root.
    fn marks_at(&self, level: usize) -> PathBuf {
        let mut path = self.marks.clone();
        if level > 0 {
            path.as_mut_os_string().push(format!(".{level}"));
        }
        path
    }

    /// Atomically replaces the file at `path` with `content`.
    fn replace(&self, path: &Path, content: &[u8], permissions: Option<Permissions>) -> io::Result<()> {
        // A killed process may have left a temporary file, which can be read-only.
        match fs::remove_file(&self.draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut draft = File::create(&self.draft)?;
        if let Some(permissions) = permissions {
            draft.set_permissions(permissions)?;
        }
        draft.write_all(content)?;
        draft.sync_all()?;
        fs::rename(&self.draft, path)?;
        system::sync_entry(path)
    }
}

impl Entered<'_> {
    /// Returns the file's content, or `None` if the file does not exist.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; otherwise the file system's error.
    pub fn read(&self) -> Result<Option<Vec<u8>>, Error<io::Error>> {
        let _turn = self.admitted()?;
        match fs::read(&self.fence.file) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::Storage(error)),
        }
    }

    /// Replaces the file. It is on disk when this returns.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; otherwise the file system's error, after which the file has
    /// either its old or its new content.
    pub fn write(&self, content: &[u8]) -> Result<(), Error<io::Error>> {
        let _turn = self.admitted()?;
        let old = fs::metadata(&self.fence.file).ok().map(|old| old.permissions());
        self.fence.replace(&self.fence.file, content, old).map_err(Error::Storage)
    }

    /// Like [`write`](Self::write), but renames `draft`, a finished file on the same file system. The draft stays after a refusal.
    ///
    /// # Errors
    /// As `write`.
    pub fn replace_with(&self, draft: impl AsRef<Path>) -> Result<(), Error<io::Error>> {
        let file = &self.fence.file;
        // A large file takes long to flush, so that happens before the advisory lock is taken.
        let prepared = OpenOptions::new().write(true).open(&draft).and_then(|draft| {
            if let Ok(old) = fs::metadata(file) {
                draft.set_permissions(old.permissions())?;
            }
            draft.sync_all()
        });
        prepared.map_err(Error::Storage)?;
        let _turn = self.admitted()?;
        fs::rename(draft, file).and_then(|()| system::sync_entry(file)).map_err(Error::Storage)
    }

    /// Makes this handle independent of its `Fence`.
    pub fn into_owned(self) -> Entered<'static> {
        Entered { fence: Cow::Owned(self.fence.into_owned()), who: self.who }
    }

    /// Takes the advisory lock for an access. Fails if the token is stale, or if the mark that this holder raised on entering has
    /// been lost.
    fn admitted(&self) -> Result<Turn, Error<io::Error>> {
        match self.check()? {
            (turn, raised) if raised.is_empty() => Ok(turn),
            _ => Err(Error::Storage(io::Error::new(io::ErrorKind::InvalidData, MARK_MISSING))),
        }
    }

    /// Takes the advisory lock and checks the token. Also returns the marks that the token raises.
    fn check(&self) -> Result<(Turn, Raised), Error<io::Error>> {
        let turn = self.turn().map_err(Error::Storage)?;
        let paths: Vec<_> =
            (0..=self.who.ancestors().len()).map(|level| self.fence.marks_at(level)).collect();
        let before = paths.iter().map(|path| read_marks(path)).collect::<io::Result<Vec<_>>>();
        let before = before.map_err(Error::Storage)?;
        let after = paths.into_iter().zip(self.who.admit(&before)?);
        let raised = after.zip(before).filter(|((_, after), before)| after != before);
        Ok((turn, raised.map(|(raised, _)| raised).collect()))
    }

    fn turn(&self) -> io::Result<Turn> {
        let turn = open_for_all(&self.fence.lock, &self.fence.folder)?;
        flock::acquire(&turn, File::try_lock, &self.fence.lock, self.fence.timeout)?;
        Ok(Turn(turn))
    }
}

fn read_marks(path: &Path) -> io::Result<Marks> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Marks::default()),
        Err(error) => return Err(error),
    };
    let numbers = text.trim_end().split_once(' ');
    let marks = numbers
        .and_then(|(exclusive, shared)| Some(Marks::new(exclusive.parse().ok()?, shared.parse().ok()?)));
    marks.ok_or_else(|| {
        let why = format!("{} does not hold the marks of a fence; it was not touched", path.display());
        io::Error::new(io::ErrorKind::InvalidData, why)
    })
}

/// Opens or creates a lock file that every user with write access to its directory can lock.
pub(crate) fn open_for_all(path: &Path, folder: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    match options.clone().create_new(true).open(path) {
        Ok(made) => {
            let mode = system::mode(&fs::metadata(folder)?);
            if let Some(permissions) = mode.and_then(|mode| system::permissions(mode & 0o666)) {
                made.set_permissions(permissions)?;
            }
            Ok(made)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => options.open(path),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn who(token: u64) -> Sequencer {
        format!("exclusive:{token}:x").parse().unwrap()
    }

    #[test]
    fn the_old_holder_is_refused_and_the_file_is_the_new_ones() {
        let folder = leasehold_testkit::scratch().unwrap();
        let fence = Fence::beside(folder.path().join("value")).unwrap();
        let old = fence.enter(who(1)).unwrap();
        assert_eq!(old.read().unwrap(), None);
        let new = fence.enter(who(2)).unwrap();
        assert_eq!(old.write(b"late").unwrap_err().stale().unwrap().seen, 2);
        new.write(b"new").unwrap();
        assert_eq!(new.read().unwrap().unwrap(), b"new");
        assert!(fence.enter(who(1)).is_err());
    }

    #[test]
    fn a_copy_of_the_lock_files_descriptor_does_not_keep_the_turn() {
        let folder = leasehold_testkit::scratch().unwrap();
        let fence = Fence::beside(folder.path().join("value")).unwrap().timeout(Duration::ZERO);
        let entered = fence.enter(who(1)).unwrap();
        let _inherited = entered.turn().unwrap().0.try_clone().unwrap();
        entered.write(b"new").unwrap();
    }

    #[test]
    fn what_is_not_ours_is_not_touched() {
        let folder = leasehold_testkit::scratch().unwrap();
        let fence = Fence::beside(folder.path().join("value")).unwrap();
        fs::write(folder.path().join(".value.marks"), "something").unwrap();
        let error = fence.enter(who(1)).unwrap_err();
        assert!(error.to_string().contains("does not hold the marks of a fence"), "{error}");
        assert_eq!(fs::read(folder.path().join(".value.marks")).unwrap(), b"something");
    }

    #[test]
    fn permissions_and_links_stay() {
        use std::os::unix::fs::symlink;
        let folder = leasehold_testkit::scratch().unwrap();
        let (file, link) = (folder.path().join("value"), folder.path().join("link"));
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        symlink(&file, &link).unwrap();
        let fence = Fence::beside(&link).unwrap();
        fence.enter(who(1)).unwrap().write(b"new").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"new");
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[test]
    fn a_read_only_draft_that_somebody_left_is_in_nobodys_way() {
        let folder = leasehold_testkit::scratch().unwrap();
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o777)).unwrap();
        let fence = Fence::beside(folder.path().join("value")).unwrap();
        let later = std::thread::spawn(move || {
            // The superuser can write read-only files, so this thread acts as another user.
            #[cfg(target_os = "linux")]
            nix::unistd::setfsuid(nix::unistd::Uid::from_raw(65_534));
            fs::write(&fence.draft, "half").unwrap();
            fs::set_permissions(&fence.draft, fs::Permissions::from_mode(0o444)).unwrap();
            fence.enter(who(1)).unwrap().write(b"new").unwrap();
        });
        later.join().unwrap();
        assert_eq!(fs::read(folder.path().join("value")).unwrap(), b"new");
    }

    #[test]
    fn whoever_comes_first_locks_out_no_other_user() {
        let folder = leasehold_testkit::scratch().unwrap();
        fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).unwrap();
        let fence = Fence::beside(folder.path().join("value")).unwrap();
        fence.enter(who(1)).unwrap();
        for path in [&fence.lock, &fence.marks] {
            assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o666, "{}", path.display());
        }
        let other = std::thread::spawn(move || {
            #[cfg(target_os = "linux")]
            nix::unistd::setfsuid(nix::unistd::Uid::from_raw(65_534));
            fence.enter(who(2)).unwrap().write(b"new").unwrap();
        });
        other.join().unwrap();
    }

    #[test]
    fn a_path_that_cannot_be_fenced_says_why() {
        assert!(Fence::beside("/").unwrap_err().to_string().contains("no file name"));
        assert!(Fence::beside("/no/such/folder/x").unwrap_err().to_string().contains("create it first"));
        let folder = leasehold_testkit::scratch().unwrap();
        let link = folder.path().join("link");
        std::os::unix::fs::symlink("value", &link).unwrap();
        assert!(Fence::beside(&link).unwrap_err().to_string().contains("dangling symbolic link"));
    }
}
