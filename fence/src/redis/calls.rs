//! The fence's scripts and their arguments, for any Redis client. The Python package uses them too.

use leasehold_core::{Mode, Result};

pub use super::split::command_arguments;
use crate::error::{MARK_MISSING, invalid};
use crate::{Sequencer, Stale};

const CHECK: &str = include_str!("check.lua");
/// The error code with which a script refuses a stale token.
const REFUSED: &str = "STALE";

/// The script that raises the marks.
pub fn enter_source() -> String {
    format!("{CHECK}{}", include_str!("enter.lua"))
}

/// The script that runs one command. It takes the command's key, and its [`command_arguments`].
pub fn command_source() -> String {
    access(include_str!("command.lua"))
}

/// The script that runs the user's `code` with the user's keys and arguments.
pub fn script_source(code: &str) -> String {
    access(&format!(
        "local function yours(KEYS, ARGV)\n{code}\nend\n\
         for _ = 1, depth do table.remove(KEYS, 1) end\ntable.remove(ARGV, 1)\nreturn yours(KEYS, ARGV)"
    ))
}

/// A script that runs `code` only if the token is not stale and the holder's mark is still there.
fn access(code: &str) -> String {
    format!("{CHECK}if next(raised) then return redis.error_reply(\"ERR {MARK_MISSING}\") end\n{code}")
}

/// What a holder presents to the scripts for the keys with one hash tag.
#[derive(Debug)]
pub struct Holder {
    who: Sequencer,
    tag: Vec<u8>,
    marks: Vec<Vec<u8>>,
    tokens: String,
}

impl Holder {
    /// Prepares the script arguments with which `who` accesses the keys that have the same hash tag as `key`.
    ///
    /// # Errors
    /// If the key has no hash tag and cannot be used as one, because it is empty or contains `}`.
    pub fn new(who: Sequencer, key: &[u8]) -> Result<Self> {
        let tag = tag(key)?.to_vec();
        let marks = who.path().map(|hold| marks_key(&tag, hold)).collect();
        let tokens = who.path().map(token_argument).collect::<Vec<_>>().join(" ");
        Ok(Self { who, tag, marks, tokens })
    }

    /// The keys of the marks, which are the first keys of every script.
    pub fn marks(&self) -> &[Vec<u8>] {
        &self.marks
    }

    /// The tokens, which are the first argument of every script.
    pub fn tokens(&self) -> &str {
        &self.tokens
    }

    /// Checks that the marks protect this key.
    ///
    /// # Errors
    /// If the key's hash tag differs from that of the key that was given to `new`.
    pub fn check_key(&self, key: &[u8]) -> Result<()> {
        if tag(key).is_ok_and(|tag| tag == self.tag) {
            return Ok(());
        }
        Err(invalid(
            "fence",
            format!(
                "the key `{}` does not have the hash tag `{}` that was given to `enter`; enter again with this key",
                key.escape_ascii(),
                self.tag.escape_ascii()
            ),
        ))
    }

    /// If a script's error says that the token is stale, reports that to the observer of fence refusals and returns the details.
    /// Returns `None` for any other error.
    pub fn refusal(&self, code: &str, detail: &str) -> Option<Stale> {
        // `detail` starts with the mark, and the index of the stale token. Further words are ignored, because the server may
        // append the error's position in the script.
        let mut words = (code == REFUSED).then(|| detail.split(' '))?;
        let (seen, index) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(self.who.refused(Stale { presented: self.who.path().nth(index)?.token(), seen }))
    }
}

fn marks_key(tag: &[u8], hold: &Sequencer) -> Vec<u8> {
    [b"leasehold:fence:{", tag, b"}:", hold.name().as_str().as_bytes()].concat()
}

fn token_argument(hold: &Sequencer) -> String {
    match hold.mode() {
        Mode::Exclusive => hold.token().to_string(),
        Mode::Shared => format!("r{}", hold.token()),
    }
}

/// The part of a key that Redis Cluster hashes: the text between the first `{` and the next `}` if it is not empty, and
/// otherwise the whole key.
fn tag(key: &[u8]) -> Result<&[u8]> {
    let tagged = key.iter().position(|&b| b == b'{').and_then(|open| {
        let inner = &key[open + 1..];
        let close = inner.iter().position(|&b| b == b'}')?;
        (close > 0).then(|| &inner[..close])
    });
    match tagged {
        Some(tag) => Ok(tag),
        // A key without a tag becomes the tag in the key of its marks. That does not work for this key: the tag would be empty,
        // or would end at the key's first `}`.
        None if key.is_empty() || key.contains(&b'}') => Err(invalid(
            "fence",
            format!(
                "no mark can be kept in the slot of the key `{}`; give it a hash tag, as in `stock:{{42}}`",
                key.escape_ascii()
            ),
        )),
        None => Ok(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_is_what_decides_on_the_slot() {
        assert_eq!(tag(b"stock").unwrap(), b"stock");
        assert_eq!(tag(b"stock:{42}:left").unwrap(), b"42");
        assert_eq!(tag(b"{a}{b}").unwrap(), b"a");
        assert_eq!(tag(b"a{b").unwrap(), b"a{b");
        for bad in [&b""[..], b"a}b", b"{}a", b"}{"] {
            tag(bad).unwrap_err();
        }
    }
}
