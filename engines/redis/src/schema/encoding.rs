//! x

use std::time::Duration;

use leasehold_core::Token;
use leasehold_core::claim::{ClaimId, Meta};
use leasehold_core::engine::ClaimView;
use redis::Value;

use crate::schema::keys::LockKey;

/// The size of an entry before what the claim says about itself, and that of a claim that is alone.
const ENTRY: usize = 51;
const ALONE: usize = 107;
/// What follows the id if the plain key holds a claim that is alone: the key of the slot's counter begins so.
pub(crate) const MARK: &[u8] = b"leasehold:{";
pub(crate) const MARK_AT: usize = 32;
/// What stands at the plain key while readers or permits hold.
const SHARED: &[u8] = b"leasehold:shared";
/// A joined time below this is a span: how long before its key expires the claim joined, in microseconds.
const SPAN_MAX: u64 = 100_000_000_000_000;

/// A number with leading zeros, or the highest that has no more digits.
pub(crate) fn digits_to<const N: usize>(out: &mut Vec<u8>, mut number: u64) {
    let mut digits = [b'9'; N];
    if number < 10_u64.pow(N as u32) {
        for digit in digits.iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
    }
    out.extend_from_slice(&digits);
}

/// The same back.
pub(crate) fn number_from(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// What a claim says about itself: whether there is a payload, the length of the owner, both.
pub(crate) fn meta_to(out: &mut Vec<u8>, meta: &Meta) {
    let owner = meta.owner.as_bytes();
    // A name that long is cut where the engine is opened by hand; the client's own are short.
    let owner = &owner[..owner.len().min(usize::from(u16::MAX))];
    out.push(if meta.payload.is_some() { b'1' } else { b'0' });
    digits_to::<5>(out, owner.len() as u64);
    out.extend_from_slice(owner);
    out.extend_from_slice(meta.payload.as_deref().unwrap_or_default().as_bytes());
}

/// The same back.
pub(crate) fn meta_from(bytes: &[u8]) -> Option<Meta> {
    let (payload, rest) = bytes.split_first()?;
    let (length, rest) = rest.split_at_checked(5)?;
    let (owner, rest) = rest.split_at_checked(number_from(length)?.try_into().ok()?)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Some(Meta { owner: text(owner).into(), payload: (*payload == b'1').then(|| text(rest).into()) })
}

/// An id from its hexadecimal digits.
pub(crate) fn id_from(text: &[u8]) -> Option<ClaimId> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// What the script tells.
pub(crate) struct Seen {
    now: u64,
    plain: Option<Vec<u8>>,
    left: i64,
    hash: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Seen {
    pub(crate) fn from(value: &Value) -> Option<Self> {
        let Value::Array(parts) = value else { return None };
        let [seconds, micros, plain, Value::Int(left), hash] = &parts[..] else { return None };
        let bytes = |value: &Value| if let Value::BulkString(b) = value { Some(b.clone()) } else { None };
        let number = |value: &Value| std::str::from_utf8(&bytes(value)?).ok()?.parse::<u64>().ok();
        let hash = match hash {
            Value::Array(fields) => fields
                .chunks_exact(2)
                .map(|pair| Some((bytes(&pair[0])?, bytes(&pair[1])?)))
                .collect::<Option<_>>()?,
            _ => Vec::new(),
        };
        Some(Self {
            now: number(seconds)? * 1_000_000 + number(micros)?,
            plain: bytes(plain),
            left: *left,
            hash,
        })
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.plain.as_ref().and_then(|value| value.get(MARK_AT..)).is_some_and(|rest| rest.starts_with(MARK))
    }

    /// The claim that is alone: id, counter, capacity, weight, at-least, joined, inbox, meta, token.
    pub(crate) fn one(&self) -> Option<(u32, Vec<ClaimView>)> {
        let alone = self.plain.as_deref()?;
        let (meta, token) = alone.get(ALONE..)?.split_last_chunk::<16>()?;
        let number = |from, to| number_from(alone.get(from..to)?);
        let left = u64::try_from(self.left).unwrap_or(0) * 1000;
        let joined = number(83, 99)?;
        let joined = if joined < SPAN_MAX { (self.now + left).saturating_sub(joined) } else { joined };
        let view = ClaimView {
            id: id_from(alone.get(..MARK_AT)?)?,
            weight: number(57, 67)?.try_into().ok()?,
            token: Token::new(number_from(token)?),
            age: self.since(joined),
            ttl_left: Duration::from_micros(left),
            revoked: false,
            meta: meta_from(meta)?,
        };
        Some((number(47, 57)?.try_into().ok()?, vec![view]))
    }

    /// All entries of the hash that are alive, by number.
    pub(crate) fn all(&self) -> Option<(u32, Vec<ClaimView>)> {
        let Some((_, head)) = self.hash.iter().find(|(field, _)| field == b"^") else {
            return Some((1, Vec::new()));
        };
        let mut claims = Vec::new();
        for (field, entry) in self.hash.iter().filter(|(field, _)| field.len() == 32) {
            let deadline = u64_at(entry, 4)?;
            if deadline <= self.now {
                continue;
            }
            let number = u64::from_be_bytes([&[0, 0], entry.get(45..ENTRY)?].concat().try_into().ok()?);
            let view = ClaimView {
                id: id_from(field)?,
                weight: u32_at(entry, 0)?,
                token: Token::new(u64_at(entry, 12)?),
                age: self.since(u64_at(entry, 28)?),
                ttl_left: Duration::from_micros(deadline - self.now),
                revoked: entry.get(44) == Some(&1),
                meta: meta_from(entry.get(ENTRY..)?)?,
            };
            claims.push((number, view));
        }
        claims.sort_unstable_by_key(|(number, _)| *number);
        Some((u32_at(head, 1)?, claims.into_iter().map(|(_, view)| view).collect()))
    }

    /// A lock that is not ours, as a claim to everything.
    pub(crate) fn foreign(&self, lock_key: &LockKey, capacity: u32) -> Option<ClaimView> {
        let value = self.plain.as_deref().filter(|_| !self.is_alone())?;
        // Of our holders, also one that has died since anybody asked for something.
        if self.hash.iter().any(|(field, _)| value == field || value == SHARED) {
            return None;
        }
        let left = Duration::from_millis(u64::try_from(self.left).unwrap_or(0));
        Some(ClaimView {
            id: ClaimId(0),
            weight: capacity,
            token: None,
            age: Duration::ZERO,
            ttl_left: left,
            revoked: false,
            meta: Meta {
                owner: format!("another client (`{}` is `{}`)", lock_key.key, value.escape_ascii()).into(),
                payload: None,
            },
        })
    }

    fn since(&self, joined: u64) -> Duration {
        Duration::from_micros(self.now.saturating_sub(joined))
    }
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_metas_come_back() {
        let id = ClaimId(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
        assert_eq!(id.hex(), *b"0123456789abcdef0011223344556677");
        assert_eq!(id_from(&id.hex()), Some(id));
        for meta in [
            Meta::default(),
            Meta { owner: "host:1".into(), payload: None },
            Meta { owner: "ü".into(), payload: Some("".into()) },
            Meta { owner: "".into(), payload: Some("p\u{1F600}".into()) },
        ] {
            let mut bytes = Vec::new();
            meta_to(&mut bytes, &meta);
            assert_eq!(meta_from(&bytes), Some(meta));
        }
        assert_eq!(meta_from(b"00"), None);
    }
}
