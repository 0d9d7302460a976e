//! Reads a kubeconfig, a token or a certificate from its file.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use leasehold_core::Result;

use crate::error::invalid;

const FILE_BYTES_MAX: u64 = 16 << 20;

pub(super) fn read_text(what: &str, path: &Path) -> Result<String> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    read.map_err(|why| {
        invalid(format!("cannot read {what} `{}`: {why}; check the path and its permissions", path.display()))
    })?;
    Ok(text)
}
