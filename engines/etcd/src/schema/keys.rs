//! Maps a lock name to its etcd keys, and back.
//!
//! The contenders of a lock are the keys `PREFIX NAME / …`, as in etcd's own lock. A slash in a name would
//! put it under another lock's prefix, so it is written `%2F`, and `%` is written `%25`. All other characters
//! are unchanged.

use leasehold_core::examine::Finding;
use leasehold_core::examine::respelled;
use leasehold_core::kit::ordered::Key;
use leasehold_core::{ClaimId, Name};

use crate::config::PREFIX_DEFAULT;

/// Takes the place of the lock name in session keys. No name collides with it, because `%` in a name is escaped.
const SESSIONS: &str = "%session";

/// Separates the key from the claim in a [`contender_id`].
const CLAIM_SEPARATOR: char = '#';

/// The unique id of a contender: its key, followed by `#CLAIM` if the claim reuses the key of an earlier one.
pub(crate) fn contender_id(key: &str, reused_by: Option<ClaimId>) -> Key {
    match reused_by {
        Some(claim) => format!("{key}{CLAIM_SEPARATOR}{claim}").into(),
        None => key.into(),
    }
}

/// The inverse of [`contender_id`].
pub(crate) fn split_id(contender: &str) -> (&str, Option<ClaimId>) {
    let reused_by = contender
        .rsplit_once(CLAIM_SEPARATOR)
        .and_then(|(key, claim)| Some((key, Some(claim.parse().ok()?))));
    reused_by.unwrap_or((contender, None))
}

/// The prefix of the client that owns this key, if it is a [session's key](Keys::session).
pub(crate) fn prefix_of_session(key: &str) -> Option<&str> {
    let (rest, lease) = key.rsplit_once('/')?;
    hex(lease).and(rest.strip_suffix(SESSIONS))
}

/// Builds and parses the keys under one configured prefix.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    prefix: String,
}

/// The kind of a contender, parsed from the last segment of its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum KeyKind {
    /// `LEASE-CLAIM`: a leasehold contender, named after the first claim that used the key.
    Claim(i64, ClaimId),
    /// `LEASE`: a contender of `etcdctl lock` or Go's `concurrency.Mutex`.
    Foreign(i64),
}

/// The half-open key range `from..to`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    pub(crate) from: Vec<u8>,
    pub(crate) to: Vec<u8>,
}

