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
//! A library that needs a path writes into a [`Draft`], which is in the directory `.report.json.stage`. A holder that enters
//! removes the drafts of stale holders, so a killed writer leaves nothing for good.
//!
//! Several users can share a file in a directory that all of them may write to. The marks and the lock file get the
//! directory's permissions without the execute bits, whatever the umask. The file itself is created with its first
//! writer's umask, and then keeps its permissions. As far as the writer may set them, it also keeps its owner and group, and
//! the fence's own files get those of the directory. For a group, set the directory's mode to `2770`, so that the files
//! belong to the group.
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

mod draft;
pub(crate) mod sharing;

use std::borrow::Cow;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_core::system;

pub use self::draft::Draft;
use crate::error::MARK_MISSING;
use crate::{Error, Marks, Sequencer, flock};

/// The fence of one file.
#[derive(Clone, Debug)]
pub struct Fence {
    file: PathBuf,
    marks: PathBuf,
    lock: PathBuf,
    /// The temporary file that is renamed into position. One is enough, because it is only written under the lock.
    draft: PathBuf,
    /// The directory of the [`Draft`]s. It exists only while there are any.
    stage: PathBuf,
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
            Err(error) => return Err(at(path.as_ref())(error)),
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
            stage: beside(".stage"),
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

    /// Raises the mark, removes the [drafts](Draft) of stale holders, and returns a handle for fenced reads and writes.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; otherwise the file system's error.
    pub fn enter(&self, who: impl Into<Sequencer>) -> Result<Entered<'_>, Error<io::Error>> {
        let entered = Entered { fence: Cow::Borrowed(self), who: who.into() };
        let (turn, raised) = entered.turn()?;
        for (path, marks) in raised {
            let text = format!("{} {}\n", marks.exclusive(), marks.shared());
            // Every user that can take the lock must be able to read the marks.
            let lock = turn.0.metadata().map_err(at(&self.lock)).map_err(Error::Storage)?;
            self.replace(&path, text.as_bytes(), Some(&lock)).map_err(Error::Storage)?;
        }
        // Large drafts take long to remove, so other accesses do not wait for that.
        drop(turn);
        self.remove_stale_drafts();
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

    /// Atomically replaces the file at `path` with `content`, and gives it the permissions and the owner of `model`.
    fn replace(&self, path: &Path, content: &[u8], model: Option<&Metadata>) -> io::Result<()> {
        // A killed process may have left a temporary file, which can be read-only.
        match fs::remove_file(&self.draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(&self.draft)(error)),
            _ => {}
        }
        let mut draft = File::create_new(&self.draft).map_err(at(&self.draft))?;
        let mut publish = || {
            model.map_or(Ok(()), |model| sharing::imitate(&draft, &self.draft, model))?;
            draft.write_all(content)?;
            draft.sync_all()?;
            fs::rename(&self.draft, path)
        };
        let published = publish().inspect_err(|_| drop(fs::remove_file(&self.draft)));
        published.and_then(|()| system::sync_entry(path)).map_err(at(path))
    }

    /// Takes the advisory lock.
    fn turn(&self, timeout: Duration) -> io::Result<Turn> {
        let turn = sharing::open_for_all(&self.lock, &self.file).map_err(at(&self.lock))?;
        flock::acquire(&turn, File::try_lock, &self.lock, timeout)?;
        Ok(Turn(turn))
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
            Err(error) => Err(Error::Storage(at(&self.fence.file)(error))),
        }
    }

    /// Replaces the file. It is on disk when this returns.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; otherwise the file system's error, after which the file has
    /// either its old or its new content.
    pub fn write(&self, content: &[u8]) -> Result<(), Error<io::Error>> {
        let _turn = self.admitted()?;
        let old = fs::metadata(&self.fence.file).ok();
        self.fence.replace(&self.fence.file, content, old.as_ref()).map_err(Error::Storage)
    }

    /// Returns a temporary path for [`replace_with`](Self::replace_with), at which a library can create the new file.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; otherwise the file system's error.
    pub fn draft(&self) -> Result<Draft, Error<io::Error>> {
        let _turn = self.admitted()?;
        Draft::create(&self.fence, &self.who).map_err(Error::Storage)
    }

    /// Like [`write`](Self::write), but renames `draft`: a [`Draft`], or another finished file on the same file system. The draft
    /// stays after a refusal.
    ///
    /// # Errors
    /// As `write`. Also if other files were created beside a `Draft`, because they cannot be published with it.
    pub fn replace_with(&self, draft: impl AsRef<Path>) -> Result<(), Error<io::Error>> {
        let (draft, file) = (draft.as_ref(), &self.fence.file);
        // A large file takes long to flush, so that happens before the advisory lock is taken.
        let flush = || {
            let opened = OpenOptions::new().write(true).open(draft)?;
            fs::metadata(file).map_or(Ok(()), |old| sharing::imitate(&opened, draft, &old))?;
            opened.sync_all()
        };
        let prepared = self.fence.check_companions(draft).and_then(|()| flush().map_err(at(draft)));
        // A refusal comes first, because a later holder may have removed the draft.
        let _turn = self.admitted()?;
        let publish = || fs::rename(draft, file).and_then(|()| system::sync_entry(file)).map_err(at(file));
        prepared.and_then(|()| publish()).map_err(Error::Storage)
    }

    /// Checks the token without an access, for example to learn why a [`Draft`] has disappeared. It does not wait.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; otherwise the file system's error.
    pub fn check(&self) -> Result<(), Error<io::Error>> {
        self.raised().map(drop)
    }

    /// Makes this handle independent of its `Fence`.
    pub fn into_owned(self) -> Entered<'static> {
        Entered { fence: Cow::Owned(self.fence.into_owned()), who: self.who }
    }

    /// Takes the advisory lock for an access. Fails if the token is stale, or if the mark that this holder raised on entering has
    /// been lost.
    fn admitted(&self) -> Result<Turn, Error<io::Error>> {
        match self.turn()? {
            (turn, raised) if raised.is_empty() => Ok(turn),
            _ => Err(Error::Storage(io::Error::new(io::ErrorKind::InvalidData, MARK_MISSING))),
        }
    }

    /// Takes the advisory lock and checks the token. Also returns the marks that the token raises.
    fn turn(&self) -> Result<(Turn, Raised), Error<io::Error>> {
        let turn = self.fence.turn(self.fence.timeout).map_err(Error::Storage)?;
        Ok((turn, self.raised()?))
    }

    fn raised(&self) -> Result<Raised, Error<io::Error>> {
        let paths: Vec<_> =
            (0..=self.who.ancestors().len()).map(|level| self.fence.marks_at(level)).collect();
        let before = paths.iter().map(|path| read_marks(path)).collect::<io::Result<Vec<_>>>();
        let before = before.map_err(Error::Storage)?;
        let after = paths.into_iter().zip(self.who.admit(&before)?);
        let raised = after.zip(before).filter(|((_, after), before)| after != before);
        Ok(raised.map(|(raised, _)| raised).collect())
    }
}

/// Adds the path to an error of the file system, and keeps its kind.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn read_marks(path: &Path) -> io::Result<Marks> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Marks::default()),
        Err(error) => return Err(at(path)(error)),
    };
    let numbers = text.trim_end().split_once(' ');
    let marks = numbers
        .and_then(|(exclusive, shared)| Some(Marks::new(exclusive.parse().ok()?, shared.parse().ok()?)));
    marks.ok_or_else(|| {
        let why = format!("{} does not hold the marks of a fence; it was not touched", path.display());
        io::Error::new(io::ErrorKind::InvalidData, why)
    })
}

#[cfg(test)]
mod tests;
