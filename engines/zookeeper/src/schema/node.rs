//! The name of a contender's node, which holds its claim's id, its share of the lock and its sequence number.
//! The format is Curator's, so that its locks and leasehold's exclude each other.

use std::fmt::Write as _;

use leasehold_core::ClaimId;
use leasehold_core::claim::{CAPACITY_MAX, Claim};

/// How much of a lock a contender takes: `weight` out of `capacity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) weight: u32,
    pub(crate) capacity: u32,
}

impl Share {
    pub(crate) fn of(claim: &Claim) -> Self {
        Self { weight: claim.weight, capacity: claim.capacity }
    }
}

const MUTEX: Share = Share { weight: 1, capacity: 1 };
const READER: Share = Share { weight: 1, capacity: CAPACITY_MAX };
const WRITER: Share = Share { weight: CAPACITY_MAX, capacity: CAPACITY_MAX };
/// The share of another program's contender whose kind is unknown. It is treated as exclusive.
const FOREIGN: Share = Share { weight: u32::MAX, capacity: CAPACITY_MAX };

/// The text before the sequence number, for each kind of claim. A semaphore permit uses
/// `permits-WEIGHT-of-CAPACITY-lock-` instead, which ends like the text of a mutex, so that other programs' mutexes
/// wait for it.
const BASES: [(&str, Share); 3] = [("lock-", MUTEX), ("__READ__", READER), ("__WRIT__", WRITER)];

/// The marker of kazoo's read locks.
const KAZOO_READER: &str = "__rlock__";

/// The sequence number at which the server's counter wraps. From here on, numbers do not show the queue order; see
/// [`order`].
const WRAP: i32 = i32::MAX;

/// A contender's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node {
    /// The node's name, without its parent's path.
    pub(crate) child: String,
    /// The UUID in the node's name, which is the claim's id. Curator's nodes have a UUID too.
    pub(crate) id: Option<ClaimId>,
    pub(crate) share: Share,
    /// The sequence number that the server appended to the name.
    pub(crate) number: i32,
}

impl Node {
    /// Parses a node's name. Returns `None` if it is not the name of a contender.
    pub(crate) fn parse(child: String) -> Option<Self> {
        if let Some((id, share, number)) = parse_protected(&child) {
            return Some(Self { child, id: Some(id), share, number });
        }
        let (base, number) = split_number(&child)?;
        let share = if base.ends_with(KAZOO_READER) { READER } else { FOREIGN };
        Some(Self { child, id: None, share, number })
    }
}

/// Extracts the claim id from the path of a contender's node.
pub(crate) fn id_of(path: &str) -> Option<ClaimId> {
    let child = path.rsplit('/').next()?;
    parse_protected(child).map(|(id, _, _)| id)
}

/// The name of a claim's node without the sequence number, which the server appends.
pub(crate) fn prefix(claim: &Claim) -> String {
    let share = Share::of(claim);
    let mut out = protection(claim.id);
    match BASES.iter().find(|(_, s)| *s == share) {
        Some((base, _)) => out.push_str(base),
        None => write!(out, "permits-{}-of-{}-lock-", share.weight, share.capacity)
            .expect("writing to a string cannot fail"),
    }
    out
}

