//! Data that a release stored opens whole. `dev/compat/README.md` describes the fixtures.

mod archive;
mod engines;
mod fence;
mod jobs;
mod pause;
mod pools;
mod replicas;
mod reservations;
mod restarts;
mod routes;
mod service;

use std::fs;
use std::path::{Path, PathBuf};

use leasehold_testkit::redis::Redis;
use leasehold_testkit::{TempDir, scratch};
use percent_encoding::percent_decode_str;
use serde_json::Value;

fn path(fixture: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(fixture)
}

fn read(fixture: &str) -> String {
    fs::read_to_string(path(fixture)).unwrap_or_else(|e| panic!("fixture {fixture}: {e}"))
}

/// What the release read from the fixture in `directory`.
fn expected(directory: &str) -> Value {
    serde_json::from_str(&read(&format!("{directory}/expected.json"))).unwrap()
}

/// The keys and values of a fixture for a key-value store.
fn entries(directory: &str) -> Vec<(String, String)> {
    read(&format!("{directory}/keys.jsonl")).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// A temporary copy of the files in a fixture directory.
fn copy(directory: &str) -> TempDir {
    let copy = scratch().unwrap();
    copy_into(&path(directory), copy.path());
    copy
}

fn copy_into(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            fs::create_dir(&to).unwrap();
            copy_into(&from, &to);
        } else {
            fs::write(to, fs::read(from).unwrap()).unwrap();
        }
    }
}

/// Runs a fixture that has one Redis command per line, with percent-encoded words.
fn load_redis(server: &Redis, fixture: &str) {
    let mut connection = server.connect().unwrap();
    for line in read(fixture).lines() {
        connection
            .command(line.split(' ').map(|word| percent_decode_str(word).collect::<Vec<u8>>()))
            .unwrap();
    }
}
