//! Typed access to the document's values. If a value exists but a method returns `None` for it, the method has already reported
//! the error.

use std::time::Duration;

use leasehold_core::Pattern;
use leasehold_core::url::parse_duration;
use toml::de::DeValue;

use super::problem::{Report, quoted, suggest};
use super::text::INVISIBLE;

/// The longest name of an engine or a region.
const IDENTIFIER_BYTES_MAX: usize = 64;

/// A value with its key and their positions. The items of a list have the list's key.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub(super) key: &'a str,
    key_at: usize,
    value: &'a DeValue<'a>,
    at: usize,
    report: &'a Report<'a>,
}

impl<'a> Field<'a> {
    pub(super) const fn root(value: &'a DeValue<'a>, report: &'a Report<'a>) -> Self {
        Self { key: "", key_at: 0, value, at: 0, report }
    }

    pub(super) fn line(self) -> usize {
        self.report.line(self.at)
    }

    /// Reports an error at the value.
    pub(super) fn error(self, message: impl AsRef<str>) {
        self.report.error(self.at, message.as_ref());
    }

    /// Reports an error at the value, and returns `None`.
    pub(super) fn refuse<T>(self, message: impl AsRef<str>) -> Option<T> {
        self.error(message);
        None
    }

    /// Reports that an engine does not meet this rule of a route with its default server settings. That does not make the file
    /// invalid.
    pub(super) fn unmet(self, message: impl AsRef<str>) {
        self.report.unmet(self.at, message.as_ref());
    }

    /// Reports a value that is valid but probably unintended. See [`ConfigFile::warnings`](super::ConfigFile::warnings).
    pub(super) fn warn(self, message: &str) {
        self.report.warn(self.at, message);
    }

    /// The same field, with errors reported at its key.
    pub(super) const fn at_key(self) -> Self {
        Self { at: self.key_at, ..self }
    }

