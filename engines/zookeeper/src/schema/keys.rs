//! Maps a lock name to its node's path, and back. The name is escaped so that any name fits in one path
//! component.

use std::fmt::Write as _;

use leasehold_core::Name;
use leasehold_core::examine::Finding;
use leasehold_core::examine::respelled;
use leasehold_core::url::decode;

/// ZooKeeper's own node under the root.
const RESERVED: &str = "zookeeper";

/// The prefix of a job record's node.
pub(crate) const JOB: &str = "%job:";

/// The paths of this client's locks.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    chroot: String,
}

impl Keys {
    pub(crate) fn new(chroot: &str) -> Self {
        Self { chroot: chroot.to_owned() }
    }

    /// The parent of all locks' nodes: the chroot, or `/` without one.
    pub(crate) fn top(&self) -> &str {
        if self.chroot.is_empty() { "/" } else { &self.chroot }
    }

    /// The path of a lock's node, which is the parent of its contenders.
    pub(crate) fn path(&self, name: &Name) -> String {
        format!("{}/{}", self.chroot, self.component(name.as_str()))
    }

    /// Returns a warning if `name` must be escaped in its path, because Curator and kazoo would then use a different
    /// node.
    pub(crate) fn name_warning(&self, name: &Name) -> Option<Finding> {
        let remedy = "to share the lock, move the directories into the URL's path, and use a name that needs no escape";
        respelled(name.as_str(), &self.component(name.as_str()), "Curator or kazoo", remedy)
    }

    /// The node that stores the value of `Engine::setting`. A `%` in a lock's name is escaped, so no lock has this
    /// path.
    pub(crate) fn setting(&self) -> String {
        format!("{}/%setting", self.chroot)
    }

    /// The node of a job's record. It is a child of the chroot, so that creating it needs the same permission as a lock.
    pub(crate) fn job(&self, name: &Name) -> String {
        format!("{}/{JOB}{}", self.chroot, self.component(name.as_str()))
    }

    /// A node that is never created, for checking permissions.
    pub(crate) fn probe(&self) -> String {
        format!("{}/%probe", self.chroot)
    }

    /// The name of the lock whose node is the child `component` of [`top`](Self::top). Returns `None` if `component` is
    /// not exactly how some name is escaped.
    pub(crate) fn name(&self, component: &str) -> Option<Name> {
        let name = Name::new(&decode(component).ok()?).ok()?;
        (self.component(name.as_str()) == component).then_some(name)
    }

    /// Splits a contender's path into its lock's name and its last component.
    pub(crate) fn split<'a>(&self, node: &'a str) -> Option<(Name, &'a str)> {
        let (component, child) =
            node.strip_prefix(self.chroot.as_str())?.strip_prefix('/')?.split_once('/')?;
        Some((self.name(component)?, child))
    }

    /// Percent-encodes only what is necessary, so that ordinary names have the same path as in Curator. `%`
    /// is encoded too, so two names never share a node.
    fn component(&self, name: &str) -> String {
        let is_reserved = name == "." || name == ".." || (self.chroot.is_empty() && name == RESERVED);
        let mut out = String::with_capacity(name.len());
        for (at, c) in name.char_indices() {
            if is_plain(c) && !(is_reserved && at == 0) {
                out.push(c);
            } else {
                let mut bytes = [0; 4];
                for byte in c.encode_utf8(&mut bytes).bytes() {
                    write!(out, "%{byte:02X}").expect("writing to a string cannot fail");
                }
            }
        }
        out
    }
}

/// Whether a character needs no escape in a node's name.
fn is_plain(c: char) -> bool {
    !matches!(c, '/' | '%' | '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    #[test]
    fn ordinary_names_are_not_escaped() {
        let (bare, rooted) = (Keys::new(""), Keys::new("/a/b"));
        assert_eq!((bare.top(), rooted.top()), ("/", "/a/b"));
        for plain in ["orders", "a.b-c_d", "...", "größe 5", "zookeeper2"] {
            assert_eq!(bare.path(&name(plain)), format!("/{plain}"));
            assert_eq!(rooted.path(&name(plain)), format!("/a/b/{plain}"));
        }
        assert_eq!(rooted.path(&name("zookeeper")), "/a/b/zookeeper");
    }

    #[test]
    fn all_names_can_be_read_back() {
        let long = "/".repeat(255);
        let odd =
            ["a/b", "/", "//", ".", "..", "../..", "zookeeper", "50%", "%2F", "😀", "\u{e000}", "\u{fffd}"];
        for keys in [Keys::new(""), Keys::new("/x")] {
            for text in odd.iter().copied().chain([long.as_str()]) {
                let path = keys.path(&name(text));
                let component = path.rsplit('/').next().unwrap();
                assert_eq!(keys.name(component), Some(name(text)), "{path}");
                assert!(component.chars().all(is_plain_or_percent) && component != "." && component != "..");
                let node = format!("{path}/child");
                assert_eq!(keys.split(&node), Some((name(text), "child")));
            }
        }
    }

    fn is_plain_or_percent(c: char) -> bool {
        is_plain(c) || c == '%'
    }

    #[test]
    fn only_the_canonical_escape_names_a_lock() {
        let keys = Keys::new("");
        for component in ["zookeeper", "a%2fb", "%61", "50%", "%FF", ".", "%setting", "%job:a"] {
            assert_eq!(keys.name(component), None, "{component}");
        }
        assert_eq!(Keys::new("/x").split("/y/name/child"), None);
        assert_eq!(Keys::new("/x").split("/xname/child"), None);
    }
}
