//! Refuses an option that was appended with a second `?` or with `;`, and so has become part of the value before it.
//!
//! Neither is ever read as `&`. That could move the locks that earlier releases have stored under such a URL.

use super::{LOCK_SPACE_OPTIONS, is_secret, refuse};
use crate::error::{Error, Result};

/// How the names of the options end whose value is itself a secret.
const SECRET_ENDINGS: [&str; 6] = ["pass", "passwd", "password", "pwd", "token", "secret"];

/// A secret may contain `?name=` or `;name=` by chance. So within a secret, a name counts only if it is one of these, or has one of
/// [`LIKELY_WORDS`] in it.
const LIKELY_OPTIONS: &str = "ca cert key db dc ns keys host port user region layout service options";
const LIKELY_WORDS: &str =
    "ssl tls verify channel_binding search_path dbname database datacenter namespace endpoint timeout";

/// Checks the options of a URL, which are not yet decoded, for a second `?`.
pub(super) fn check(query: &str) -> Result<()> {
    if query.split('&').any(|pair| !names_after('?', pair).is_empty()) {
        return Err(refusal("a second `?`", '?'));
    }
    Ok(())
}

/// The names in `;name=`. Values such as MySQL's `sessionVariables` have that form too, so a name counts only once the engine has
/// asked for an option of that name.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Semicolons {
    /// Each name, after that of the option whose value has it.
    names: Vec<(String, String)>,
    has_known: bool,
}

impl Semicolons {
    /// Searches the path and the options of a URL, which are not yet decoded.
    pub(super) fn find(path: &str, query: &str) -> Self {
        let in_part = |key: &str, part: &str| -> Vec<_> {
            names_after(';', part).into_iter().map(|name| (key.to_owned(), name)).collect()
        };
        let in_options = query.split('&').flat_map(|pair| in_part(key_of(pair), pair));
        Self { names: in_part("", path).into_iter().chain(in_options).collect(), has_known: false }
    }

    /// Notes that the engine knows these options.
    pub(super) fn know(&mut self, options: &[&str]) {
        self.has_known |= self.names.iter().any(|(_, name)| is_among(name, options));
    }

    /// Notes that the engine discards these options, so that one of them may swallow another.
    pub(super) fn ignore(&mut self, options: &[&str]) {
        self.names.retain(|(key, name)| !(is_among(key, options) && is_among(name, options)));
    }

    pub(super) fn check(&self) -> Result<()> {
        if self.has_known { Err(refusal("a `;` in place of `&` or `?`", ';')) } else { Ok(()) }
    }
}

fn is_among(name: &str, options: &[&str]) -> bool {
    options.iter().any(|option| option.eq_ignore_ascii_case(name))
}

/// The error quotes nothing, because any part of the URL may be a secret.
fn refusal(what: &str, separator: char) -> Error {
    refuse(format!(
        "the engine URL has {what}, so the option after it would not be applied; delete that option to keep the locks where \
         they are, or write `&` to apply it, which for `schema`, `prefix` or `db` moves the locks and must be done in all \
         clients together (a `{separator}` that belongs to a value is written `%{:X}`)",
        u32::from(separator)
    ))
}

fn key_of(pair: &str) -> &str {
    pair.split(['=', '?', ';']).next().unwrap_or_default()
}

/// What may be the names of options after `separator` in `pair`, in lower case.
fn names_after(separator: char, pair: &str) -> Vec<String> {
    let pair = pair.to_ascii_lowercase();
    let is_in_secret = SECRET_ENDINGS.iter().any(|ending| key_of(&pair).ends_with(ending));
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "_-.[]%".contains(c);
    let names = pair.split(separator).skip(1).filter_map(|rest| Some(rest.split_once('=')?.0));
    let is_name =
        |name: &&str| !name.is_empty() && name.chars().all(is_in_name) && (!is_in_secret || is_likely(name));
    names.filter(is_name).map(str::to_owned).collect()
}

fn is_likely(name: &str) -> bool {
    is_secret(name)
        || LIKELY_OPTIONS.split(' ').any(|option| name == option)
        || LIKELY_WORDS.split(' ').chain(LOCK_SPACE_OPTIONS).any(|word| name.contains(word))
}
