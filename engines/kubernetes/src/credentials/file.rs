//! Reads a kubeconfig, a token or a certificate from its file.

use std::path::Path;

use leasehold_core::{Result, text};

use crate::error::invalid;

pub(super) fn read_text(what: &str, path: &Path, max: u64) -> Result<String> {
    text::read(path, max).map_err(|why| invalid(format!("cannot read {what} `{}`: {why}", path.display())))
}
