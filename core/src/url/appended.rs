//! Refuses `?option=value` that was appended to a URL which already had options.
//!
//! The `?` is never read as `&`. That could move the locks that releases before 0.9 have stored under such a URL.

use super::{LOCK_SPACE_OPTIONS, is_secret, refuse};
use crate::error::Result;

/// How the names of the options end whose value is itself a secret.
const SECRET_ENDINGS: [&str; 6] = ["pass", "passwd", "password", "pwd", "token", "secret"];

/// A secret may contain `?name=` by chance. So within a secret, a name counts only if it is one of these, or has one of
/// [`LIKELY_WORDS`] in it.
const LIKELY_OPTIONS: &str = "ca cert key db dc ns keys host port user region layout service options";
const LIKELY_WORDS: &str =
    "ssl tls verify channel_binding search_path dbname database datacenter namespace endpoint timeout";

/// Checks the options of a URL, which are not yet decoded. The error quotes nothing, because any part may be a secret.
pub(super) fn check(query: &str) -> Result<()> {
    if !query.split('&').any(|pair| swallows_option(&pair.to_ascii_lowercase())) {
        return Ok(());
    }
    Err(refuse(
        "the engine URL has a second `?`, so the option after it would not be applied; delete that option to keep the locks \
         where they are, or write `&` to apply it, which for `schema`, `prefix` or `db` moves the locks and must be done in all \
         clients together (a `?` that belongs to a value is written `%3F`)",
    ))
}

fn swallows_option(pair: &str) -> bool {
    let key = pair.split(['=', '?']).next().unwrap_or_default();
    let is_in_secret = SECRET_ENDINGS.iter().any(|ending| key.ends_with(ending));
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "_-.[]%".contains(c);
    let mut names = pair.split('?').skip(1).filter_map(|rest| Some(rest.split_once('=')?.0));
    names.any(|name| !name.is_empty() && name.chars().all(is_in_name) && (!is_in_secret || is_likely(name)))
}

fn is_likely(name: &str) -> bool {
    is_secret(name)
        || LIKELY_OPTIONS.split(' ').any(|option| name == option)
        || LIKELY_WORDS.split(' ').chain(LOCK_SPACE_OPTIONS).any(|word| name.contains(word))
}
