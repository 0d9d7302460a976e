//! The stored form of claims and queues, which `lua/constants.lua` defines.

use std::time::Duration;

use leasehold_core::Token;
use leasehold_core::claim::{ClaimId, Meta};
use leasehold_core::engine::ClaimView;
use redis::Value;

use crate::schema::keys::LockKey;

/// The size of the fixed fields of a queue entry. The claim's metadata follows them.
const ENTRY_SIZE: usize = 51;
/// The size of the fixed fields of an uncontended claim. Its metadata and its token follow them.
const UNCONTENDED_SIZE: usize = 107;
/// The marker of an uncontended claim. In such a value, the claim's id is followed by the key of the slot's counter,
/// which starts with these bytes.
pub(crate) const MARK: &[u8] = b"leasehold:{";
pub(crate) const MARK_AT: usize = 32;
/// The value of the lock's key while readers or holders of permits share the lock.
const SHARED: &[u8] = b"leasehold:shared";
/// The value of the lock's key during the pause after a restart.
const PAUSE: &[u8] = b"leasehold pause";
/// A stored join time below this is relative: the number of microseconds from the join to the expiry of the key. Any
/// other is a timestamp.
const SPAN_MAX: u64 = 100_000_000_000_000;

/// Appends a number as `N` decimal digits with leading zeros. A number that is too large is written as all nines.
pub(crate) fn write_digits<const N: usize>(out: &mut Vec<u8>, mut number: u64) {
    let mut digits = [b'9'; N];
    if number < 10_u64.pow(N as u32) {
        for digit in digits.iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
    }
    out.extend_from_slice(&digits);
}

