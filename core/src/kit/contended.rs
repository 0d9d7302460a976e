//! Remembers which locks were contended recently, so that an engine can skip its uncontended fast path for them.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::name::Name;

const WORDS: usize = 256;

/// A small bitmap that guesses, for each name, whether the lock is contended. Names that hash to the same bit affect each
/// other's guesses, so an engine may use this only to choose which kind of request to send.
#[derive(Debug)]
pub struct Contended([AtomicU64; WORDS]);

impl Default for Contended {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; WORDS])
    }
}

/// The index of the word, and the mask of the bit, that a name hashes to.
fn bit_of(name: &Name) -> (usize, u64) {
    let hash = name
        .as_str()
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    // Mix the hash, so that the last bytes of a name affect all of the bits that are used.
    let hash = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
    (hash as usize % WORDS, 1 << (hash >> 8 & 63))
}

impl Contended {
    /// Whether this lock was contended when it was last requested.
    pub fn has(&self, name: &Name) -> bool {
        let (word, bit) = bit_of(name);
        self.0[word].load(Ordering::Relaxed) & bit != 0
    }

    /// Records whether this lock is contended.
    pub fn set(&self, name: &Name, is_contended: bool) {
        let (word, bit) = bit_of(name);
        // The bit usually has this value already. Skipping the write then avoids invalidating other cores' caches.
        if self.has(name) != is_contended {
            match is_contended {
                true => self.0[word].fetch_or(bit, Ordering::Relaxed),
                false => self.0[word].fetch_and(!bit, Ordering::Relaxed),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_names_rarely_share_a_bit() {
        let contended = Contended::default();
        let names: Vec<Name> = (0..100).map(|nth| Name::new(&format!("lock/{nth}")).unwrap()).collect();
        names.iter().step_by(2).for_each(|name| contended.set(name, true));
        assert!(names.iter().step_by(2).all(|name| contended.has(name)));
        assert!(names.iter().filter(|name| contended.has(name)).count() < 60);
        names.iter().for_each(|name| contended.set(name, false));
        assert!(!names.iter().any(|name| contended.has(name)));
    }
}
