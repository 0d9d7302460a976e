//! Objects: the marks are the first line of the object, and every write is conditional on what was read.
//!
//! ```no_run
//! # async fn example(guard: &leasehold_core::Guard, store: std::sync::Arc<dyn object_store::ObjectStore>) -> Result<(), Box<dyn std::error::Error>> {
//! let mut report = leasehold_fence::object::enter(guard, store, "report.json").await?; // raises
//! let old = report.read().await?;
//! report.write("{}").await?;
//! # Ok(()) }
//! ```
//! This needs a store with conditional puts: S3 and compatible stores, Google Cloud Storage, Azure, or the in-memory
//! store. [`object_store`]'s local files work when they are wrapped in a `Local` (feature `object_store_local`).
//! Memory, local files and the S3 emulator moto are tested; the cloud stores are only expected to work. [`enter`]
//! refuses a store that accepts the conditions and ignores them.
//!
//! On S3, the client needs `s3:GetObject` and `s3:PutObject` on the object, and `s3:ListBucket` on the bucket. Without the last,
//! S3 answers the read of a missing object with 403 instead of 404, so a new object cannot be entered.
//!
//! After a conflict (409 or 412) the object is read again and the put is retried. It fails with the store's reason after 100
//! attempts, or after 5 in a row during which the object did not change.
//!
//! The marks are a line such as `leasehold-fence 34 0` before the content. They cannot be metadata, because S3 distinguishes
//! versions by a hash of the content, so a conditional put would not notice a raised mark. Programs that read the object without
//! this module must skip that line. An object without it has not been entered yet.
//!
//! In a hierarchy, these two numbers belong to the root, and each level below it appends two more. The nodes that access one
//! object must therefore be ancestors or descendants of each other.
//!
//! # Cost
//! Raising the mark reads the object and writes it again, because a store has no other conditional update. A holder
//! that writes once therefore uploads the object twice. Each further write is one conditional put.
//!
//! The first `enter` with each `Arc` of a store sends the object twice more, under conditions that must fail. Clone one `Arc`
//! to pay for that only once.
//!
//! # What the fence cannot detect
//! * Programs that write without the fence, and old versions that are restored.
//! * An earlier holder that enters after the object was deleted or overwritten, and the marks with it. A holder that had
//!   already entered gets an error.
//! * Whether a write succeeded if its reply was lost. The store's client retries, and gets [`Error::Stale`] if a later
//!   holder has entered meanwhile. The first attempt may still have succeeded, in which case the later holder has seen
//!   it.

#[cfg(feature = "object_store_local")]
mod local;
mod probe;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_core::Clock;
use leasehold_core::clock::BootClock;
use leasehold_core::kit::backoff::Backoff;
#[cfg(feature = "object_store_local")]
pub use local::Local;
use object_store::path::Path;
use object_store::{
    Attributes, Error as StoreError, GetOptions, ObjectStore, PutMode, PutOptions, PutPayload, PutResult,
    UpdateVersion,
};

use crate::error::MARK_MISSING;
use crate::{Error, Marks, Sequencer};

/// The prefix of the first line.
const MAGIC: &str = "leasehold-fence ";
/// The suffix of the first line if the object was entered but never written.
const ABSENT: &str = " absent";
/// The most attempts at one put.
const ATTEMPTS_MAX: u32 = 100;
/// A put fails after this many consecutive conflicts during which the object's version did not change.
const UNEXPLAINED_MAX: u32 = 5;

/// A handle for fenced reads and writes of an object.
#[derive(Debug)]
pub struct Entered {
    store: Arc<dyn ObjectStore>,
    path: Path,
    who: Sequencer,
    seen: Object,
}

/// An object as it was read.
#[derive(Debug)]
struct Object {
    /// The marks for each level of a hierarchy, root first. A plain lock has one level.
    marks: Vec<Marks>,
    content: Option<Bytes>,
    attributes: Attributes,
    /// The version on which the next put is conditional; `None` if the object does not exist.
    version: Option<UpdateVersion>,
}

