//! Maps a lock name to its etcd keys, and back.
//!
//! The contenders of a lock are the keys `PREFIX NAME / …`, as in etcd's own lock. A slash in a name would
//! put it under another lock's prefix, so it is written `%2F`, and `%` is written `%25`. All other characters
//! are unchanged.

use leasehold_core::examine::{exclusion_at_risk, respelled};
use leasehold_core::kit::ordered::Key;
use leasehold_core::{ClaimId, Name};

/// The prefix of a URL that names none.
pub(crate) const PREFIX_DEFAULT: &str = "lock/";

/// What stands instead of a name before what sessions are told: no name is written like this.
const SESSIONS: &str = "%session";

/// What stands between the key of a contender and its claim, if that is not the one that the key is named after.
const HEIR: char = '#';

/// How a contender is called, so that no two ever are alike: by its key, and by its claim if that has the key from an
/// earlier one.
pub(crate) fn called(key: &str, heir: Option<ClaimId>) -> Key {
    match heir {
        Some(claim) => format!("{key}{HEIR}{claim}").into(),
        None => key.into(),
    }
}

/// The key of a contender that is called so, and its claim if that has the key from an earlier one.
pub(crate) fn key_of(contender: &str) -> (&str, Option<ClaimId>) {
    let heir = contender.rsplit_once(HEIR).and_then(|(key, claim)| Some((key, Some(claim.parse().ok()?))));
    heir.unwrap_or((contender, None))
}

/// The prefix of the client that owns this key, if it is a [session's key](Keys::session).
pub(crate) fn prefix_of_session(key: &str) -> Option<&str> {
    let (rest, lease) = key.rsplit_once('/')?;
    hex(lease).and(rest.strip_suffix(SESSIONS))
}

/// The keys of one namespace.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    prefix: String,
}

/// What a key is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum KeyKind {
    /// A claim of ours.
    Claim(i64, ClaimId),
    /// A contender of etcd's own lock, Go's `concurrency.Mutex`.
    Foreign(i64),
}

/// A range of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    pub(crate) from: Vec<u8>,
    pub(crate) to: Vec<u8>,
}

impl Keys {
    pub(crate) fn new(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned() }
    }

    /// What the keys of a lock begin with.
    pub(crate) fn lock(&self, name: &Name) -> String {
        format!("{}{}/", self.prefix, escape(name.as_str()))
    }

    /// Warns of an escaped name, unless the prefix is leasehold's own. An empty prefix is chosen in order to share locks with etcd's
    /// own clients.
    pub(crate) fn name_warning(&self, name: &Name) -> Option<String> {
        let remedy = "to share the lock, move the directories into `prefix=`, and use no `%` in the name";
        let warning =
            respelled(name.as_str(), &escape(name.as_str()), "`etcdctl lock` or Go's mutex", remedy)?;
        match &*self.prefix {
            PREFIX_DEFAULT => None,
            "" => Some(exclusion_at_risk(warning)),
            _ => Some(warning),
        }
    }

    /// The keys of a lock.
    pub(crate) fn line(&self, name: &Name) -> Span {
        Span::of(self.lock(name))
    }

    /// The keys of all locks whose names begin with this.
    pub(crate) fn names(&self, prefix: &str) -> Span {
        Span::of(format!("{}{}", self.prefix, escape(prefix)))
    }

    /// What the keys of a session's claims to a lock begin with; the claim that they are named after follows.
    pub(crate) fn claims(&self, name: &Name, lease: i64) -> String {
        format!("{}{lease:x}-", self.lock(name))
    }

    /// The key of the setting. It has no slash after the prefix, so it is under no lock.
    pub(crate) fn setting(&self) -> String {
        format!("{}%setting", self.prefix)
    }

    /// The key of a job's record. No lock's name is written `%job`, and this name is not escaped, so keys sort as names do.
    pub(crate) fn job(&self, name: &str) -> String {
        format!("{}%job/{name}", self.prefix)
    }

    /// The key that a session has as long as it lasts.
    pub(crate) fn session(&self, lease: i64) -> String {
        format!("{}{SESSIONS}/{lease:x}", self.prefix)
    }

    /// The key by which a session is told of one of its claims.
    pub(crate) fn bell(&self, lease: i64, id: ClaimId) -> String {
        format!("{}/{id}", self.session(lease))
    }

    /// The key in which a session names the last head of a long queue that it released. It is outside the session's bells.
    pub(crate) fn marker(&self, lease: i64) -> String {
        format!("{}~released", self.session(lease))
    }

    /// A session's key and all its bells.
    pub(crate) fn bells(&self, lease: i64) -> Span {
        let from = self.session(lease).into_bytes();
        // `0` comes after `/`, and before whatever else a lease may have there.
        let to = [&from[..], b"0"].concat();
        Span { from, to }
    }

    /// The claim that a bell is about.
    pub(crate) fn rung(&self, lease: i64, key: &str) -> Option<ClaimId> {
        key.strip_prefix(&self.session(lease))?.strip_prefix('/')?.parse().ok()
    }

    /// A key's lock, and which of its contenders it is.
    pub(crate) fn read(&self, key: &str) -> Option<(Name, KeyKind)> {
        let (name, contender) = key.strip_prefix(&self.prefix)?.rsplit_once('/')?;
        Some((Name::new(&unescape(name)?).ok()?, KeyKind::read(contender)?))
    }
}

