//! An object store on local files, with conditional puts.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::thread;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::stream::BoxStream;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};
use tokio::sync::oneshot;

use super::failed;
use crate::file::sharing::open_for_all;
use crate::flock;

/// A [`LocalFileSystem`] that supports conditional puts ([`PutMode::Update`]) among all processes that use this
/// wrapper.
///
/// Beside `report.json` it keeps `report.json#0`, a name that `object_store` reserves and does not list. That file is
/// locked during a put, as in [`file`](crate::file). It also counts the puts, because modification times and inode
/// numbers repeat too soon to identify a version.
///
/// # Cost
/// A put waits for other puts of its object, checks the file and writes the counter, without `fsync`. A read also reads
/// the counter. Each operation runs on its own thread, and fails if another process keeps the counter locked for 30 s.
///
/// # What the fence cannot detect
/// * Programs that change a file directly between a check and its put.
/// * Copies, renames, deletes and multipart uploads, which go straight to the files.
/// * Accesses from other machines, on a network file system that does not share advisory locks.
#[derive(Clone, Debug)]
pub struct Local {
    files: LocalFileSystem,
}

/// The lock on one object's counter. It is released when dropped.
struct Turn {
    counter: File,
    puts: u64,
}

impl Local {
    /// Wraps `files`. Use [`with_fsync`](LocalFileSystem::with_fsync) if they must survive a power failure.
    pub fn new(files: LocalFileSystem) -> Self {
        Self { files }
    }

    fn counter(&self, location: &Path) -> Result<PathBuf> {
        let mut path = self.files.path_to_filesystem(location)?.into_os_string();
        path.push("#0");
        Ok(path.into())
    }

    /// Waits until no put is running, and locks the object's counter. Returns `None` for an object that was never put.
    fn turn_to_get(&self, location: &Path) -> Result<Option<Turn>> {
        let path = self.counter(location)?;
        let counter = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(failed)?,
        };
        flock::acquire(&counter, File::try_lock_shared, &path, flock::TIMEOUT).map_err(failed)?;
        Turn::at(counter).map(Some).map_err(failed)
    }

    fn turn_to_put(&self, location: &Path) -> Result<Turn> {
        let (path, object) = (self.counter(location)?, self.files.path_to_filesystem(location)?);
        let lock = || {
            fs::create_dir_all(path.parent().unwrap_or(&path))?;
            let counter = open_for_all(&path, &object)?;
            flock::acquire(&counter, File::try_lock, &path, flock::TIMEOUT)?;
            Turn::at(counter)
        };
        lock().map_err(failed)
    }

    fn put_in_turn(
        &self,
        location: &Path,
        payload: PutPayload,
        mut options: PutOptions,
    ) -> Result<PutResult> {
        let mut turn = self.turn_to_put(location)?;
        let now = match at_once(self.files.head(location)) {
            Err(Error::NotFound { .. }) => None,
            found => Some(found?),
        };
        match &options.mode {
            PutMode::Create if now.is_some() => {
                let source = "another writer created it first".into();
                return Err(Error::AlreadyExists { path: location.to_string(), source });
            }
            PutMode::Update(read)
                if now.is_none_or(|now| read.e_tag != now.e_tag || read.version != Some(turn.version())) =>
            {
                let source = "it is not the version that was read".into();
                return Err(Error::Precondition { path: location.to_string(), source });
            }
            PutMode::Update(_) => options.mode = PutMode::Overwrite,
            PutMode::Create | PutMode::Overwrite => {}
        }
        // Increment the counter before the put. A crash in between changes the version but not the object, which is
        // harmless.
        turn.count().map_err(failed)?;
        let put = at_once(self.files.put_opts(location, payload, options))?;
        Ok(PutResult { version: Some(turn.version()), ..put })
    }

    fn get_in_turn(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        // Read the counter before the object. If the first put happens in between, the version is too old and a
        // conditional put fails.
        let turn = self.turn_to_get(location)?;
        let mut found = at_once(self.files.get_opts(location, options))?;
        found.meta.version = Some(turn.map_or_else(|| 0.to_string(), |turn| turn.version()));
        Ok(found)
    }
}

impl Turn {
    fn at(mut counter: File) -> io::Result<Self> {
        let mut text = String::new();
        counter.read_to_string(&mut text)?;
        // A newly created counter is empty.
        let puts = if text.is_empty() { 0 } else { text.trim_end().parse().map_err(io::Error::other)? };
        Ok(Self { counter, puts })
    }

    /// Increments the counter. It is overwritten in place with a fixed number of digits, so the file has a valid number even if
    /// the process is killed.
    fn count(&mut self) -> io::Result<()> {
        self.puts += 1;
        self.counter.rewind()?;
        self.counter.write_all(format!("{:020}\n", self.puts).as_bytes())
    }

    fn version(&self) -> String {
        self.puts.to_string()
    }
}

/// Runs `work` to completion on a new thread, even if the caller stops waiting or the runtime shuts down, because the file lock
/// must stay held until its put has finished. It does not use the runtime's blocking threads: all of them could be waiting for a
/// file lock whose holder needs one more such thread, which would be a deadlock.
async fn apart<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let (answer, answered) = oneshot::channel();
    let work = move || drop(answer.send(work()));
    thread::Builder::new().name("leasehold-fence".into()).spawn(work).map_err(failed)?;
    answered.await.map_err(failed)?
}

/// Completes a `LocalFileSystem` call. Outside a runtime these calls are synchronous.
fn at_once<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    work.now_or_never().unwrap_or_else(|| {
        Err(failed("the local file system did not complete synchronously outside a runtime"))
    })
}

impl fmt::Display for Local {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Local({})", self.files)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl ObjectStore for Local {
    /// The put continues if its future is dropped.
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let (this, location) = (self.clone(), location.clone());
        apart(move || this.put_in_turn(&location, payload, options)).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let (this, location) = (self.clone(), location.clone());
        apart(move || this.get_in_turn(&location, options)).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.files.put_multipart_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.files.get_ranges(location, ranges).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.files.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.files.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.files.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.files.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.files.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.files.rename_opts(from, to, options).await
    }
}
