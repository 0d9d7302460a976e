//! The groups of lock names, which bound the number of series.

use leasehold_core::{Error, ErrorKind, Pattern, Result};

/// The most groups that can be configured.
pub const GROUPS_MAX: usize = 100;

/// The group of the names that match no pattern.
const OTHER: &str = "other";

/// Groups by index: the patterns, and then `other`.
#[derive(Clone, Debug, Default)]
pub struct Groups {
    pub(crate) patterns: Vec<Pattern>,
}

impl Groups {
    /// Fails for an invalid pattern, or more than [`GROUPS_MAX`].
    pub fn parse(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        let patterns = patterns.into_iter().take(GROUPS_MAX + 1).map(|text| Pattern::new(text.as_ref()));
        let patterns = patterns.collect::<Result<Vec<_>>>()?;
        if patterns.len() > GROUPS_MAX {
            let message =
                format!("there are more than {GROUPS_MAX} metric groups; combine some with `*` or `**`");
            return Err(Error::new(ErrorKind::InvalidInput, "metrics", message));
        }
        Ok(Self { patterns })
    }

    /// The index of a lock's group.
    pub fn index(&self, name: &str) -> usize {
        self.patterns.iter().position(|pattern| pattern.matches(name)).unwrap_or(self.patterns.len())
    }

    pub(crate) fn label(&self, name: &str) -> &str {
        self.patterns.get(self.index(name)).map_or(OTHER, Pattern::as_str)
    }

    /// The label of each group, by index.
    pub fn labels(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().map(Pattern::as_str).chain([OTHER])
    }
}