/// The part of a node's name that identifies its claim. Curator calls it the protection prefix.
pub(crate) fn protection(id: ClaimId) -> String {
    let hex = id.to_string();
    format!("_c_{}-{}-{}-{}-{}-", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// Parses a name such as `_c_UUID-lock-0000000007` into its claim id, its share of the lock and its sequence number.
fn parse_protected(child: &str) -> Option<(ClaimId, Share, i32)> {
    let rest = child.strip_prefix("_c_")?;
    let (uuid, rest) = rest.split_at_checked(36)?;
    let rest = rest.strip_prefix('-')?;
    let is_uuid = uuid.bytes().enumerate().all(|(at, byte)| matches!(at, 8 | 13 | 18 | 23) == (byte == b'-'));
    let id = is_uuid.then(|| uuid.replace('-', "").parse().ok()).flatten()?;
    for (base, share) in BASES {
        if let Some(number) = rest.strip_prefix(base) {
            return Some((id, share, number.parse().ok()?));
        }
    }
    let (weight, rest) = rest.strip_prefix("permits-")?.split_once("-of-")?;
    let (capacity, number) = rest.split_once("-lock-")?;
    let share = Share { weight: weight.parse().ok()?, capacity: capacity.parse().ok()? };
    Some((id, share, number.parse().ok()?))
}

/// Splits a name that ends with ten digits into its prefix and that sequence number.
fn split_number(child: &str) -> Option<(&str, i32)> {
    let (base, last) = child.split_at_checked(child.len().checked_sub(10)?)?;
    if !last.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    // In a name such as `x-2147483640`, the hyphen may be a separator or the minus sign of a wrapped number. Return
    // `WRAP` for such a name, so that the queue is sorted by zxid.
    let is_ambiguous = base.ends_with('-') && !last.starts_with('0');
    Some((base, if is_ambiguous { WRAP } else { last.parse().unwrap_or(WRAP) }))
}

/// Sorts contenders by sequence number. Returns `false` if the caller must sort them by zxid instead.
///
/// A node's counter has 32 bits. After its maximum, numbers are negative or repeat, while zxids keep rising.
pub(crate) fn order(nodes: &mut [Node]) -> bool {
    nodes.sort_unstable_by_key(|node| node.number);
    nodes.iter().all(|node| (0..WRAP).contains(&node.number))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use leasehold_core::Name;
    use leasehold_core::claim::Meta;
    use std::time::Duration;

    const UUID: &str = "_c_00000000-0000-0000-0000-0000000000ff-";

    pub(crate) fn claim(weight: u32, capacity: u32) -> Claim {
        Claim {
            name: Name::new("m").unwrap(),
            id: ClaimId(255),
            capacity,
            weight,
            ttl: Duration::from_secs(30),
            at_least: Duration::ZERO,
            raise: None,
            meta: Meta::default(),
        }
    }

    fn parse(child: &str) -> Option<Node> {
        Node::parse(child.to_owned())
    }

    #[test]
    fn node_names_round_trip() {
        for (weight, capacity, base) in [
            (1, 1, "lock-"),
            (1, CAPACITY_MAX, "__READ__"),
            (CAPACITY_MAX, CAPACITY_MAX, "__WRIT__"),
            (2, 5, "permits-2-of-5-lock-"),
            (7, CAPACITY_MAX, "permits-7-of-2147483647-lock-"),
        ] {
            let prefix = prefix(&claim(weight, capacity));
            assert_eq!(prefix, format!("{UUID}{base}"));
            assert!(prefix.starts_with(&protection(ClaimId(255))));
            for (text, number) in [("0000000007", 7), ("2147483647", i32::MAX), ("-2147483648", i32::MIN)] {
                let node = parse(&format!("{prefix}{text}")).unwrap();
                assert_eq!((node.id, node.number), (Some(ClaimId(255)), number));
                assert_eq!(node.share, Share { weight, capacity });
            }
        }
    }

    #[test]
    fn foreign_contenders_are_recognized_by_their_numbers() {
        let (reader, whole) = (READER, FOREIGN);
        for (child, share, number) in [
            ("92f1b4b6e4a84e0d8d2a1c2d3e4f5a6b__lock__0000000012", whole, 12),
            ("92f1b4b6e4a84e0d8d2a1c2d3e4f5a6b__rlock__0000000012", reader, 12),
            ("lock-0000000003", whole, 3),
            ("n_0000000003", whole, 3),
            ("0000000003", whole, 3),
            ("_c_92f1b4b6-e4a8-4e0d-8d2a-1c2d3e4f5a6b-latch-0000000001", whole, 1),
            ("_c_92f1b4b6+e4a8-4e0d-8d2a-1c2d3e4f5a6b-lock-0000000001", whole, 1),
        ] {
            let node = parse(child).unwrap_or_else(|| panic!("{child}"));
            assert_eq!((node.id, node.share, node.number), (None, share, number), "{child}");
        }
    }

    #[test]
    fn a_child_without_a_number_is_not_a_contender() {
        for child in ["", "leases", "ids", "lock-000000003", "92f1b4b6e4a84e0d8d2a1c2d3e4f5a6b", "größe-é"]
        {
            assert_eq!(parse(child), None, "{child}");
        }
    }

    fn ordered(children: &[&str]) -> (bool, Vec<i32>) {
        let mut nodes: Vec<_> = children.iter().map(|child| parse(child).unwrap()).collect();
        (order(&mut nodes), nodes.iter().map(|node| node.number).collect())
    }

    #[test]
    fn sequence_numbers_give_the_order_until_they_wrap() {
        let (known, numbers) = ordered(&[
            &format!("{UUID}lock-0000000009"),
            "abc__lock__0000000003",
            &format!("{UUID}__READ__2147483646"),
        ]);
        assert_eq!((known, numbers), (true, vec![3, 9, i32::MAX - 1]));
        for near in [
            format!("{UUID}lock-2147483647"),
            format!("{UUID}lock--2147483648"),
            format!("{UUID}lock--000000001"),
            "abc__lock__-2147483648".to_owned(),
            "abc__lock__-2147483647".to_owned(),
            "abc__lock__2147483647".to_owned(),
        ] {
            assert!(!ordered(&["x-0000000001", &near]).0, "{near}");
        }
    }
}
