//! Maps a lock name to the name that is passed to `GET_LOCK`.
//!
//! Whether the server compares names by case, by accent or by byte depends on its version and on whether the
//! same session holds the lock. Names are limited to 64 characters, and all databases share one namespace. A
//! lock name is therefore used unchanged only where none of this matters.

use std::fmt;
use std::sync::Arc;

use leasehold_core::examine::Finding;
use leasehold_core::examine::respelled;
use ring::digest::{SHA512, digest};

/// The name that is passed to `GET_LOCK`: at most 64 characters of lower-case ASCII.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Key(Arc<str>);

const CHARS_MAX: usize = 64;
/// A hashed key ends in the first 160 bits of the name's SHA-512, written in base 32 with five bits in each character.
const HASH_BYTES: usize = 20;
const HASH_CHARS: usize = 32;
const DIGITS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

impl Key {
    /// The key for a lock name. For ASCII names it is the same as in madelson's `MySqlDistributedLock`, except that a name
    /// with a trailing space is hashed, because the server may ignore that space.
    pub(super) fn of(name: &str) -> Self {
        let plain = |byte: u8| byte.is_ascii() && !byte.is_ascii_uppercase();
        if name.len() <= CHARS_MAX && name.bytes().all(plain) && !name.ends_with(' ') {
            return Self(name.into());
        }
        let before = name.chars().filter(char::is_ascii).take(CHARS_MAX - HASH_CHARS);
        let mut key: String = before.map(|c| c.to_ascii_lowercase()).collect();
        let hash = digest(&SHA512, name.as_bytes());
        let (mut bits, mut count) = (0_u32, 0);
        for byte in &hash.as_ref()[..HASH_BYTES] {
            // The lowest bits first.
            bits |= u32::from(*byte) << count;
            count += 8;
            while count >= 5 {
                key.push(char::from(DIGITS[(bits & 31) as usize]));
                bits >>= 5;
                count -= 5;
            }
        }
        Self(key.into())
    }

    /// Returns a warning if the name is hashed, because a program that passes it to `GET_LOCK` directly then takes a
    /// different lock.
    pub(super) fn name_warning(name: &str) -> Option<Finding> {
        let remedy = "to share the lock, use at most 64 lower-case ASCII characters without a trailing space";
        respelled(name, Self::of(name).as_str(), "a plain `GET_LOCK`", remedy)
    }

    /// A key exactly as the server lists it, without any mapping.
    pub(super) fn from_server(name: &str) -> Self {
        Self(name.into())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Shows the key itself, for messages where the lock's name is unknown.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected keys come from the tests of madelson's `DistributedLock`.
    #[test]
    fn ascii_names_map_to_the_same_keys_as_in_distributedlock() {
        assert_eq!(Key::of("ABC").as_str(), "abczj4qr6tvn4a3kmgq4bukhowqyfrlxsb3");
        let long = format!("{}gkd2zq6c6ey6mhs45clqg7vij6ycgo43", "x".repeat(32));
        assert_eq!(Key::of(&"x".repeat(65)).as_str(), long);
    }

    #[test]
    fn plain_names_are_unchanged_and_others_get_distinct_keys() {
        let long = "a".repeat(64);
        for plain in ["m", "inventory/42", "a b", "{}'\"\\", &long] {
            assert_eq!(Key::of(plain).as_str(), plain);
        }
        let longer = "a".repeat(65);
        let others = ["M", "m ", "Inventory/42", "á", "ä", "ß", "\u{200b}m", "🔒", &longer];
        let mut keys: Vec<String> = others.iter().map(|name| Key::of(name).to_string()).collect();
        for key in &keys {
            assert!(
                key.len() <= CHARS_MAX && key.bytes().all(|b| b.is_ascii() && !b.is_ascii_uppercase()),
                "{key}"
            );
        }
        assert!(keys[0].starts_with('m') && keys[0].len() == 1 + HASH_CHARS, "{}", keys[0]);
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), others.len());
    }
}
