//! Patterns over lock names, for routes and metric groups.

use std::fmt;
use std::sync::Arc;

use crate::error::{Error, ErrorKind, Result};
use crate::name::{NAME_BYTES_MAX, Name};

/// A pattern over lock names, matched segment by segment between slashes.
///
/// | segment | matches |
/// |---|---|
/// | `text` | exactly that segment |
/// | `*` | any one segment |
/// | `text*` | one segment that starts with `text` |
/// | `{region}` | any one segment, which names a region |
/// | `**`, at the end only | any number of segments: `a/**` matches `a`, `a/b` and `a/b/c` |
#[derive(Clone, PartialEq, Eq)]
pub struct Pattern {
    text: Arc<str>,
    segments: Box<[Segment]>,
    /// Whether it ends in `**`.
    open: bool,
    /// The length of the prefix of `text` with which every matching name starts.
    fixed: usize,
}

#[derive(Clone, PartialEq, Eq)]
enum Segment {
    Exactly(Box<str>),
    Prefix(Box<str>),
    Region,
}

impl Segment {
    fn matches(&self, part: &str) -> bool {
        match self {
            Self::Exactly(text) => part == &**text,
            Self::Prefix(text) => part.starts_with(&**text),
            Self::Region => true,
        }
    }

    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (_, Self::Exactly(text)) => self.matches(text),
            (Self::Exactly(_), _) => false,
            (_, Self::Prefix(text)) => self.matches(text),
            (_, Self::Region) => self.matches(""),
        }
    }
}

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if it is empty or longer than a name, or has a misplaced `*`, `**` or `{region}`.
    pub fn new(text: &str) -> Result<Self> {
        let refuse = |why: &str| {
            let shown: String = text.chars().take(NAME_BYTES_MAX).flat_map(char::escape_debug).collect();
            Err(Error::new(ErrorKind::InvalidInput, "pattern", format!("the pattern `{shown}` {why}")))
        };
        if Name::new(text).is_err() {
            return refuse("must have 1 to 255 bytes and no control characters; `**` matches every name");
        }
        let (mut segments, mut open) = (Vec::new(), false);
        for part in text.split('/') {
            match part {
                _ if open => {
                    return refuse("continues after `**`; put `**` last, or use `*` for one segment");
                }
                "**" => open = true,
                "{region}" if segments.contains(&Segment::Region) => {
                    return refuse("has `{region}` twice; replace one with `*`");
                }
                "{region}" => segments.push(Segment::Region),
                _ if part.contains(['{', '}']) => {
                    return refuse(
                        "has braces, which are only for a whole `{region}` segment; use `*` for any other segment",
                    );
                }
                _ => match part.split_once('*') {
                    None => segments.push(Segment::Exactly(part.into())),
                    Some((prefix, "")) => segments.push(Segment::Prefix(prefix.into())),
                    Some(_) => {
                        return refuse("has `*` inside a segment; write `text*`, `*` or a final `/**`");
                    }
                },
            }
        }
        let fixed = text.find(['*', '{']).map_or(text.len(), |at| match &text[at..] {
            "**" => at.saturating_sub(1),
            _ => at,
        });
        Ok(Self { text: text.into(), segments: segments.into(), open, fixed })
    }

    /// The pattern as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The text that every matching name starts with.
    pub fn prefix(&self) -> &str {
        &self.text[..self.fixed]
    }

    /// Whether the pattern matches this name.
    #[inline]
    pub fn matches(&self, name: &str) -> bool {
        name.starts_with(self.prefix()) && self.matches_segments(name)
    }

    fn matches_segments(&self, name: &str) -> bool {
        let mut parts = name.split('/');
        self.segments.iter().all(|segment| parts.next().is_some_and(|part| segment.matches(part)))
            && (self.open || parts.next().is_none())
    }

    /// Whether the pattern has a `{region}` segment.
    pub fn has_region(&self) -> bool {
        self.segments.contains(&Segment::Region)
    }

    /// The segment of a matching name at the position of `{region}`.
    pub fn region<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.split('/').nth(self.segments.iter().position(|segment| *segment == Segment::Region)?)
    }

    /// Whether this pattern matches every name that `other` matches.
    pub fn covers(&self, other: &Self) -> bool {
        // A name has at least one segment, so `**` and `*/**` are the same.
        let (own, others) = (self.padded(), other.padded());
        let lengths =
            if self.open { own.len() <= others.len() } else { !other.open && own.len() == others.len() };
        lengths && own.iter().zip(others).all(|(own, other)| own.covers(other))
    }

    /// Whether some name matches both patterns.
    pub fn overlaps(&self, other: &Self) -> bool {
        let (own, others) = (&self.segments, &other.segments);
        (self.open || own.len() >= others.len())
            && (other.open || others.len() >= own.len())
            && own.iter().zip(others).all(|(own, other)| own.covers(other) || other.covers(own))
    }

    fn padded(&self) -> &[Segment] {
        if self.segments.is_empty() { &[Segment::Region] } else { &self.segments }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.text, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATTERNS: [&str; 11] =
        ["**", "*", "*/**", "a", "a*", "a/**", "a/*", "a/b", "a/b*/**", "a/{region}/**", "*/b"];

    /// All names of up to three segments over a small alphabet.
    fn names() -> Vec<String> {
        let parts = ["a", "ab", "b", "bc", "x"];
        let longer = |names: &[String]| -> Vec<String> {
            names.iter().flat_map(|name| parts.map(|part| format!("{name}/{part}"))).collect()
        };
        let one = parts.map(str::to_owned).to_vec();
        [longer(&longer(&one)), longer(&one), one].concat()
    }

    #[test]
    fn patterns_match_by_segment() {
        let matching = |name| {
            PATTERNS.into_iter().filter(|p| Pattern::new(p).unwrap().matches(name)).collect::<Vec<_>>()
        };
        assert_eq!(matching("a"), ["**", "*", "*/**", "a", "a*", "a/**"]);
        assert_eq!(matching("ab/x"), ["**", "*/**"]);
        assert_eq!(matching("a/bc/x"), ["**", "*/**", "a/**", "a/b*/**", "a/{region}/**"]);
        assert_eq!(Pattern::new("a/{region}/**").unwrap().region("a/eu/1"), Some("eu"));
    }

    #[test]
    fn covers_and_overlaps_agree_with_matching() {
        let (patterns, names) = (PATTERNS.map(|text| Pattern::new(text).unwrap()), names());
        for (a, b) in patterns.iter().flat_map(|a| patterns.iter().map(move |b| (a, b))) {
            assert_eq!(a.covers(b), names.iter().all(|name| a.matches(name) || !b.matches(name)), "{a} {b}");
            assert_eq!(a.overlaps(b), names.iter().any(|name| a.matches(name) && b.matches(name)), "{a} {b}");
        }
    }

    #[test]
    fn misplaced_wildcards_are_refused() {
        for bad in ["", "a/**/b", "a**", "*a", "a/{id}", "{region}/{region}", "x{region}", "a\n"] {
            assert_eq!(Pattern::new(bad).unwrap_err().kind(), ErrorKind::InvalidInput, "{bad}");
        }
    }
}
