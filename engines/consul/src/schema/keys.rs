//! Maps a lock name to its Consul keys, and back.
//!
//! A plain name appears in the key unchanged. Three things are percent-encoded: a segment that begins with a
//! dot, because leasehold and Consul reserve those; a slash with nothing on one side, because Consul
//! collapses double slashes; and the percent sign, so that the encoding is reversible.

use leasehold_core::examine::respelled;
use leasehold_core::url::decode;
use leasehold_core::{ClaimId, Name};

use crate::config::{Config, OURS};

/// Builds the keys of one lock space.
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
        format!("{}{}/{OURS}/", self.prefix, escape(name.as_str()))
    }

    /// A claim's queue key, by its number among those of its session.
    pub(crate) fn queue_key(&self, name: &Name, session: &str, slot: u32) -> String {
        format!("{}{session}-{slot}", self.queue(name))
    }

    /// The queue key of a claim that was moved out of the lock key, possibly by another client, which does not know its number.
    pub(crate) fn put_back(&self, name: &Name, session: &str, claim: ClaimId) -> String {
        format!("{}{session}-{claim}", self.queue(name))
    }

    /// While this key exists, claims wait before they delete their queue keys. That gives a release the time to hand over to
    /// a claim that is about to leave. Exclusion does not depend on it, and earlier releases ignore it.
    pub(crate) fn pause(&self, name: &Name) -> String {
        format!("{}pause", self.queue(name))
    }

    /// The key that other clients write to notify the owner of a session.
    pub(crate) fn notify_key(&self, session: &str) -> String {
        format!("{}{OURS}/{session}", self.prefix)
    }

    /// The key by which the owner of a session detects a snapshot restore.
    pub(crate) fn checkpoint(&self, session: &str) -> String {
        format!("{}{OURS}/{session}-checkpoint", self.prefix)
    }

    /// The key of the setting. It cannot collide with a notification key, because session ids are UUIDs.
    pub(crate) fn setting(&self) -> String {
        format!("{}{OURS}/setting", self.prefix)
    }

    /// The keys of job records, as a lock space of their own. No lock's name begins with an unescaped dot. They are not under
    /// [`OURS`], which a client with a shorter prefix reads whole as the queue of a lock.
    pub(crate) fn jobs(&self) -> Self {
        Self { prefix: format!("{}{OURS}-jobs/", self.prefix), suffix: String::new() }
    }

    /// The common key prefix of all names that start with `prefix`.
    pub(crate) fn beginning(&self, prefix: &str) -> String {
        // Trailing slashes are left out, because their encoding depends on the next character.
        let whole = escape(prefix.trim_end_matches('/'));
        format!("{}{whole}", self.prefix)
    }

    /// The name of the lock that a lock key or queue key belongs to; `None` for any other key.
    pub(crate) fn name(&self, key: &str) -> Option<Name> {
        let key = key.strip_prefix(self.prefix.as_str())?;
        let of_line = key.split_once(&format!("/{OURS}/")).map(|(name, _)| name);
        let escaped = of_line.or_else(|| key.strip_suffix(self.suffix.as_str()))?;
        let name = Name::new(&decode(escaped).ok()?).ok()?;
        // A key with a different encoding belongs to another program.
        (escape(name.as_str()) == escaped).then_some(name)
    }
}

/// Warns of a name that is escaped in its key.
pub(crate) fn name_warning(name: &Name) -> Option<String> {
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
    fn a_plain_name_is_itself() {
        let keys = keys();
        assert_eq!(keys.lock(&name("inventory/42")), "inventory/42/.lock");
        assert_eq!(keys.queue(&name("Größe b.c")), "Größe b.c/.leasehold/");
        assert_eq!(keys.name("inventory/42/.lock"), Some(name("inventory/42")));
        assert_eq!(keys.name("inventory/42/.leasehold/a-1"), Some(name("inventory/42")));
    }

    #[test]
    fn whatever_would_leave_its_place_is_escaped_and_comes_back() {
        let keys = keys();
        for (odd, escaped) in [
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
            assert_eq!(keys.lock(&name(odd)), format!("{escaped}/.lock"));
            assert_eq!(keys.name(&keys.lock(&name(odd))), Some(name(odd)));
            assert_eq!(keys.name(&format!("{}x", keys.queue(&name(odd)))), Some(name(odd)));
        }
    }

    #[test]
    fn other_programs_keys_are_no_names() {
        let keys = keys();
        for key in ["a/b", ".lock", ".leasehold/3-4", "a%2Fb/.lock", "a/.x/.lock", "/.lock", "%2G/.lock"] {
            assert_eq!(keys.name(key), None, "{key}");
        }
    }

    #[test]
    fn with_prefix_and_suffix() {
        let mut config = Config::new(Vec::new());
        config.prefix = "service/".into();
        config.suffix = "/leader".into();
        let keys = Keys::of(&config);
        assert_eq!(keys.lock(&name("db")), "service/db/leader");
        assert_eq!(keys.notify_key("5"), "service/.leasehold/5");
        assert_eq!(keys.name("service/db/leader"), Some(name("db")));
        assert_eq!(keys.name("db/leader"), None);
        assert_eq!(keys.beginning("d"), "service/d");
    }
}
