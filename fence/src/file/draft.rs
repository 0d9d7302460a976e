//! Temporary paths for libraries, and the removal of those that killed writers have left.
//!
//! A draft of `report.json` is `.report.json.stage/MODE-TOKENS.N/report.json`, where `TOKENS` are those of the holder's path, joined
//! by `-`. The drafts of a file have a directory of their own, so that finding them costs the same however many files are beside it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_core::{Mode, system};

use super::{Fence, at, read_marks, sharing};
use crate::Sequencer;

/// A temporary path at which the new file is to be created. It has the fenced file's name, because libraries choose a format by
/// that, in an empty directory that only this user can access.
///
/// That directory is removed when this value is dropped, or when a later holder enters. Writing to the path can then fail with
/// `NotFound`, and [`Entered::check`](super::Entered::check) returns the refusal.
///
/// ```no_run
/// # fn example(guard: &leasehold_core::Guard) -> Result<(), Box<dyn std::error::Error>> {
/// let fence = leasehold_fence::file::Fence::beside("/srv/model.bin")?;
/// let model = fence.enter(guard)?;
/// let draft = model.draft()?;
/// std::fs::copy("/mnt/models/latest.bin", &draft)?;
/// model.replace_with(&draft)?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Draft {
    fence: Fence,
    folder: PathBuf,
    path: PathBuf,
}

impl Draft {
    /// The caller has the advisory lock, so that the stage is not removed meanwhile.
    pub(super) fn create(fence: &Fence, who: &Sequencer) -> io::Result<Self> {
        sharing::create_dir_for_all(&fence.stage, &fence.file).map_err(at(&fence.stage))?;
        let mode = if who.mode() == Mode::Shared { "shared" } else { "exclusive" };
        let holder = who.path().fold(mode.to_owned(), |text, hold| format!("{text}-{}", hold.token().get()));
        let mut nth = 0_u64;
        loop {
            let folder = fence.stage.join(format!("{holder}.{nth}"));
            match system::create_private_dir(&folder) {
                Ok(()) => {
                    let path = folder.join(fence.file.file_name().unwrap_or_default());
                    return Ok(Self { fence: fence.clone(), folder, path });
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => nth += 1,
                Err(error) => return Err(at(&folder)(error)),
            }
        }
    }
}

impl AsRef<Path> for Draft {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
        self.fence.remove_empty_stage();
    }
}

impl Fence {
    /// Fails if `draft` is the path of a [`Draft`], and has other files beside it.
    pub(super) fn check_companions(&self, draft: &Path) -> io::Result<()> {
        let Some(folder) = draft.parent().filter(|folder| folder.parent() == Some(&self.stage)) else {
            return Ok(());
        };
        for entry in fs::read_dir(folder).map_err(at(folder))? {
            let name = entry.map_err(at(folder))?.file_name();
            if Some(&*name) != draft.file_name() {
                let why = format!(
                    "{} was not replaced, because `{}` was created beside its draft, and only one file can be replaced \
                     atomically; write a single file, such as an archive, and close it and remove temporary files first",
                    self.file.display(),
                    name.display()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
            }
        }
        Ok(())
    }

    /// Removes the drafts that the marks keep from ever being published. What cannot be removed is left to a later holder.
    pub(super) fn remove_stale_drafts(&self) {
        let Ok(entries) = fs::read_dir(&self.stage) else { return };
        for entry in entries.flatten() {
            if entry.file_name().to_str().and_then(|name| self.is_stale(name)) == Some(true) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        self.remove_empty_stage();
    }

    /// Whether the holder in the name of a draft's directory is stale. `None` for another name, or if the marks cannot be read.
    fn is_stale(&self, name: &str) -> Option<bool> {
        let (mode, tokens) = match name.split_once('.')?.0.split_once('-')? {
            ("exclusive", tokens) => (Mode::Exclusive, tokens),
            ("shared", tokens) => (Mode::Shared, tokens),
            _ => return None,
        };
        let tokens = tokens.split('-').map(|token| token.parse().ok()).collect::<Option<Vec<u64>>>()?;
        for (level, token) in tokens.iter().enumerate() {
            let mode = if level + 1 < tokens.len() { Mode::Shared } else { mode };
            if *token < read_marks(&self.marks_at(level)).ok()?.barrier(mode) {
                return Some(true);
            }
        }
        Some(false)
    }

    /// This does not wait for another access, which may be creating a draft.
    fn remove_empty_stage(&self) {
        if let Ok(_turn) = self.turn(Duration::ZERO) {
            let _ = fs::remove_dir(&self.stage);
        }
    }
}
