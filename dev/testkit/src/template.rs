//! Cached copies of freshly initialized data directories. `initdb` and `mariadb-install-db` cost more than most tests do.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::Path;
use std::process::Command;

use crate::tools;

/// Fills the directory `data` with what `initialize` would put there, which runs only if the cache has no copy yet.
///
/// The copy belongs to this build of `program` and to these `arguments`, so an upgrade of the server makes a new one.
pub(crate) fn fill(
    data: &Path,
    (program, arguments): (&Path, &[&str]),
    initialize: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let file = fs::metadata(program)?;
    let mut key = DefaultHasher::new();
    (program, file.len(), file.modified()?, arguments).hash(&mut key);
    let templates = tools::cache().join("templates");
    let template = templates.join(format!("{:016x}", key.finish()));
    if template.is_dir() {
        return copy(&template, data);
    }
    initialize()?;
    fs::create_dir_all(&templates)?;
    // Renamed when complete, so that no test sees half a copy.
    let staging = tempfile::tempdir_in(&templates)?;
    let staged = staging.path().join("data");
    copy(data, &staged)?;
    match fs::rename(&staged, &template) {
        // Another test was faster.
        Err(_) if template.is_dir() => Ok(()),
        renamed => renamed,
    }
}

/// Copies a directory with its owners and modes.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let output = Command::new("cp").args(["-aT", "--sparse=always"]).args([from, to]).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
}