/// Raises the mark of the object at `path`, which need not exist. Returns a handle for fenced reads and writes.
///
/// # Errors
/// [`Error::Stale`] if a later holder has entered; otherwise the store's error, after which the outcome may be unknown.
///
/// # Cancel safety
/// If the future is dropped, the mark may or may not be raised. That affects only earlier holders.
pub async fn enter(
    who: impl Into<Sequencer>,
    store: Arc<dyn ObjectStore>,
    path: impl Into<Path>,
) -> Result<Entered, Error<StoreError>> {
    let (who, path) = (who.into(), path.into());
    let seen = Object::get(&*store, &path).await.map_err(Error::Storage)?;
    let mut entered = Entered { store, path, who, seen };
    entered.put(None).await?;
    probe::verify(&entered.store, &entered.path, &entered.seen).await.map_err(Error::Storage)?;
    Ok(entered)
}

impl Entered {
    /// Returns the object's content, or `None` if it was never written.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; otherwise the store's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn read(&mut self) -> Result<Option<Bytes>, Error<StoreError>> {
        self.look().await?;
        Ok(self.seen.content.clone())
    }

    /// Replaces the object.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; otherwise the store's error, after which the outcome may be
    /// unknown.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not take effect.
    pub async fn write(&mut self, content: impl Into<Bytes>) -> Result<(), Error<StoreError>> {
        self.put(Some(content.into())).await
    }

    /// Reads the object again. Fails if the token is stale or a mark has been lost. Otherwise returns the marks, raised to this
    /// holder's tokens.
    async fn look(&mut self) -> Result<Vec<Marks>, Error<StoreError>> {
        let found = Object::get(&*self.store, &self.path).await.map_err(Error::Storage)?;
        let marks = self.who.admit(&found.marks)?;
        if fell(&self.seen.marks, &found.marks) {
            return Err(Error::Storage(failed(format!("{}: {MARK_MISSING}", self.path))));
        }
        self.seen = found;
        Ok(marks)
    }

    /// Writes the new content, or else the current content, if the object is unchanged since it was read. After a
    /// conflict, reads it again and retries unless the token is stale.
    async fn put(&mut self, new: Option<Bytes>) -> Result<(), Error<StoreError>> {
        let mut marks = self.who.admit(&self.seen.marks)?;
        let backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        let (mut attempts, mut unexplained) = (0, 0);
        loop {
            let content = new.clone().or_else(|| self.seen.content.clone());
            let conflict = match self.seen.put(&*self.store, &self.path, &marks, content).await {
                Err(error) if is_conflict(&error) => error,
                done => return done.map_err(Error::Storage),
            };
            let version = self.seen.version.clone();
            marks = self.look().await?;
            if new.is_none() && marks == self.seen.marks && self.seen.version != version {
                // Another reader has already raised the mark to this token or higher.
                return Ok(());
            }
            attempts += 1;
            unexplained = if self.seen.version == version { unexplained + 1 } else { 0 };
            if attempts == ATTEMPTS_MAX || unexplained == UNEXPLAINED_MAX {
                return Err(Error::Storage(failed(format!(
                    "the store rejected {attempts} conditional puts in a row; check that it returns stable ETags, that \
                     this client may read the object, and that no other program keeps writing it: {conflict}"
                ))));
            }
            if unexplained > 0 {
                BootClock.sleep_until(BootClock.now() + backoff.delay_after(unexplained - 1)).await;
            }
        }
    }
}

impl Object {
    async fn get(store: &dyn ObjectStore, path: &Path) -> Result<Self, StoreError> {
        let found = match store.get_opts(path, GetOptions::default()).await {
            Ok(found) => found,
            Err(StoreError::NotFound { .. }) => {
                let attributes = Attributes::default();
                return Ok(Self { marks: Vec::new(), content: None, attributes, version: None });
            }
            Err(error) => return Err(with_permissions(error)),
        };
        let version = UpdateVersion { e_tag: found.meta.e_tag.clone(), version: found.meta.version.clone() };
        let attributes = found.attributes.clone();
        let (marks, content) = open(found.bytes().await?)?;
        Ok(Self { marks, content, attributes, version: Some(version) })
    }

