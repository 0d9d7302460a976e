//! Hash slots: computes the cluster slot of a key, and provides a hash tag for each slot.
//!
//! All keys of a lock must be in the slot of the lock's own key. That key cannot serve as their hash tag, because the
//! user chooses it and it may contain braces. So they use a short, precomputed tag that hashes to the same slot.

use std::sync::LazyLock;

use crc16::{State, XMODEM};

/// How many slots there are.
pub(crate) const SLOTS: usize = 16_384;

/// The letters of tags.
const LETTERS: &[u8; 62] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// A hash tag of three letters, which selects one slot.
pub(crate) type Tag = [u8; 3];

/// The tag of each slot: the first in the order of [`LETTERS`] that hashes to it. A test checks that the 62^3 possible
/// tags cover all slots.
///
/// A process's first lock waits for this table, so it must be quick to build. A CRC is linear, so each tag's CRC is the
/// XOR of the CRCs of its zero-padded parts, which is faster than computing it from scratch.
static TAGS: LazyLock<Vec<Tag>> = LazyLock::new(|| {
    let mut tags = vec![[0; 3]; SLOTS];
    let ends = LETTERS.map(|c| of_tagged(&[0, 0, c]));
    for a in LETTERS {
        for b in LETTERS {
            let begin = of_tagged(&[*a, *b, 0]);
            for (c, end) in LETTERS.iter().zip(ends) {
                let tag = &mut tags[begin ^ end];
                if *tag == [0; 3] {
                    *tag = [*a, *b, *c];
                }
            }
        }
    }
    tags
});

fn of_tagged(tag: &[u8]) -> usize {
    usize::from(State::<XMODEM>::calculate(tag)) % SLOTS
}

/// The slot of a key, by the rule of Redis Cluster: if there is something between the first `{` and the next `}`, only
/// that counts.
pub(crate) fn of(key: &[u8]) -> usize {
    let tagged = key.iter().position(|&b| b == b'{').and_then(|open| {
        let inner = &key[open + 1..];
        let close = inner.iter().position(|&b| b == b'}')?;
        (close > 0).then(|| &inner[..close])
    });
    of_tagged(tagged.unwrap_or(key))
}

/// The tag of a slot.
pub(crate) fn tag(slot: usize) -> Tag {
    TAGS[slot]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag() {
        for slot in 0..SLOTS {
            let tag = tag(slot);
            assert_ne!(tag, [0; 3], "no tag of three letters for slot {slot}");
            assert_eq!(of(&[b"leasehold:{", &tag[..], b"}:x{y}"].concat()), slot);
        }
        // The tags must never change, because other clients and versions find the token counters by them.
        assert_eq!([0, 1, SLOTS - 1].map(tag), [*b"06S", *b"2Gx", *b"6ZJ"]);
    }

    #[test]
    fn slots_match_those_that_the_server_computes() {
        // The expected values are those of `CLUSTER KEYSLOT`.
        assert_eq!(of(b"123456789"), 12739);
        assert_eq!(of(b"{user1000}.following"), of(b"user1000"));
        assert_eq!(of(b"foo{}{bar}"), of_tagged(b"foo{}{bar}"));
        assert_eq!(of(b"foo{{bar}}zap"), of_tagged(b"{bar"));
        assert_eq!(of(b"foo{bar"), of_tagged(b"foo{bar"));
    }
}
