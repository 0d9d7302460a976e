//! Lock names and their validation.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::error::{Error, ErrorKind, Result};

/// The longest name, in bytes of UTF-8.
pub const NAME_BYTES_MAX: usize = 255;

const COMPANION: &str = "#leasehold-";
/// The end of the name of each record that a job has besides its main record. Listings of every version omit such records.
pub(crate) const JOB_SUFFIX: &str = "#leasehold-job";
/// In the names of a job's archive of keys, this follows the job's name.
pub(crate) const ARCHIVE_SUFFIX: &str = "#leasehold-keys";

/// The name of a lock: 1 to 255 bytes of UTF-8 without control characters.
///
/// Names are compared byte by byte on every engine, so case, spaces, slashes, dots and braces all matter. An engine
/// whose keys are more restricted escapes or hashes names, and documents how. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct Name(Arc<str>);

impl Name {
    /// Validates a name.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if it is empty, is longer than [`NAME_BYTES_MAX`] bytes, or contains a control
    /// character such as NUL or a line break.
    pub fn new(name: &str) -> Result<Self> {
        let refuse = |why: String| Err(Error::new(ErrorKind::InvalidInput, "name", why));
        if name.is_empty() {
            return refuse("a lock's name is empty; give it 1 to 255 bytes".into());
        }
        if name.len() > NAME_BYTES_MAX {
            return refuse(format!(
                "a lock's name is {} bytes long, the limit is {NAME_BYTES_MAX}; shorten it or use a hash of it",
                name.len()
            ));
        }
        if let Some((at, c)) = name.char_indices().find(|(_, c)| c.is_control()) {
            return refuse(format!(
                "a lock's name has the control character U+{:04X} at byte {at}; use printable characters",
                u32::from(c)
            ));
        }
        Ok(Self(name.into()))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name of an auxiliary lock that leasehold itself uses for this one, such as `NAME#leasehold-leader`; `None` if
    /// that would be too long. It has the same route as this name.
    pub fn companion(&self, kind: &str) -> Option<Self> {
        Self::new(&format!("{self}{COMPANION}{kind}")).ok()
    }

    /// Whether this is a [companion](Self::companion). The command's listings omit such names, but
    /// [`Client::inspect`](crate::Client::inspect) returns them.
    pub fn is_companion(&self) -> bool {
        self.primary().len() < self.0.len()
    }

    /// The name that this one is a [companion](Self::companion) of, or else this name.
    pub fn primary(&self) -> &str {
        fn before<'a>(name: &'a str, suffix: &str) -> Option<&'a str> {
            name.rfind('#').filter(|at| name[*at..].starts_with(suffix)).map(|at| &name[..at])
        }
        let archived_job = self.0.strip_suffix(JOB_SUFFIX).and_then(|rest| before(rest, ARCHIVE_SUFFIX));
        archived_job.or_else(|| before(&self.0, COMPANION)).unwrap_or(&self.0)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for Name {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl FromStr for Name {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        Self::new(name)
    }
}

impl TryFrom<&str> for Name {
    type Error = Error;

    fn try_from(name: &str) -> Result<Self> {
        Self::new(name)
    }
}

impl TryFrom<String> for Name {
    type Error = Error;

    fn try_from(name: String) -> Result<Self> {
        Self::new(&name)
    }
}

impl serde::Serialize for Name {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_are_where_the_docs_say() {
        assert!(Name::new("x").is_ok());
        assert!(Name::new(&"é".repeat(127)).is_ok());
        assert!(Name::new(&"x".repeat(255)).is_ok());
        for bad in ["", &"x".repeat(256), &"é".repeat(128), "a\0b", "a\nb", "\u{7f}", "\u{85}"] {
            assert_eq!(Name::new(bad).unwrap_err().kind(), ErrorKind::InvalidInput, "{bad:?}");
        }
    }

    #[test]
    fn refusals_say_what_to_do() {
        let said: Vec<String> =
            ["", &"x".repeat(300), "a\0b"].iter().map(|n| Name::new(n).unwrap_err().to_string()).collect();
        insta::assert_debug_snapshot!(said);
    }
}
