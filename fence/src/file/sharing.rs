//! Sets the permissions and owners of new files, so that one user's access locks out no other user.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::path::Path;

use leasehold_core::system;

/// The bit of a directory in which only a file's owner may replace it, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Gives `file`, which is open at `path`, the permissions of `model`, and its owner and group as far as this user may.
pub(super) fn imitate(file: &File, path: &Path, model: &Metadata) -> io::Result<()> {
    // The permissions come first, because a process that may give a file away need not be allowed to change it afterwards.
    file.set_permissions(model.permissions())?;
    system::copy_owner(path, model);
    // A change of owner clears the set-user-ID and set-group-ID bits.
    let _ = file.set_permissions(model.permissions());
    Ok(())
}

/// Gives `path`, a new entry of the fence of `fenced`, those permissions of their directory that are in `mask`. It also gets the
/// directory's owner, or that of `fenced` if no other user may replace that file.
fn share(
    path: &Path,
    fenced: &Path,
    mask: u32,
    set: impl FnOnce(Permissions) -> io::Result<()>,
) -> io::Result<()> {
    let folder = fs::metadata(fenced.parent().unwrap_or(fenced))?;
    let mode = system::mode(&folder).unwrap_or_default();
    system::permissions(mode & mask).map_or(Ok(()), set)?;
    if mode & STICKY == 0 {
        system::copy_owner(path, &folder);
    } else if let Ok(fenced) = fs::metadata(fenced) {
        system::copy_owner(path, &fenced);
    }
    Ok(())
}

/// Opens or creates the lock file of `fenced`, which every user with write access to their directory can lock.
pub(crate) fn open_for_all(path: &Path, fenced: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    match options.clone().create_new(true).open(path) {
        Ok(made) => share(path, fenced, 0o666, |mode| made.set_permissions(mode)).map(|()| made),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => options.open(path),
        Err(error) => Err(error),
    }
}

/// Creates a directory beside `fenced` unless it exists. Every user that may create `fenced` may create entries in it.
pub(super) fn create_dir_for_all(path: &Path, fenced: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Ok(()) => share(path, fenced, 0o7777, |mode| fs::set_permissions(path, mode)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}
