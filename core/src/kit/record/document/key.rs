//! Maps names to keys that every store accepts.

use ring::digest::{SHA256, digest};

use crate::Name;

const KEY_BYTES_MAX: usize = 253;
const SLUG_BYTES_MAX: usize = 48;
const HASH_DIGITS: usize = 32;

/// The key of the setting, which no lock has.
pub(super) const SETTING: &str = "leasehold-setting";

/// What a document holds. Keys of different kinds never collide.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A lock's record.
    Lock,
    /// A job record.
    Job,
    /// The lock space's setting.
    Setting,
}

/// The key of a document, which is a DNS subdomain (RFC 1123).
///
/// If a lock's name is already a valid subdomain, the name is its key, so that other programs can find the lock. All other
/// keys consist of a readable part and 128 bits of SHA-256. That applies to other lock names, to names that look like such a
/// hashed key, and to jobs.
pub fn key(kind: Kind, name: &Name) -> String {
    let name = name.as_str();
    // Names cannot contain control characters, so the newline makes a job's hashed text differ from every lock's.
    let text = match kind {
        Kind::Setting => return SETTING.to_owned(),
        Kind::Lock if is_subdomain(name) && !looks_mapped(name) && name != SETTING => return name.to_owned(),
        Kind::Lock => name.to_owned(),
        Kind::Job => format!("job\n{name}"),
    };
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut slug = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    slug.truncate(SLUG_BYTES_MAX);
    let slug = Some(slug.trim_end_matches('-')).filter(|slug| !slug.is_empty()).unwrap_or("lock");
    let hash = digest(&SHA256, text.as_bytes());
    let hash =
        hash.as_ref()[..HASH_DIGITS / 2].iter().fold(0, |sum: u128, byte| sum << 8 | u128::from(*byte));
    format!("{slug}-{hash:032x}")
}

fn is_subdomain(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        !label.is_empty() && !label.starts_with('-') && !label.ends_with('-') && label.bytes().all(is_allowed)
    };
    name.len() <= KEY_BYTES_MAX && name.split('.').all(is_label)
}

fn looks_mapped(name: &str) -> bool {
    let is_hash = |end: &str| end.len() == HASH_DIGITS && end.bytes().all(|byte| byte.is_ascii_hexdigit());
    name.rsplit_once('-').is_some_and(|(_, end)| is_hash(end))
}
