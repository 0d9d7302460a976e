//! Creates, lists and revokes the bearer tokens in a tokens file.
//!
//! The file holds only hashes of the tokens. A running [`Server`](crate::Server) reloads it when it changes. These functions
//! block, and several processes may call them on one file at once.
//!
//! ```no_run
//! use std::path::Path;
//!
//! use leasehold_server::Right;
//! use leasehold_server::tokens::{self, Grant};
//!
//! let grant = Grant { name: "shop".into(), prefixes: vec!["shop/".into()], rights: vec![Right::Lock], max_ttl: None };
//! let secret = tokens::create(Path::new("tokens.json"), &grant, Ok::<_, leasehold::Error>)?;
//! # Ok::<(), leasehold::Error>(())
//! ```

mod edit;
pub(crate) mod format;
mod grant;
pub(crate) mod right;
pub(crate) mod secret;

use std::path::Path;

use leasehold::{Error, Result};
use serde::Serialize;

use crate::config::files::refusal;
use edit::Edit;
use format::Record;

pub use grant::Grant;

/// A bearer token in the file. It does not reveal the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// The first 12 hexadecimal digits of the token's SHA-256 hash.
    pub id: String,
    /// What the token allows.
    #[serde(flatten)]
    pub grant: Grant,
}

/// Adds a bearer token to the file, and creates the file if it is missing. `deliver` gets the secret, which cannot be recovered
/// later, so the token is stored only if `deliver` succeeds.
///
/// # Errors
/// That of `deliver`, or [`InvalidInput`](leasehold::ErrorKind::InvalidInput) if the grant is invalid, or the file cannot be read or
/// replaced.
pub fn create<T, E: From<Error>>(
    path: &Path,
    grant: &Grant,
    deliver: impl FnOnce(String) -> Result<T, E>,
) -> Result<T, E> {
    grant.check().map_err(|why| refusal(&why))?;
    let edit = Edit::begin(path)?;
    let mut records = if edit.is_new() { Vec::new() } else { format::read(path)? };
    let secret = secret::generate();
    records.push(Record { sha256: secret::hash(&secret), grant: grant.clone() });
    let staged = edit.stage(&format::write(&records))?;
    let delivered = deliver(secret)?;
    edit.commit(staged)?;
    Ok(delivered)
}

/// Removes all bearer tokens of the principal with this name, or the single token with this id or secret. Returns the removed
/// tokens.
///
/// # Errors
/// [`InvalidInput`](leasehold::ErrorKind::InvalidInput) if no token matches, or the file cannot be read or replaced.
pub fn revoke(path: &Path, name_or_id: &str) -> Result<Vec<Entry>> {
    let edit = Edit::begin(path)?;
    let hash = secret::hash(name_or_id);
    let (revoked, kept): (Vec<_>, Vec<_>) = format::read(path)?.into_iter().partition(|record| {
        record.grant.name == name_or_id || record.id() == name_or_id || record.sha256 == hash
    });
    if revoked.is_empty() {
        let what = if secret::occurs_in(name_or_id) {
            "this secret".into()
        } else {
            format!("the name or id `{name_or_id}`")
        };
        return Err(refusal(&format!(
            "no bearer token in `{}` has {what}; `leasehold token list` shows the names and ids",
            path.display()
        )));
    }
    edit.commit(edit.stage(&format::write(&kept))?)?;
    Ok(revoked.into_iter().map(Entry::new).collect())
}

/// The bearer tokens in the file, oldest first.
///
/// # Errors
/// [`InvalidInput`](leasehold::ErrorKind::InvalidInput) if the file cannot be read or is invalid.
pub fn list(path: &Path) -> Result<Vec<Entry>> {
    Ok(format::read(path)?.into_iter().map(Entry::new).collect())
}

impl Entry {
    fn new(record: Record) -> Self {
        Self { id: record.id().into(), grant: record.grant }
    }
}