/// Parses a number that [`write_digits`] has written.
pub(crate) fn parse_number(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Appends a claim's metadata: a flag for whether there is a payload, the length of the owner, the owner, and the
/// payload.
pub(crate) fn write_meta(out: &mut Vec<u8>, meta: &Meta) {
    let owner = meta.owner.as_bytes();
    // Only code that calls the engine directly can pass an owner long enough to be truncated. The owners that a
    // `Client` passes are short.
    let owner = &owner[..owner.len().min(usize::from(u16::MAX))];
    out.push(if meta.payload.is_some() { b'1' } else { b'0' });
    write_digits::<5>(out, owner.len() as u64);
    out.extend_from_slice(owner);
    out.extend_from_slice(meta.payload.as_deref().unwrap_or_default().as_bytes());
}

/// Parses the metadata that [`write_meta`] has written.
pub(crate) fn parse_meta(bytes: &[u8]) -> Option<Meta> {
    let (payload, rest) = bytes.split_first()?;
    let (length, rest) = rest.split_at_checked(5)?;
    let (owner, rest) = rest.split_at_checked(parse_number(length)?.try_into().ok()?)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Some(Meta { owner: text(owner).into(), payload: (*payload == b'1').then(|| text(rest).into()) })
}

/// Parses a claim's id from its hexadecimal digits.
pub(crate) fn parse_id(text: &[u8]) -> Option<ClaimId> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// A lock's stored state, as `lua/inspect.lua` returns it.
pub(crate) struct StoredLock {
    /// The server's time, in microseconds.
    now: u64,
    /// The value of the lock's key.
    plain: Option<Vec<u8>>,
    /// The remaining TTL of the lock's key in milliseconds, as `PTTL` reports it.
    left: i64,
    /// The fields and values of the queue's hash.
    hash: Vec<(Vec<u8>, Vec<u8>)>,
}

impl StoredLock {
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

    pub(crate) fn is_uncontended(&self) -> bool {
        self.plain.as_ref().and_then(|value| value.get(MARK_AT..)).is_some_and(|rest| rest.starts_with(MARK))
    }

    /// Decodes an uncontended claim, and returns the lock's capacity with it. The stored fields are the id, the
    /// counter's key, the capacity, the weight, the minimum hold, the join time, the inbox, the metadata and the token.
    pub(crate) fn uncontended_claim(&self) -> Option<(u32, Vec<ClaimView>)> {
        let value = self.plain.as_deref()?;
        let (meta, token) = value.get(UNCONTENDED_SIZE..)?.split_last_chunk::<16>()?;
        let number = |from, to| parse_number(value.get(from..to)?);
        let left = u64::try_from(self.left).unwrap_or(0) * 1000;
        let joined = number(83, 99)?;
        let joined = if joined < SPAN_MAX { (self.now + left).saturating_sub(joined) } else { joined };
        let view = ClaimView {
            id: parse_id(value.get(..MARK_AT)?)?,
            weight: number(57, 67)?.try_into().ok()?,
            token: Token::new(parse_number(token)?),
            age: self.since(joined),
            ttl_left: Duration::from_micros(left),
            revoked: false,
            minimum_hold: false,
            is_overdue: false,
            meta: parse_meta(meta)?,
        };
        Some((number(47, 57)?.try_into().ok()?, vec![view]))
    }

    /// Decodes the queue's hash. Returns the lock's capacity, and the unexpired claims in queue order.
    pub(crate) fn queued_claims(&self) -> Option<(u32, Vec<ClaimView>)> {
        let Some((_, head)) = self.hash.iter().find(|(field, _)| field == b"^") else {
            return Some((1, Vec::new()));
        };
        let mut claims = Vec::new();
        for (field, entry) in self.hash.iter().filter(|(field, _)| field.len() == 32) {
            let deadline = u64_at(entry, 4)?;
            if deadline <= self.now {
                continue;
            }
            let number = u64::from_be_bytes([&[0, 0], entry.get(45..ENTRY_SIZE)?].concat().try_into().ok()?);
            let revoked = entry.get(44) == Some(&1);
            let view = ClaimView {
                id: parse_id(field)?,
                weight: u32_at(entry, 0)?,
                token: Token::new(u64_at(entry, 12)?),
                age: self.since(u64_at(entry, 28)?),
                ttl_left: Duration::from_micros(deadline - self.now),
                revoked,
                minimum_hold: revoked && deadline <= u64_at(entry, 20)?,
                is_overdue: false,
                meta: parse_meta(entry.get(ENTRY_SIZE..)?)?,
            };
            claims.push((number, view));
        }
        claims.sort_unstable_by_key(|(number, _)| *number);
        Some((u32_at(head, 1)?, claims.into_iter().map(|(_, view)| view).collect()))
    }

    /// If another library holds the lock, describes that holder as a claim with the whole capacity.
    pub(crate) fn foreign(&self, lock_key: &LockKey, capacity: u32) -> Option<ClaimView> {
        let value = self.plain.as_deref().filter(|_| !self.is_uncontended())?;
        // The value is ours if it is the id of a claim in the hash or the marker of a shared lock. That includes a
        // holder that has expired, but that no script has removed yet.
        if self.hash.iter().any(|(field, _)| value == field || value == SHARED) {
            return None;
        }
        let left = Duration::from_millis(u64::try_from(self.left).unwrap_or(0));
        let owner = match value {
            PAUSE => "leasehold pause (Redis lost locks in a restart)".to_owned(),
            _ => format!("another client (`{}` is `{}`)", lock_key.key, value.escape_ascii()),
        };
        Some(ClaimView {
            id: ClaimId(0),
            weight: capacity,
            token: None,
            age: Duration::ZERO,
            ttl_left: left,
            revoked: false,
            minimum_hold: false,
            is_overdue: false,
            meta: Meta { owner: owner.into(), payload: None },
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
    fn ids_and_metadata_round_trip() {
        let id = ClaimId(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
        assert_eq!(id.hex(), *b"0123456789abcdef0011223344556677");
        assert_eq!(parse_id(&id.hex()), Some(id));
        for meta in [
            Meta::default(),
            Meta { owner: "host:1".into(), payload: None },
            Meta { owner: "ü".into(), payload: Some("".into()) },
            Meta { owner: "".into(), payload: Some("p\u{1F600}".into()) },
        ] {
            let mut bytes = Vec::new();
            write_meta(&mut bytes, &meta);
            assert_eq!(parse_meta(&bytes), Some(meta));
        }
        assert_eq!(parse_meta(b"00"), None);
    }
}
