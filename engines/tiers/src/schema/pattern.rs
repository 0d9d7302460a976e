//! A pattern as JSON text.

use std::fmt;
use std::ops::Deref;

use leasehold_core::{Error, Pattern};

#[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct StoredPattern(pub(crate) Pattern);

impl TryFrom<String> for StoredPattern {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        Pattern::new(&text).map(Self)
    }
}

impl From<StoredPattern> for String {
    fn from(pattern: StoredPattern) -> Self {
        pattern.to_string()
    }
}

impl fmt::Display for StoredPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Deref for StoredPattern {
    type Target = Pattern;

    fn deref(&self) -> &Pattern {
        &self.0
    }
}
