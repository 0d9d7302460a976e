//! Replaces the tokens file atomically, one editor at a time.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use leasehold::{Error, Result};
use leasehold_core::system::{MORE_DESCRIPTORS, is_out_of_descriptors};
use tempfile::NamedTempFile;

use crate::config::files::{FILE_BYTES_MAX, refusal};

/// How many symbolic links are followed, as in Linux.
const LINKS_MAX: usize = 40;

/// The exclusive right to replace the file.
pub(super) struct Edit {
    /// The path after resolving symbolic links, so that replacing the file leaves a link to it intact.
    path: PathBuf,
    /// The file's directory, which is open and locked. The lock is on the directory because the file may not exist yet, and each
    /// edit gives it a new inode.
    directory: File,
}

impl Edit {
    /// Takes the lock for editing, and blocks while another editor has it.
    pub(super) fn begin(path: &Path) -> Result<Self> {
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            let Ok(target) = fs::read_link(&path) else { break };
            path = directory_of(&path).join(target);
        }
        let directory = File::open(directory_of(&path)).and_then(|file| file.lock().map(|()| file));
        Ok(Self { directory: directory.map_err(|error| unwritable(&path, &error))?, path })
    }

    /// Whether the file is missing or empty. An administrator may create an empty file first, to set its owner and mode.
    pub(super) fn is_new(&self) -> bool {
        match fs::metadata(&self.path) {
            Ok(metadata) => metadata.is_file() && metadata.len() == 0,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Writes the new contents beside the file.
    pub(super) fn stage(&self, text: &str) -> Result<NamedTempFile> {
        if text.len() > FILE_BYTES_MAX {
            let (path, max) = (self.path.display(), FILE_BYTES_MAX >> 20);
            return Err(refusal(&format!("`{path}` would be larger than {max} MiB; revoke unused tokens")));
        }
        self.write(text).map_err(|error| unwritable(&self.path, &error))
    }

    /// Replaces the file with the staged one.
    pub(super) fn commit(&self, staged: NamedTempFile) -> Result<()> {
        let replaced = staged.persist(&self.path).map_err(io::Error::from);
        replaced.and_then(|_| self.directory.sync_all()).map_err(|error| unwritable(&self.path, &error))
    }

    fn write(&self, text: &str) -> io::Result<NamedTempFile> {
        // A temporary file is created with mode 0600, so a new tokens file is private.
        let mut new = NamedTempFile::new_in(directory_of(&self.path))?;
        if let Ok(old) = fs::metadata(&self.path) {
            fchown(new.as_file(), Some(old.uid()), Some(old.gid()))?;
            new.as_file().set_permissions(old.permissions())?;
        }
        new.write_all(text.as_bytes())?;
        new.as_file().sync_all()?;
        Ok(new)
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn unwritable(path: &Path, error: &io::Error) -> Error {
    let remedy = match error.kind() {
        _ if is_out_of_descriptors(error) => MORE_DESCRIPTORS,
        io::ErrorKind::NotFound => "create its directory first",
        io::ErrorKind::PermissionDenied => "run this as root, or as the owner of the file and its directory",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "its disk is full, so free some space or inodes, or raise the quota"
        }
        _ => "check that its directory is writable",
    };
    refusal(&format!("cannot write the tokens file `{}`: {error}; {remedy}", path.display()))
}
