//! Tests of the example programs and of the manual.

use std::path::{Path, PathBuf};

mod axum_shop;
mod engine_tables;
mod go_client;
mod guides;
mod imports;
mod links;
mod markdown;
mod programs;
mod sql;
mod version;

/// The root of the repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Reads a file, given by its path in the repository.
fn page(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}
