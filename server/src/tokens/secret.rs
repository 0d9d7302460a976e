//! The secret of a bearer token, and its hash.

use leasehold::Env;
use ring::digest::{SHA256, digest};

/// The start of every secret, so that people and secret scanners can recognize one.
pub(crate) const PREFIX: &str = "lht_";

/// The number of hexadecimal digits in a secret or a hash. Both have 256 bits.
pub(super) const DIGITS: usize = 64;

pub(super) fn generate() -> String {
    let rng = Env::system().rng;
    format!("{PREFIX}{:032x}{:032x}", rng.next(), rng.next())
}

/// SHA-256 in lower-case hexadecimal. A random secret of this length needs no salt and no slow hash.
pub(crate) fn hash(secret: &str) -> String {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
    let hash = digest(&SHA256, secret.as_bytes());
    hash.as_ref().iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// Whether the text contains a secret, or at least half of one. An error message must not quote such a text.
pub(super) fn occurs_in(text: &str) -> bool {
    text.split(PREFIX)
        .skip(1)
        .any(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= DIGITS / 2)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_hash_is_plain_sha256() {
        assert_eq!(super::hash("abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }
}
