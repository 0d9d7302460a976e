//! The set of names that a move applies to.

use std::sync::Arc;

use leasehold_core::{Name, Pattern};
use serde::{Deserialize, Serialize};

use crate::schema::pattern::StoredPattern;

/// The lock names that move together: those of one route, and of one region if the pattern has `{region}`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) pattern: StoredPattern,
    /// The patterns of earlier routes that match some of the same names. Those names are not in the scope.
    pub(crate) except: Arc<[StoredPattern]>,
    pub(crate) region: Option<String>,
}

impl Scope {
    pub(crate) fn matches(&self, name: &Name) -> bool {
        let name = name.primary();
        self.pattern.matches(name)
            && self.pattern.region(name) == self.region.as_deref()
            && !self.except.iter().any(|pattern| pattern.matches(name))
    }

    /// Whether the scope has no names, because an earlier route matches all of them. That can happen for a single region of a
    /// route.
    pub(crate) fn is_empty(&self) -> bool {
        !self.overlaps(self)
    }

    /// Whether both scopes have the same pattern and region. Their `except` lists may differ.
    pub(crate) fn is_route_of(&self, other: &Self) -> bool {
        self.pattern == other.pattern && self.region == other.region
    }

    /// Whether a name may be in both scopes. This can return a false positive, but no false negative.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let (own, others) = (self.in_region(), other.in_region());
        let excludes = |scope: &Self, names| scope.except.iter().any(|except| except.covers(names));
        own.overlaps(&others) && !excludes(self, &others) && !excludes(other, &own)
    }

    /// Whether this scope's pattern matches every name that the other's does. It ignores `except`.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.in_region().covers(&other.in_region())
    }

    /// The pattern with its region filled in.
    fn in_region(&self) -> Pattern {
        let fill = |region| Pattern::new(&self.pattern.as_str().replace("{region}", region)).ok();
        self.region.as_deref().and_then(fill).unwrap_or_else(|| self.pattern.0.clone())
    }
}

/// Whether a name in the scope may start with `prefix`. This can return a false positive, but no false negative.
pub(crate) fn may_start_with(scope: &Scope, prefix: &str) -> bool {
    let fixed = scope.pattern.prefix();
    let whole_segments = prefix.rsplit_once('/').map(|(segments, _)| segments);
    let region = whole_segments.and_then(|segments| scope.pattern.region(segments));
    let is_taken = |earlier: &Pattern| {
        earlier.as_str().ends_with("**") && whole_segments.is_some_and(|segments| earlier.matches(segments))
    };
    (fixed.starts_with(prefix) || prefix.starts_with(fixed))
        && region.is_none_or(|region| Some(region) == scope.region.as_deref())
        && !scope.except.iter().any(|earlier| is_taken(earlier))
}