impl KeyKind {
    /// From what stands behind the name.
    pub(crate) fn read(contender: &str) -> Option<Self> {
        match contender.split_once('-') {
            Some((lease, id)) => Some(Self::Claim(hex(lease)?, id.parse().ok()?)),
            None => Some(Self::Foreign(hex(contender)?)),
        }
    }

    /// The lease that it ends with.
    pub(crate) fn lease(&self) -> i64 {
        match self {
            Self::Claim(lease, _) | Self::Foreign(lease) => *lease,
        }
    }
}

impl Span {
    /// All keys that begin with this.
    pub(crate) fn of(start: String) -> Self {
        let from = start.into_bytes();
        let mut to = from.clone();
        // UTF-8 has no byte of 255.
        match to.last_mut() {
            Some(last) => *last += 1,
            // All keys there are.
            None => return Self { from: vec![0], to: vec![0] },
        }
        Self { from, to }
    }
}

/// A number as etcd's own clients write it: no zeros before it, no capitals.
pub(crate) fn hex(text: &str) -> Option<i64> {
    let number = i64::from_str_radix(text, 16).ok()?;
    (format!("{number:x}") == text && number > 0).then_some(number)
}

fn escape(name: &str) -> String {
    name.replace('%', "%25").replace('/', "%2F")
}

/// The name that is written like this, if there is one.
fn unescape(written: &str) -> Option<String> {
    let name = written.replace("%2F", "/").replace("%25", "%");
    (escape(&name) == written).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_back_and_never_nest() {
        let keys = Keys::new("lock/");
        let long = "/".repeat(255);
        let names = ["a", "a/b", "a%2Fb", "a%252Fb", "%", "/", "..", "../a", ".", "é/%/日", "a b\"c", &long];
        for name in names {
            let name = Name::new(name).unwrap();
            let key = format!("{}{}", keys.claims(&name, 0x1f), ClaimId(7));
            assert_eq!(keys.read(&key), Some((name.clone(), KeyKind::Claim(0x1f, ClaimId(7)))));
            let others = names.iter().filter(|other| **other != name.as_str());
            for other in others.map(|other| keys.line(&Name::new(other).unwrap())) {
                assert!(!(other.from[..] <= *key.as_bytes() && *key.as_bytes() < other.to[..]), "{name:?}");
            }
        }
        assert_eq!(keys.claims(&Name::new("a/b").unwrap(), 1), "lock/a%2Fb/1-");
    }

    #[test]
    fn heirs_of_a_key_are_called_otherwise_than_its_first() {
        let name = Name::new(&format!("a#{}", ClaimId(9))).unwrap();
        let key = format!("{}{}", Keys::new("").claims(&name, 0x1f), ClaimId(7));
        for heir in [None, Some(ClaimId(8))] {
            let contender = called(&key, heir);
            assert_eq!(key_of(&contender), (&*key, heir));
            assert_eq!(*contender == *key, heir.is_none());
        }
    }

    #[test]
    fn what_others_keep_there_is_not_taken_for_a_contender() {
        let keys = Keys::new("lock/");
        assert_eq!(keys.read("lock/a/1f"), Some((Name::new("a").unwrap(), KeyKind::Foreign(0x1f))));
        let odd = [
            "lock/a",
            "lock/a/",
            "lock/a/x",
            "lock/a/1F",
            "lock/a/01",
            "lock/a/-1",
            "lock/a/1-2",
            "lock/a/b/1f",
            "a/1f",
            "lock//1f",
            "lock/%/1f",
            "lock/%2f/1f",
            "lock/%session/1f/1f",
            "lock/a/0",
            "lock/%session/1f",
            "lock/%setting",
            "lock/%job/1f",
            "lock/%job/a/1f",
        ];
        for key in odd {
            assert_eq!(keys.read(key), None, "{key}");
        }
    }

    #[test]
    fn a_session_hears_its_own_bells() {
        let keys = Keys::new("lock/");
        let bells = keys.bells(0x1f);
        let within = |key: &str| bells.from[..] <= *key.as_bytes() && *key.as_bytes() < bells.to[..];
        assert!(within(&keys.session(0x1f)) && within(&keys.bell(0x1f, ClaimId(1))));
        assert!(!within(&keys.session(0x1f0)) && !within(&keys.bell(0x1f0, ClaimId(1))));
        assert_eq!(keys.rung(0x1f, &keys.bell(0x1f, ClaimId(9))), Some(ClaimId(9)));
        assert_eq!(keys.rung(0x1f, &keys.session(0x1f)), None);
        assert_eq!(keys.rung(0x1, &keys.bell(0x1f, ClaimId(9))), None);
    }
}
