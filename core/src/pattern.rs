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
pub struct Pattern(Arc<Parsed>);

#[derive(PartialEq, Eq)]
struct Parsed {
    text: Box<str>,
    /// All segments before a final `**`. There is at least one, because `**` is the same as `*/**`.
    segments: Box<[Segment]>,
    /// The index of the segment `{region}`.
    region: Option<usize>,
    /// Whether it ends in `**`.
    open: bool,
    /// The length of the prefix of `text` with which every matching name starts.
    fixed: usize,
}

#[derive(PartialEq, Eq)]
struct Segment {
    /// What a matching segment starts with, if its slash counts as a part of it: `a/` for `a`, and `a` for `a*`.
    start: Box<str>,
    /// The first eight bytes of `start`, and the bits that they occupy. Each route is compared with all earlier ones, and this
    /// makes most of those comparisons one instruction.
    head: u64,
    mask: u64,
}

impl Segment {
    fn new(start: &str) -> Self {
        let bytes = start.bytes().take(8).rev();
        let (head, mask) =
            bytes.fold((0, 0), |(head, mask), byte| (head << 8 | u64::from(byte), mask << 8 | 0xff));
        Self { start: start.into(), head, mask }
    }

    fn matches(&self, part: &str) -> bool {
        self.start.strip_suffix('/').map_or_else(|| part.starts_with(&*self.start), |whole| part == whole)
    }

    #[inline]
    fn overlaps(&self, other: &Self) -> bool {
        let (own, others) = (&*self.start, &*other.start);
        (self.head ^ other.head) & self.mask & other.mask == 0
            && (own.len() <= 8 || others.len() <= 8 || own.starts_with(others) || others.starts_with(own))
    }

    #[inline]
    fn covers(&self, other: &Self) -> bool {
        self.start.len() <= other.start.len() && self.overlaps(other)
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
        let (mut segments, mut region, mut open) = (Vec::new(), None, false);
        for part in text.split('/') {
            match part {
                _ if open => {
                    return refuse("continues after `**`; put `**` last, or use `*` for one segment");
                }
                "**" => open = true,
                "{region}" if region.is_some() => {
                    return refuse("has `{region}` twice; replace one with `*`");
                }
                "{region}" => {
                    region = Some(segments.len());
                    segments.push(Segment::new(""));
                }
                _ if part.contains(['{', '}']) => {
                    return refuse(
                        "has braces, which are only for a whole `{region}` segment; use `*` for any other segment",
                    );
                }
                _ => match part.split_once('*') {
                    None => segments.push(Segment::new(&format!("{part}/"))),
                    Some((prefix, "")) => segments.push(Segment::new(prefix)),
                    Some(_) => {
                        return refuse("has `*` inside a segment; write `text*`, `*` or a final `/**`");
                    }
                },
            }
        }
        if segments.is_empty() {
            segments.push(Segment::new(""));
        }
        let fixed = text.find(['*', '{']).map_or(text.len(), |at| match &text[at..] {
            "**" => at.saturating_sub(1),
            _ => at,
        });
        Ok(Self(Arc::new(Parsed { text: text.into(), segments: segments.into(), region, open, fixed })))
    }

    /// The pattern as it was written.
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// The text that every matching name starts with.
    pub fn prefix(&self) -> &str {
        &self.0.text[..self.0.fixed]
    }

    /// Whether the pattern matches this name.
    #[inline]
    pub fn matches(&self, name: &str) -> bool {
        name.starts_with(self.prefix()) && self.matches_segments(name)
    }

    fn matches_segments(&self, name: &str) -> bool {
        let mut parts = name.split('/');
        self.0.segments.iter().all(|segment| parts.next().is_some_and(|part| segment.matches(part)))
            && (self.0.open || parts.next().is_none())
    }

    /// Whether the pattern has a `{region}` segment.
    pub fn has_region(&self) -> bool {
        self.0.region.is_some()
    }

    /// The segment of a matching name at the position of `{region}`.
    pub fn region<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.split('/').nth(self.0.region?)
    }

    /// Whether this pattern matches every name that `other` matches.
    pub fn covers(&self, other: &Self) -> bool {
        let (own, others) = (&self.0.segments, &other.0.segments);
        let lengths =
            if self.0.open { own.len() <= others.len() } else { !other.0.open && own.len() == others.len() };
        lengths && self.all_pairs(other, Segment::covers)
    }

    /// Whether some name matches both patterns.
    pub fn overlaps(&self, other: &Self) -> bool {
        let (own, others) = (&self.0.segments, &other.0.segments);
        (self.0.open || own.len() >= others.len())
            && (other.0.open || others.len() >= own.len())
            && self.all_pairs(other, Segment::overlaps)
    }

    /// Whether `test` holds at each position at which both patterns have a segment. It works inwards from both ends, because
    /// similar patterns usually differ near one of them.
    fn all_pairs(&self, other: &Self, test: impl Fn(&Segment, &Segment) -> bool) -> bool {
        let (own, others) = (&*self.0.segments, &*other.0.segments);
        let (mut start, mut end) = (0, own.len().min(others.len()));
        while start < end && test(&own[start], &others[start]) && test(&own[end - 1], &others[end - 1]) {
            (start, end) = (start + 1, end - 1);
        }
        start >= end
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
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
    fn long_segments_are_compared_whole() {
        for (a, b, covers, overlaps) in [
            ("12345678a", "12345678b", false, false),
            ("12345678a*", "12345678ab", true, true),
            ("12345678ab*", "12345678a*", false, true),
            ("12345678*", "12345678", true, true),
            ("1234567", "1234567a", false, false),
            ("12345678", "12345678a", false, false),
            ("a/b/c/d/e", "a/b/x/d/e", false, false),
        ] {
            let [a, b] = [a, b].map(|text| Pattern::new(text).unwrap());
            assert_eq!((a.covers(&b), a.overlaps(&b)), (covers, overlaps), "{a} {b}");
        }
    }

    #[test]
    fn misplaced_wildcards_are_refused() {
        for bad in ["", "a/**/b", "a**", "*a", "a/{id}", "{region}/{region}", "x{region}", "a\n"] {
            assert_eq!(Pattern::new(bad).unwrap_err().kind(), ErrorKind::InvalidInput, "{bad}");
        }
    }
}