    /// Reports a word that is not among the `known` ones.
    pub(super) fn unknown<'k, T>(
        self,
        what: &str,
        word: &str,
        known: impl IntoIterator<Item = &'k str>,
    ) -> Option<T> {
        if self.report.is_full() {
            return None;
        }
        let hint = suggest(word, known, "define it first");
        self.refuse(format!("unknown {what} {}; {hint}", quoted(word)))
    }

    fn mistyped<T>(self, expected: &str) -> Option<T> {
        self.refuse(format!("{} has the type {}; write {expected}", quoted(self.key), self.value.type_str()))
    }

    /// The entries of a table, in the order of the file.
    fn entries(self) -> Option<Vec<Self>> {
        let Some(table) = self.value.as_table() else {
            return self.mistyped("a table: `key = value` lines under a `[header]`, or `{ key = value }`");
        };
        let entries = table.iter().map(|(key, value)| Self {
            key: key.get_ref(),
            key_at: key.span().start,
            value: value.get_ref(),
            at: value.span().start,
            report: self.report,
        });
        let mut entries: Vec<_> = entries.collect();
        entries.sort_by_key(|entry| entry.key_at);
        Some(entries)
    }

    /// Checks that this is a table, and reports its keys that are not among `keys`.
    pub(super) fn table(self, keys: &[&str]) -> Option<Self> {
        for entry in self.entries()?.into_iter().filter(|entry| !keys.contains(&entry.key)).map(Self::at_key)
        {
            match entry.key {
                "region" if !keys.contains(&"regions") || entry.value.is_str() => entry.error(
                    "`region` is inside a table here; move it to the first line of the file, above every `[header]`",
                ),
                "password" => entry.error(
                    "unknown key `password`; write `${password}` in an engine's URL, and set `password_env` or `password_file`",
                ),
                key => entry.unknown("key", key, keys.iter().copied()).unwrap_or_default(),
            }
        }
        Some(self)
    }

    /// The entries of a table whose keys are names of engines or regions.
    pub(super) fn named(self, max: usize) -> Option<Vec<Self>> {
        let entries = self.within(self.entries()?, max)?;
        for entry in &entries {
            entry.at_key().check_identifier(entry.key);
        }
        Some(entries)
    }

    /// The entry of a table with this key.
    pub(super) fn get(self, key: &str) -> Option<Self> {
        let (key, value) = self.value.as_table()?.get_key_value(key)?;
        let (key_at, at) = (key.span().start, value.span().start);
        Some(Self { key: key.get_ref(), key_at, value: value.get_ref(), at, report: self.report })
    }

    /// Returns the table's entry that has one of these keys. If there are several, it returns the first, and reports the others
    /// as conflicts.
    pub(super) fn one_of(self, keys: &[&str]) -> Option<Self> {
        let mut found: Vec<_> = keys.iter().filter_map(|key| self.get(key)).collect();
        found.sort_by_key(|field| field.key_at);
        for other in found.iter().skip(1) {
            other
                .at_key()
                .error(format!("`{}` conflicts with `{}`; remove one of them", other.key, found[0].key));
        }
        found.first().copied()
    }

    /// The items of a list. A single string counts as a list with one item.
    pub(super) fn list(self, max: usize) -> Option<Vec<Self>> {
        match self.value {
            DeValue::String(_) => Some(vec![self]),
            DeValue::Array(items) => {
                let items =
                    items.iter().map(|item| Self { value: item.get_ref(), at: item.span().start, ..self });
                self.within(items.collect(), max)
            }
            DeValue::Table(_) if self.key == "routes" => {
                self.refuse("`routes` is a list, because order matters; start each route with `[[routes]]`")
            }
            _ => self.mistyped("a list, as in `[\"a\", \"b\"]`"),
        }
    }

    fn within(self, items: Vec<Self>, max: usize) -> Option<Vec<Self>> {
        match items.get(max) {
            Some(extra) => {
                extra.refuse(format!("{} has {} entries; use at most {max}", quoted(self.key), items.len()))
            }
            None => Some(items),
        }
    }

    /// A string that is not empty, without surrounding white space.
    pub(super) fn string(self) -> Option<&'a str> {
        let Some(text) = self.value.as_str().map(str::trim) else {
            return self.mistyped("a string in quotes");
        };
        match text.chars().find(|c| c.is_control() || INVISIBLE.contains(c)) {
            Some(c) => self.refuse(format!(
                "{} has the invisible character U+{:04X}; type the value again",
                quoted(self.key),
                u32::from(c)
            )),
            None if text.is_empty() => self.refuse(format!("{} is empty; give it a value", quoted(self.key))),
            None => Some(text),
        }
    }

    /// The name of an engine or a region.
    pub(super) fn identifier(self) -> Option<&'a str> {
        self.string().filter(|name| self.check_identifier(name))
    }

    fn check_identifier(self, name: &str) -> bool {
        let valid = (1..=IDENTIFIER_BYTES_MAX).contains(&name.len())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if !valid {
            self.error(format!(
                "{} is not a valid name; use 1 to {IDENTIFIER_BYTES_MAX} ASCII letters, digits, `-`, `_` and `.`, and no spaces",
                quoted(name)
            ));
        }
        valid
    }

    /// Looks the value up in `words`, ignoring case, and returns the value that is paired with it.
    pub(super) fn word<T: Copy>(self, what: &str, words: &[(&str, T)]) -> Option<T> {
        let known = || words.iter().map(|(word, _)| *word);
        if !self.value.is_str() {
            return self.mistyped(&format!("a word in quotes, such as \"{}\"", known().next()?));
        }
        let text = self.string()?;
        let found = words.iter().find(|(word, _)| word.eq_ignore_ascii_case(text));
        found.map(|(_, meaning)| *meaning).or_else(|| self.unknown(what, text, known()))
    }

    pub(super) fn boolean(self) -> Option<bool> {
        self.value.as_bool().or_else(|| self.mistyped("`true` or `false`, without quotes"))
    }

    pub(super) fn pattern(self) -> Option<Pattern> {
        let pattern = Pattern::new(self.string()?).map_err(|error| self.error(error.to_string())).ok()?;
        if let Some(warning) = crate::config::lint::warning(&pattern) {
            self.warn(&warning.to_string());
        }
        Some(pattern)
    }

    /// A duration above zero: a string with units, or a number of seconds.
    pub(super) fn duration(self) -> Option<Duration> {
        let text = match self.value {
            DeValue::Integer(number) => number.to_string(),
            DeValue::Float(number) => number.to_string(),
            DeValue::String(_) => self.string()?.to_owned(),
            _ => return self.mistyped("a duration, such as \"30s\""),
        };
        match parse_duration(&text) {
            Ok(Duration::ZERO) => {
                self.refuse(format!("`{}` is zero; write a duration such as \"30s\"", self.key))
            }
            Ok(duration) => Some(duration),
            // The error quotes the text, which may be a misplaced secret.
            Err(_) if quoted(&text) == quoted("...") => {
                self.refuse("`...` is not a duration: write a number and a unit, as in `30s` or `1h30m`")
            }
            Err(error) => self.refuse(error.to_string()),
        }
    }
}