impl Keys {
    pub(crate) fn new(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned() }
    }

    /// The key prefix of a lock.
    pub(crate) fn lock(&self, name: &Name) -> String {
        format!("{}{}/", self.prefix, escape(name.as_str()))
    }

    /// Warns if a name needs escaping, because etcd's own clients would then use a different key. There is no warning
    /// under the default prefix. Under an empty prefix, which suggests that locks are shared with those clients, the
    /// warning says that exclusion is at risk.
    pub(crate) fn name_warning(&self, name: &Name) -> Option<Finding> {
        let remedy = "to share the lock, move the directories into `prefix=`, and use no `%` in the name";
        let warning =
            respelled(name.as_str(), &escape(name.as_str()), "`etcdctl lock` or Go's mutex", remedy)?;
        match &*self.prefix {
            PREFIX_DEFAULT => None,
            "" => Some(warning.at_risk()),
            _ => Some(warning),
        }
    }

    /// The key range of a lock's contenders.
    pub(crate) fn queue(&self, name: &Name) -> Span {
        Span::of(self.lock(name))
    }

    /// The key range of all locks whose names begin with `prefix`.
    pub(crate) fn names(&self, prefix: &str) -> Span {
        Span::of(format!("{}{}", self.prefix, escape(prefix)))
    }

    /// The key from which a scan for names continues after it has read `last`, or `None` if it is finished. The scan wants only
    /// the names above `after`, and none above `highest`.
    pub(crate) fn continue_scan(
        &self,
        last: &[u8],
        after: Option<&Name>,
        highest: Option<&Name>,
    ) -> Option<Vec<u8>> {
        let name = std::str::from_utf8(last).ok().and_then(|key| self.read(key)).map(|(name, _)| name);
        // The keys of jobs and sessions begin with `%` and a letter, which no escaped name does.
        let reserved = ["%a", "&"].map(|start| format!("{}{start}", self.prefix).into_bytes());
        match (name, after, highest) {
            (Some(name), Some(after), _) if name <= *after => self.next_boundary(last, after),
            (Some(name), _, Some(highest)) if name > *highest => self.next_boundary(last, highest),
            _ if (&reserved[0][..]..&reserved[1][..]).contains(&last) => Some(reserved[1].clone()),
            _ => Some([last, &[0]].concat()),
        }
    }

    /// The first key above `last` at which the locks' names can change from being above `name` to not being so, or back.
    ///
    /// Keys sort like their names, with two exceptions: a slash is written `%2F`, so it sorts before `&`; and the end of a name
    /// is written `/`, so it sorts after `.`. Both matter only where `name` has a character below `0`, or ends. So the boundaries
    /// are the ends of those two key ranges at each such place, and the beginning of `name`'s own keys.
    fn next_boundary(&self, last: &[u8], name: &Name) -> Option<Vec<u8>> {
        let name = name.as_str();
        let places = name.match_indices(|c| c < '0').map(|(at, _)| at).chain([name.len()]);
        let boundaries = places.flat_map(|at| {
            let start = escape(&name[..at]);
            ["", "%2F", "&", "/", "0"].map(|end| format!("{}{start}{end}", self.prefix).into_bytes())
        });
        boundaries.filter(|boundary| &boundary[..] > last).min()
    }

    /// The key prefix of one session's contenders for a lock. A claim id completes the key.
    pub(crate) fn claims(&self, name: &Name, lease: i64) -> String {
        format!("{}{lease:x}-", self.lock(name))
    }

    /// The key that stores the value of `Engine::setting`. It has no slash after the prefix, so it belongs to no lock.
    pub(crate) fn setting(&self) -> String {
        format!("{}%setting", self.prefix)
    }

    /// The key of a job's record. It cannot collide with a lock, because `%` in a lock name is escaped. The job's name
    /// is not escaped, so the keys sort in name order.
    pub(crate) fn job(&self, name: &str) -> String {
        format!("{}%job/{name}", self.prefix)
    }

    /// A key that is attached to the session's lease, so that a watch on it reports the end of the session.
    pub(crate) fn session(&self, lease: i64) -> String {
        format!("{}{SESSIONS}/{lease:x}", self.prefix)
    }

    /// The key that is written to notify a session that one of its claims was revoked or evicted.
    pub(crate) fn notification(&self, lease: i64, id: ClaimId) -> String {
        format!("{}/{id}", self.session(lease))
    }

    /// The session's *marker*: the key whose value names the last contender that the session released at the head of a
    /// long queue. The next waiter reads it instead of scanning the queue. It is outside
    /// [`session_range`](Self::session_range), so writing it does not trigger the session's watch.
    pub(crate) fn marker(&self, lease: i64) -> String {
        format!("{}~released", self.session(lease))
    }

    /// The range that a session watches: its own key and its notification keys.
    pub(crate) fn session_range(&self, lease: i64) -> Span {
        let from = self.session(lease).into_bytes();
        // The exclusive end is `<lease>0`. The range includes `<lease>/...`, because `/` sorts before `0`. It excludes
        // longer lease ids such as `<lease>a`, because no hex digit sorts before `0`.
        let to = [&from[..], b"0"].concat();
        Span { from, to }
    }

    /// The claim that `key` names, if it is a notification key of this session.
    pub(crate) fn notified_claim(&self, lease: i64, key: &str) -> Option<ClaimId> {
        key.strip_prefix(&self.session(lease))?.strip_prefix('/')?.parse().ok()
    }

    /// Parses a contender's key. `None` for any other key.
    pub(crate) fn read(&self, key: &str) -> Option<(Name, KeyKind)> {
        let (name, contender) = key.strip_prefix(&self.prefix)?.rsplit_once('/')?;
        Some((Name::new(&unescape(name)?).ok()?, KeyKind::read(contender)?))
    }
}

impl KeyKind {
    /// Parses the segment after the lock name.
    pub(crate) fn read(contender: &str) -> Option<Self> {
        match contender.split_once('-') {
            Some((lease, id)) => Some(Self::Claim(hex(lease)?, id.parse().ok()?)),
            None => Some(Self::Foreign(hex(contender)?)),
        }
    }

    pub(crate) fn lease(&self) -> i64 {
        match self {
            Self::Claim(lease, _) | Self::Foreign(lease) => *lease,
        }
    }
}

impl Span {
    /// The range of all keys that begin with `start`.
    pub(crate) fn of(start: String) -> Self {
        let from = start.into_bytes();
        let mut to = from.clone();
        // The increment cannot overflow, because UTF-8 never contains the byte 255.
        match to.last_mut() {
            Some(last) => *last += 1,
            // etcd's notation for the whole key space.
            None => return Self { from: vec![0], to: vec![0] },
        }
        Self { from, to }
    }
}

/// Parses a lease id in the form that etcd's own clients write: lower-case hex without leading zeros.
pub(crate) fn hex(text: &str) -> Option<i64> {
    let number = i64::from_str_radix(text, 16).ok()?;
    (format!("{number:x}") == text && number > 0).then_some(number)
}

fn escape(name: &str) -> String {
    name.replace('%', "%25").replace('/', "%2F")
}

