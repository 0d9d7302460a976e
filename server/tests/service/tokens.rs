//! A file of bearer tokens for a test's service.

use std::path::PathBuf;

use leasehold_server::Right;
use leasehold_server::tokens::{self, Grant};
use leasehold_testkit::TempDir;

use crate::support::{Http, Service};

pub(crate) const ALL_RIGHTS: &[Right] = &[Right::Read, Right::Lock, Right::Admin];

/// A grant without a maximum TTL. If `prefixes` is empty, it allows all names.
pub(crate) fn grant(name: &str, prefixes: &[&str], rights: &[Right]) -> Grant {
    let prefixes = prefixes.iter().map(|&prefix| prefix.into()).collect();
    Grant { name: name.into(), prefixes, rights: rights.into(), max_ttl: None }
}

/// The path of a tokens file in a new directory.
pub(crate) struct TokensFile {
    pub(crate) path: PathBuf,
    pub(crate) directory: TempDir,
}

impl TokensFile {
    pub(crate) fn new() -> Self {
        let directory = leasehold_testkit::scratch().unwrap();
        Self { path: directory.path().join("tokens.json"), directory }
    }

    /// Adds a bearer token to the file, and returns its secret.
    pub(crate) fn create(&self, grant: &Grant) -> String {
        tokens::create(&self.path, grant, Ok::<_, leasehold::Error>).unwrap()
    }

    pub(crate) fn grant(&self, name: &str, prefixes: &[&str], rights: &[Right]) -> String {
        self.create(&grant(name, prefixes, rights))
    }
}

impl Service {
    pub(crate) fn client_with(&self, secret: &str) -> Http {
        let mut http = self.http.clone();
        http.bearer = Some(secret.into());
        http
    }
}
