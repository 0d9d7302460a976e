//! Reads certificate files again for each connection, and keeps their last usable contents.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::error::{Error, ErrorKind, Result};
use crate::examine::{Finding, Severity};
use crate::sync::Unpoisoned;
use crate::text::{self, CERTIFICATE_BYTES_MAX};
use crate::warnings::Reporter;

/// A value that is parsed from `N` files together.
pub(super) trait Parse<const N: usize>: Sized {
    fn parse(paths: &[PathBuf; N], contents: &[Vec<u8>; N]) -> Result<Self>;
}

/// The contents of the files at one time.
pub(super) struct Version<T, const N: usize> {
    pub(super) contents: [Vec<u8>; N],
    pub(super) value: T,
}

pub(super) struct Reloaded<T, const N: usize> {
    pub(super) paths: [PathBuf; N],
    /// Whether each path is a regular file. Only those are read again, because a pipe can be read only once, and opening it
    /// again may block.
    is_regular: [bool; N],
    last: Mutex<Arc<Version<T, N>>>,
    unusable: Reporter,
}

impl<T: Parse<N>, const N: usize> Reloaded<T, N> {
    pub(super) fn load(paths: [&Path; N]) -> Result<Self> {
        let mut contents = std::array::from_fn(|_| Vec::new());
        for (path, bytes) in paths.iter().zip(&mut contents) {
            *bytes = read(path)?;
        }
        Ok(Self { is_regular: paths.map(Path::is_file), ..Self::fixed(paths, contents)? })
    }

    /// Contents that are never read again. The paths only name them in messages.
    pub(super) fn fixed(paths: [&Path; N], contents: [Vec<u8>; N]) -> Result<Self> {
        let paths = paths.map(Path::to_owned);
        let last = Mutex::new(Arc::new(Version { value: T::parse(&paths, &contents)?, contents }));
        Ok(Self { paths, is_regular: [false; N], last, unusable: Reporter::default() })
    }

    /// The files' current contents, or their last usable contents if they are unusable now. In the middle of a rotation, one
    /// file may be missing, incomplete or older than the other.
    pub(super) fn current(&self) -> Arc<Version<T, N>> {
        let last = self.last();
        match self.read_again(&last) {
            Ok(current) => {
                self.unusable.clear();
                *self.last.lock().unpoisoned() = Arc::clone(&current);
                current
            }
            Err(error) => {
                let message = format!("{error}, so new connections use the earlier contents");
                let remedy = "repair the file, unless it is being replaced right now";
                self.unusable.warn(Finding::new("tls", Severity::Warning, message, remedy));
                last
            }
        }
    }

    /// What the files held when they were last read.
    pub(super) fn last(&self) -> Arc<Version<T, N>> {
        Arc::clone(&self.last.lock().unpoisoned())
    }

    /// Reads the files, and parses them if they have changed. Comparing the contents detects a write, a rename and a new
    /// symbolic link alike.
    fn read_again(&self, last: &Arc<Version<T, N>>) -> Result<Arc<Version<T, N>>> {
        let mut contents = std::array::from_fn(|_| Vec::new());
        for (nth, bytes) in contents.iter_mut().enumerate() {
            *bytes = if self.is_regular[nth] { read(&self.paths[nth])? } else { last.contents[nth].clone() };
        }
        if contents == last.contents {
            return Ok(Arc::clone(last));
        }
        Ok(Arc::new(Version { value: T::parse(&self.paths, &contents)?, contents }))
    }
}

/// Reads PEM as text. Any other file stays as it is, because it may be DER.
pub(super) fn read(path: &Path) -> Result<Vec<u8>> {
    let bytes = text::read_bytes(path, CERTIFICATE_BYTES_MAX).map_err(|why| unusable(path, why))?;
    Ok(text::decode(&bytes).map_or(bytes, String::into_bytes))
}

pub(super) fn unusable(file: &Path, why: impl std::fmt::Display) -> Error {
    let file = file.to_string_lossy();
    // Do not quote a value that is itself PEM. sqlx writes PEM into a URL if it has no file, and that may be a private key.
    let message = if file.contains("-----BEGIN") {
        "a certificate or key is given as text; write it to a file, and name that file".to_owned()
    } else {
        format!("cannot use `{file}` as a certificate or key in PEM: {why}")
    };
    Error::new(ErrorKind::InvalidInput, "connect", message)
}