/// The inverse of [`escape`]. `None` for text that it never produces.
fn unescape(written: &str) -> Option<String> {
    let name = written.replace("%2F", "/").replace("%25", "%");
    (escape(&name) == written).then_some(name)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn names_round_trip_and_their_key_ranges_are_disjoint() {
        let keys = Keys::new("lock/");
        let long = "/".repeat(255);
        let names = ["a", "a/b", "a%2Fb", "a%252Fb", "%", "/", "..", "../a", ".", "é/%/日", "a b\"c", &long];
        for name in names {
            let name = Name::new(name).unwrap();
            let key = format!("{}{}", keys.claims(&name, 0x1f), ClaimId(7));
            assert_eq!(keys.read(&key), Some((name.clone(), KeyKind::Claim(0x1f, ClaimId(7)))));
            let others = names.iter().filter(|other| **other != name.as_str());
            for other in others.map(|other| keys.queue(&Name::new(other).unwrap())) {
                assert!(!(other.from[..] <= *key.as_bytes() && *key.as_bytes() < other.to[..]), "{name:?}");
            }
        }
        assert_eq!(keys.claims(&Name::new("a/b").unwrap(), 1), "lock/a%2Fb/1-");
    }

    /// Scans `keys` as `Inner::names` does, but one key at a time. Returns the names, and how many keys it has read.
    fn scan(
        keys: &BTreeMap<Vec<u8>, Option<Name>>,
        after: Option<&Name>,
        limit: usize,
    ) -> (Vec<Name>, usize) {
        let (mut names, mut from, mut reads) = (BTreeSet::new(), Some(Vec::new()), 0);
        while let Some((key, name)) = from.and_then(|from| keys.range(from..).next()) {
            reads += 1;
            names.extend(name.clone().filter(|name| Some(name) > after));
            if names.len() > limit {
                names.pop_last();
            }
            from =
                Keys::new("lock/").continue_scan(key, after, names.last().filter(|_| names.len() == limit));
        }
        (names.into_iter().collect(), reads)
    }

    fn stored(names: &[Name]) -> BTreeMap<Vec<u8>, Option<Name>> {
        let keys = Keys::new("lock/");
        let jobs = names.iter().map(|name| (keys.job(name.as_str()).into_bytes(), None));
        names
            .iter()
            .map(|name| ((keys.lock(name) + "1f").into_bytes(), Some(name.clone())))
            .chain(jobs)
            .collect()
    }

    #[test]
    fn a_scan_that_skips_keys_finds_the_next_names() {
        let (mut all, mut longest) = (BTreeSet::new(), vec![String::new()]);
        for _ in 0..3 {
            longest = longest
                .iter()
                .flat_map(|name| " %&./0é".chars().map(move |c| format!("{name}{c}")))
                .collect();
            all.extend(longest.iter().map(|name| Name::new(name).unwrap()));
        }
        for step in [1, 3, 10] {
            let names: Vec<Name> = all.iter().step_by(step).cloned().collect();
            let keys = stored(&names);
            for (after, limit) in
                all.iter().map(Some).chain([None]).flat_map(|after| [(after, 1), (after, 5)])
            {
                let expected: Vec<Name> =
                    names.iter().filter(|name| Some(*name) > after).take(limit).cloned().collect();
                assert_eq!(scan(&keys, after, limit).0, expected, "after {after:?}");
            }
        }
    }

    #[test]
    fn a_scan_reads_few_keys_besides_its_page() {
        let names = (0..3000).map(|n| Name::new(&format!("order{}{n:04}", ["-", "/", "s"][n % 3])).unwrap());
        let names: Vec<Name> = names.collect();
        let keys = stored(&names);
        for after in names.iter().step_by(100).map(Some).chain([None]) {
            let reads = scan(&keys, after, 10).1;
            assert!(reads <= 30, "{reads} keys after {after:?}");
        }
    }

    #[test]
    fn a_reused_key_gets_a_distinct_contender_id() {
        let name = Name::new(&format!("a#{}", ClaimId(9))).unwrap();
        let key = format!("{}{}", Keys::new("").claims(&name, 0x1f), ClaimId(7));
        for reused_by in [None, Some(ClaimId(8))] {
            let contender = contender_id(&key, reused_by);
            assert_eq!(split_id(&contender), (&*key, reused_by));
            assert_eq!(*contender == *key, reused_by.is_none());
        }
    }

    #[test]
    fn unrelated_keys_do_not_parse_as_contenders() {
        let keys = Keys::new("lock/");
        assert_eq!(keys.read("lock/a/1f"), Some((Name::new("a").unwrap(), KeyKind::Foreign(0x1f))));
        let unrelated = [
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
        for key in unrelated {
            assert_eq!(keys.read(key), None, "{key}");
        }
    }

    #[test]
    fn a_session_watches_only_its_own_notification_keys() {
        let keys = Keys::new("lock/");
        let session_range = keys.session_range(0x1f);
        let within =
            |key: &str| session_range.from[..] <= *key.as_bytes() && *key.as_bytes() < session_range.to[..];
        assert!(within(&keys.session(0x1f)) && within(&keys.notification(0x1f, ClaimId(1))));
        assert!(!within(&keys.session(0x1f0)) && !within(&keys.notification(0x1f0, ClaimId(1))));
        assert_eq!(keys.notified_claim(0x1f, &keys.notification(0x1f, ClaimId(9))), Some(ClaimId(9)));
        assert_eq!(keys.notified_claim(0x1f, &keys.session(0x1f)), None);
        assert_eq!(keys.notified_claim(0x1, &keys.notification(0x1f, ClaimId(9))), None);
    }
}
