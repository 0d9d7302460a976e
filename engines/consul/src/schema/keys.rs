//! Maps a lock name to its Consul keys, and back.
//!
//! A plain name appears in the key unchanged. Three things are percent-encoded: a dot at the start of a segment,
//! because leasehold and Consul reserve such segments; a slash next to an empty segment, because Consul collapses
//! double slashes; and the percent sign, so that the encoding is reversible.

use leasehold_core::examine::Finding;
use leasehold_core::examine::respelled;
use leasehold_core::url::decode;
use leasehold_core::{ClaimId, Name};

use crate::config::{Config, RESERVED};

/// Builds and parses the keys under one configured prefix and suffix.
#[derive(Debug, Clone)]
pub(crate) struct Keys {
    prefix: String,
    suffix: String,
}

impl Keys {
    pub(crate) fn of(config: &Config) -> Self {
        Self { prefix: config.prefix.clone(), suffix: config.suffix.clone() }
    }

    /// The lock key, which other programs use too.
    pub(crate) fn lock(&self, name: &Name) -> String {
        format!("{}{}{}", self.prefix, escape(name.as_str()), self.suffix)
    }

    /// The prefix of a lock's queue keys. It ends with a slash.
    pub(crate) fn queue(&self, name: &Name) -> String {
        format!("{}{}/{RESERVED}/", self.prefix, escape(name.as_str()))
    }

    /// A claim's queue key. `slot` is a number that distinguishes the session's claims on this lock.
    pub(crate) fn queue_key(&self, name: &Name, session: &str, slot: u32) -> String {
        format!("{}{session}-{slot}", self.queue(name))
    }

    /// The queue key for a claim that is moved from the lock key back into the queue. It is named after the claim's id,
    /// because another client may do the move, and that client does not know the claim's slot number.
    pub(crate) fn requeue_key(&self, name: &Name, session: &str, claim: ClaimId) -> String {
        format!("{}{session}-{claim}", self.queue(name))
    }

    /// The *pause key*. While it exists, claims wait before they delete their queue keys. That gives a release time to
    /// hand the lock to a waiter that is about to withdraw. Exclusion does not depend on this key.
    pub(crate) fn pause(&self, name: &Name) -> String {
        format!("{}pause", self.queue(name))
    }

    /// The key that other clients write to notify a session's client.
    pub(crate) fn notify_key(&self, session: &str) -> String {
        format!("{}{RESERVED}/{session}", self.prefix)
    }

    /// The key that a session's client writes and rereads to detect a snapshot restore.
    pub(crate) fn checkpoint(&self, session: &str) -> String {
        format!("{}{RESERVED}/{session}-checkpoint", self.prefix)
    }

    /// The key that stores the value of `Engine::setting`. It cannot collide with a notification key, because session
    /// ids are UUIDs.
    pub(crate) fn setting(&self) -> String {
        format!("{}{RESERVED}/setting", self.prefix)
    }

    /// Builds the keys of job records, which have a prefix of their own. They cannot collide with locks, because a
    /// leading dot in a lock's name is escaped. They are not under [`RESERVED`], because a client with a shorter prefix
    /// would treat that directory as the queue of a lock, and read all of it.
    pub(crate) fn jobs(&self) -> Self {
        Self { prefix: format!("{}{RESERVED}-jobs/", self.prefix), suffix: String::new() }
    }

    /// The common key prefix of all names that start with `prefix`.
    pub(crate) fn name_prefix(&self, prefix: &str) -> String {
        // Trailing slashes are left out, because their encoding depends on the next character.
        let whole = escape(prefix.trim_end_matches('/'));
        format!("{}{whole}", self.prefix)
    }

    /// The name of the lock that a lock key or queue key belongs to; `None` for any other key.
    pub(crate) fn name(&self, key: &str) -> Option<Name> {
        let key = key.strip_prefix(self.prefix.as_str())?;
        let in_queue = key.split_once(&format!("/{RESERVED}/")).map(|(name, _)| name);
        let escaped = in_queue.or_else(|| key.strip_suffix(self.suffix.as_str()))?;
        let name = Name::new(&decode(escaped).ok()?).ok()?;
        // A key with a different encoding belongs to another program.
        (escape(name.as_str()) == escaped).then_some(name)
    }
}

/// Warns if a name needs escaping, because `consul lock` would then use a different key.
pub(crate) fn name_warning(name: &Name) -> Option<Finding> {
    let remedy = "to share the lock, use a name without `%` in which no part between slashes is empty or starts with a dot";
    respelled(name.as_str(), &escape(name.as_str()), "`consul lock`", remedy)
}

fn escape(name: &str) -> String {
    let mut escaped = String::with_capacity(name.len() + 8);
    // Whether the next character starts a segment.
    let mut begins = true;
    let mut rest = name.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '%' => escaped.push_str("%25"),
            '.' if begins => escaped.push_str("%2E"),
            '/' if begins || matches!(rest.peek(), None | Some('/')) => escaped.push_str("%2F"),
            c => escaped.push(c),
        }
        begins = c == '/';
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(name: &str) -> Name {
        Name::new(name).unwrap()
    }

    fn keys() -> Keys {
        Keys::of(&Config::new(Vec::new()))
    }

    #[test]
    fn a_plain_name_is_not_escaped() {
        let keys = keys();
        assert_eq!(keys.lock(&name("inventory/42")), "inventory/42/.lock");
        assert_eq!(keys.queue(&name("Größe b.c")), "Größe b.c/.leasehold/");
        assert_eq!(keys.name("inventory/42/.lock"), Some(name("inventory/42")));
        assert_eq!(keys.name("inventory/42/.leasehold/a-1"), Some(name("inventory/42")));
    }

    #[test]
    fn special_names_are_escaped_and_round_trip() {
        let keys = keys();
        for (special, escaped) in [
            ("/", "%2F"),
            ("//a", "%2F%2Fa"),
            ("a//b/", "a%2F%2Fb%2F"),
            ("a/.lock", "a/%2Elock"),
            ("a/../b", "a/%2E./b"),
            ("..", "%2E."),
            (".leasehold/x", "%2Eleasehold/x"),
            ("100%", "100%25"),
            ("a%2Fb", "a%252Fb"),
        ] {
            assert_eq!(keys.lock(&name(special)), format!("{escaped}/.lock"));
            assert_eq!(keys.name(&keys.lock(&name(special))), Some(name(special)));
            assert_eq!(keys.name(&format!("{}x", keys.queue(&name(special)))), Some(name(special)));
        }
    }

    #[test]
    fn unrelated_keys_do_not_parse_as_lock_names() {
        let keys = keys();
        for key in ["a/b", ".lock", ".leasehold/3-4", "a%2Fb/.lock", "a/.x/.lock", "/.lock", "%2G/.lock"] {
            assert_eq!(keys.name(key), None, "{key}");
        }
    }

    #[test]
    fn keys_use_the_configured_prefix_and_suffix() {
        let mut config = Config::new(Vec::new());
        config.prefix = "service/".into();
        config.suffix = "/leader".into();
        let keys = Keys::of(&config);
        assert_eq!(keys.lock(&name("db")), "service/db/leader");
        assert_eq!(keys.notify_key("5"), "service/.leasehold/5");
        assert_eq!(keys.name("service/db/leader"), Some(name("db")));
        assert_eq!(keys.name("db/leader"), None);
        assert_eq!(keys.name_prefix("d"), "service/d");
    }
}