    /// Writes these marks and this content if the object is unchanged.
    async fn put(
        &mut self,
        store: &dyn ObjectStore,
        path: &Path,
        marks: &[Marks],
        content: Option<Bytes>,
    ) -> Result<(), StoreError> {
        let mode = self.version.clone().map_or(PutMode::Create, PutMode::Update);
        let put = self.send(store, path, marks, content.as_ref(), mode).await?;
        self.version = Some(UpdateVersion { e_tag: put.e_tag, version: put.version });
        (self.marks, self.content) = (marks.to_vec(), content);
        Ok(())
    }

    async fn send(
        &self,
        store: &dyn ObjectStore,
        path: &Path,
        marks: &[Marks],
        content: Option<&Bytes>,
        mode: PutMode,
    ) -> Result<PutResult, StoreError> {
        let options = PutOptions { mode, attributes: self.attributes.clone(), ..PutOptions::default() };
        store.put_opts(path, close(marks, content), options).await.map_err(with_permissions)
    }
}

/// Whether a mark is lower than before, or missing.
fn fell(before: &[Marks], now: &[Marks]) -> bool {
    let lower = |(before, now): (&Marks, &Marks)| {
        now.exclusive() < before.exclusive() || now.shared() < before.shared()
    };
    now.len() < before.len() || before.iter().zip(now).any(lower)
}

/// Encodes marks and content.
fn close(marks: &[Marks], content: Option<&Bytes>) -> PutPayload {
    let absent = if content.is_none() { ABSENT } else { "" };
    let pairs: Vec<_> =
        marks.iter().map(|marks| format!("{} {}", marks.exclusive(), marks.shared())).collect();
    let line = format!("{MAGIC}{}{absent}\n", pairs.join(" "));
    [Bytes::from(line)].into_iter().chain(content.cloned()).collect()
}

/// Decodes marks and content.
fn open(stored: Bytes) -> Result<(Vec<Marks>, Option<Bytes>), StoreError> {
    if !stored.starts_with(MAGIC.as_bytes()) {
        return Ok((Vec::new(), Some(stored)));
    }
    let parse = || {
        let end = stored.iter().position(|&byte| byte == b'\n')?;
        let line = std::str::from_utf8(&stored[MAGIC.len()..end]).ok()?;
        let (numbers, absent) = line.strip_suffix(ABSENT).map_or((line, false), |numbers| (numbers, true));
        let numbers: Vec<u64> =
            numbers.split(' ').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let marks: Vec<_> =
            numbers.chunks(2).map(|pair| Some(Marks::new(pair[0], *pair.get(1)?))).collect::<Option<_>>()?;
        Some((marks, (!absent).then(|| stored.slice(end + 1..))))
    };
    parse().ok_or_else(|| failed("the object's first line starts with `leasehold-fence` but has no valid marks; it was not touched"))
}

/// If the error is `PermissionDenied`, adds to its message which permissions the fence needs.
fn with_permissions(error: StoreError) -> StoreError {
    let StoreError::PermissionDenied { path, source } = error else { return error };
    let source = format!(
        "{source}; the fence must read and write the object: on S3, allow s3:GetObject and s3:PutObject on it, and \
         s3:ListBucket on the bucket, without which reading a missing object is denied"
    );
    StoreError::PermissionDenied { path, source: source.into() }
}

fn is_conflict(error: &StoreError) -> bool {
    matches!(error, StoreError::Precondition { .. } | StoreError::AlreadyExists { .. })
}

fn failed(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> StoreError {
    StoreError::Generic { store: "leasehold-fence", source: why.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_stored_can_be_read() {
        for content in [
            None,
            Some(Bytes::new()),
            Some(Bytes::from_static(b"a\nb")),
            Some(Bytes::from_static(b" absent\n")),
        ] {
            for marks in [vec![Marks::new(34, 7)], vec![Marks::new(34, 7), Marks::new(2, 0)]] {
                let stored: Vec<u8> = close(&marks, content.as_ref()).into_iter().flatten().collect();
                assert_eq!(open(stored.into()).unwrap(), (marks, content.clone()));
            }
        }
        let plain = Bytes::from_static(b"nobody has entered");
        assert_eq!(open(plain.clone()).unwrap(), (Vec::new(), Some(plain)));
        for bad in
            ["leasehold-fence ", "leasehold-fence 1\n", "leasehold-fence 1 x\n", "leasehold-fence 1 2 3\n"]
        {
            open(Bytes::from_static(bad.as_bytes())).unwrap_err();
        }
    }
}
