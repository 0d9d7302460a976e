//! Engine URLs: `scheme:rest?option=value&option=value`.
//!
//! These are not the URLs of browsers: `redlock://a,b,c` and `etcd://a:1,b:2` have several hosts, and `sqlite:PATH` has none.
//!
//! Errors end up in logs, so they quote nothing that could be part of a password.

mod appended;
mod duration;
mod rotation;
mod scheme;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use percent_encoding::percent_decode_str;

use self::appended::Semicolons;
pub use self::duration::{describe_duration, format_duration, parse_duration};
use self::rotation::{Rotation, split_login};
pub use self::scheme::{missing as missing_scheme, split as split_scheme};
use crate::error::{Error, ErrorKind, Result};
use crate::examine::{Finding, Severity};

/// Options whose value decides which locks a client uses.
const LOCK_SPACE_OPTIONS: [&str; 3] = ["prefix", "suffix", "schema"];

/// A parsed engine URL. An engine removes each option that it knows, and [`finish`](Self::finish) rejects the rest.
#[derive(Clone, PartialEq, Eq)]
pub struct EngineUrl {
    scheme: String,
    rest: String,
    raw: String,
    options: Vec<(String, String)>,
    /// The option names that the engine has asked for. An error about an unknown option suggests the nearest of them.
    asked: Vec<&'static str>,
    semicolons: Semicolons,
    /// Whether the options contain a secret, or may contain one.
    secret: bool,
    warnings: Vec<Finding>,
    /// Replaces the environment of the process.
    variables: Option<BTreeMap<String, String>>,
    rotation: Option<Arc<Rotation>>,
    /// Whether an open engine parses this URL again, to find its current login.
    is_reread: bool,
    min_in_flight: Option<usize>,
}

impl fmt::Debug for EngineUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EngineUrl").field("scheme", &self.scheme).finish_non_exhaustive()
    }
}

fn refuse(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

fn is_secret(option: &str) -> bool {
    let option = option.to_ascii_lowercase();
    ["pass", "pwd", "token", "secret", "auth"].iter().any(|word| option.contains(word))
}

fn hash_warning(part: &str) -> Finding {
    let problem = format!(
        "a `#` begins no comment or fragment in an engine URL, so what follows it is part of the {part}"
    );
    warning(problem, "remove it, or write `%23`").at_risk()
}

/// A warning about an engine URL or the environment that completes it. It must not contain a secret.
pub fn warning(problem: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Finding::new("url", Severity::Warning, problem, remedy)
}

/// The text after each `#` that follows white space. The login is skipped, because a password may contain anything.
fn comments(url: &str) -> impl Iterator<Item = &str> {
    let (start, options) = url.split_once('?').unwrap_or((url, ""));
    let options = options.split('&').filter(|pair| !is_secret(pair.split('=').next().unwrap_or_default()));
    std::iter::once(split_login(start).2).chain(options).flat_map(|part| {
        let after_space =
            part.match_indices('#').filter(|(at, _)| part[..*at].ends_with(char::is_whitespace));
        after_space.map(|(at, _)| &part[at + 1..])
    })
}

/// Whether a line has a comment after its URL. Such a line is rejected in a file, because the comment would become part
/// of a path or prefix.
pub fn has_comment(line: &str) -> bool {
    scheme::split(line.trim()).is_ok_and(|(_, rest)| comments(rest).next().is_some())
}

/// Decodes `%XX`.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] if the result is not UTF-8.
pub fn decode(text: &str) -> Result<String> {
    percent_decode_str(text)
        .decode_utf8()
        .map(std::borrow::Cow::into_owned)
        .map_err(|_| refuse("the engine URL does not decode to UTF-8; write a `%` itself as `%25`"))
}

/// Decodes an option's value. sqlx writes a certificate's path as `file: PATH`. In such a path, and in the value of sqlx's
/// `options[KEY]`, `+` stands for a space.
fn decode_value(key: &str, value: &str) -> Result<String> {
    match ["file%3A+", "file:+"].iter().find_map(|marker| value.strip_prefix(marker)) {
        Some(path) if key.starts_with("ssl") => decode(&path.replace('+', " ")),
        _ if key.starts_with("options[") || key.starts_with("options%5B") => decode(&value.replace('+', " ")),
        _ => decode(value),
    }
}

/// Whether every `@` is unambiguous. That is true of the `@` that ends a login, of one in the options after a login, and of
/// one in a login that is given as options. Any other `@` usually follows a password that was not percent-encoded, whose
/// parts would be misread as hosts and options.
fn is_login_whole(rest: &str) -> bool {
    let Some(rest) = rest.strip_prefix("//").filter(|rest| !rest.starts_with('/')) else { return true };
    let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
    let is_login = |pair: &str| ["user=", "username=", "password="].iter().any(|key| pair.starts_with(key));
    match place.matches('@').count() {
        0 => options.split('&').all(|pair| !pair.contains('@') || is_login(pair)),
        1 => true,
        _ => false,
    }
}

fn not_encoded() -> Error {
    refuse(
        "the engine URL has an `@` that does not end the login; percent-encode `/ ? # @ %` in a password as \
         `%2F %3F %23 %40 %25`, and `@` anywhere else",
    )
}

/// Formats `HOST:PORT` or `[IPv6]:PORT`, the inverse of [`host_and_port`].
pub fn format_address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Parses `HOST`, `HOST:PORT`, `[IPv6]` or `[IPv6]:PORT`.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] if the text is none of these. The error omits what follows the colon, because that is a
/// password if the host was forgotten.
pub fn host_and_port(text: &str, port: u16, example: &str) -> Result<(String, u16)> {
    if text.is_empty() {
        return Err(refuse(format!("the engine URL names no host; write `{example}`")));
    }
    let bad = || {
        let shown = text.split_once(':').map_or_else(|| text.to_owned(), |(host, _)| format!("{host}:…"));
        refuse(format!("`{shown}` is not a valid `HOST` or `HOST:PORT`; write `{example}`"))
    };
    let (host, rest) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']').ok_or_else(bad)?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = match rest.strip_prefix(':') {
        Some(port) => port.parse().ok().filter(|port| *port != 0).ok_or_else(bad)?,
        None if rest.is_empty() => port,
        None => return Err(bad()),
    };
    // Only an IPv6 address has a `%`, before its interface: `[fe80::1%eth0]`.
    let is_odd = |c: char| {
        c.is_whitespace() || c.is_control() || "/?#@".contains(c) || c == '%' && !text.starts_with('[')
    };
    if host.is_empty() || host.contains(is_odd) {
        return Err(bad());
    }
    Ok((host.to_owned(), port))
}

const URL_BYTES_MAX: usize = 64 << 10;
const HOSTS_MAX: usize = 1000;

impl EngineUrl {
    /// Parses a URL. Surrounding white space and a leading `jdbc:` are removed.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if there is no scheme, an option has no value, a password was not percent-encoded, a
    /// second `?` swallows an option, or a comment follows.
    pub fn parse(url: &str) -> Result<Self> {
        if url.len() > URL_BYTES_MAX {
            return Err(refuse(format!(
                "the engine URL has {} bytes, and the limit is {} KiB; check its value",
                url.len(),
                URL_BYTES_MAX >> 10
            )));
        }
        // A program or a shell that has read the URL from a file may have kept the file's byte order mark.
        let (scheme, rest) = scheme::split(url.trim_start_matches('\u{feff}').trim())?;
        if !is_login_whole(rest) {
            return Err(not_encoded());
        }
        // Reject a trailing comment, which systemd and Docker keep in a variable's value. Only a `#` that is followed by
        // white space or the end counts, because `a #1` may be a directory.
        if comments(rest).any(|text| text.chars().next().is_none_or(char::is_whitespace)) {
            return Err(refuse(
                "the engine URL is followed by a comment; remove it, or write the `#` as `%23`",
            ));
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        appended::check(query)?;
        let hosts = rest.strip_prefix("//").and_then(|rest| rest.split('/').next()?.rsplit('@').next());
        if hosts.is_some_and(|hosts| hosts.split(',').count() > HOSTS_MAX) {
            return Err(refuse(format!("the engine URL has more than {HOSTS_MAX} hosts; list fewer")));
        }
        let options: Vec<(String, String)> = query
            .split('&')
            .filter(|pair| !pair.is_empty())
            .map(|pair| match pair.split_once('=') {
                Some((key, value)) => Ok((decode(key)?, decode_value(key, value)?)),
                None => Err(refuse(
                    "an option in the engine URL has no value; write `option=value`, and `&` in a value as `%26`",
                )),
            })
            .collect::<Result<_>>()?;
        // If the options contain an `@`, they may really be the end of a password that was not encoded.
        let secret = query.contains('@') || options.iter().any(|(key, _)| is_secret(key));
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let hashed = pairs.filter(|(key, value)| LOCK_SPACE_OPTIONS.contains(key) && value.contains('#'));
        let warnings = hashed.map(|(key, _)| hash_warning(&format!("`{key}`")));
        let mut url = Self {
            scheme,
            rest: decode(rest)?,
            raw: rest.to_owned(),
            asked: Vec::new(),
            semicolons: Semicolons::find(split_login(rest).2, query),
            secret,
            warnings: warnings.collect(),
            variables: None,
            rotation: None,
            is_reread: false,
            min_in_flight: None,
            options,
        };
        // A `config:` URL does not take this option, which belongs in the URLs of the configured engines.
        if url.scheme != "config"
            && let Some((_, text)) = url.take_all(&["min_in_flight"]).pop()
        {
            let count = text.parse().ok().filter(|count| (1..=65_536).contains(count));
            let bad = || refuse("`min_in_flight` must be a number from 1 to 65536");
            url.min_in_flight = Some(count.ok_or_else(bad)?);
        }
        Ok(url)
    }

    /// The option `min_in_flight`, which every engine's URL may have. It is for the client, so engines do not see it.
    #[doc(hidden)]
    pub const fn min_in_flight(&self) -> Option<usize> {
        self.min_in_flight
    }

    /// Replaces the scheme, for example an alias by the name that the engine knows.
    #[must_use]
    pub fn with_scheme(self, scheme: &str) -> Self {
        Self { scheme: scheme.to_owned(), ..self }
    }

    /// Makes [`variable`](Self::variable) read these variables, and not the environment of the process.
    #[must_use]
    pub fn with_variables(
        self,
        variables: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        Self { variables: Some(variables), ..self }
    }

    /// The value of an environment variable, unless it is unset, empty or not UTF-8.
    pub fn variable(&self, name: &str) -> Option<String> {
        let value = match &self.variables {
            Some(variables) => variables.get(name).cloned(),
            None => std::env::var(name).ok(),
        };
        value.filter(|value| !value.is_empty())
    }

    /// The scheme, in lower case.
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// The text between the scheme and the options, decoded.
    pub fn rest(&self) -> &str {
        &self.rest
    }

    /// The text between the scheme and the options, not decoded. Split this instead of [`rest`](Self::rest), because an
    /// encoded `@` in a password is not a separator.
    pub fn raw(&self) -> &str {
        &self.raw
    }

    /// The text after `//`, not decoded.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if there is no `//`.
    pub fn behind_slashes(&self, example: &str) -> Result<&str> {
        let missing =
            || refuse(format!("the engine URL has no `//` after `{}:`; write `{example}`", self.scheme));
        self.raw.strip_prefix("//").ok_or_else(missing)
    }

    /// Splits the text after `//` into the login, if any, the hosts and the path.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if there is no `//`. Also if there is a `/` before the `@`, because it could either be
    /// part of a password or begin the path.
    pub fn login_hosts_path(&self, example: &str) -> Result<(Option<&str>, &str, &str)> {
        let rest = self.behind_slashes(example)?;
        let (place, path) = rest.split_once('/').unwrap_or((rest, ""));
        if path.contains('@') {
            return Err(not_encoded());
        }
        let (login, hosts) =
            place.split_once('@').map_or((None, place), |(login, hosts)| (Some(login), hosts));
        Ok((login, hosts, path))
    }

    /// Removes an option, and returns its last value.
    pub fn take(&mut self, option: &'static str) -> Option<String> {
        self.take_any(&[option])
    }

    /// Removes an option that has several names, and returns its last value. Names are case-insensitive. Errors suggest
    /// only the first name.
    pub fn take_any(&mut self, names: &[&'static str]) -> Option<String> {
        self.asked.extend(names.first());
        self.take_all(names).pop().map(|(_, value)| value)
    }

    /// Discards options that are irrelevant to locking. Names are case-insensitive.
    pub fn ignore(&mut self, names: &[&str]) {
        self.semicolons.ignore(names);
        self.take_all(names);
    }

    /// Removes every option with one of these case-insensitive names, and returns them in order. Errors suggest none of
    /// the names.
    pub fn take_all(&mut self, names: &[&str]) -> Vec<(String, String)> {
        self.semicolons.know(names);
        self.options
            .extract_if(.., |(key, _)| names.iter().any(|name| name.eq_ignore_ascii_case(key)))
            .collect()
    }

    /// Takes out every `OPTION[KEY]=VALUE`, and returns the keys and values in order. Not part of the stable API.
    #[doc(hidden)]
    pub fn take_keyed(&mut self, option: &str) -> Vec<(String, String)> {
        let key =
            |name: &str| Some(name.strip_prefix(option)?.strip_prefix('[')?.strip_suffix(']')?.to_owned());
        let taken = self.options.extract_if(.., |(name, _)| key(name).is_some());
        taken.filter_map(|(name, value)| Some((key(&name)?, value))).collect()
    }

    /// Removes an option whose value must be one of two words, and returns whether it is `yes`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for another word, so that a typo cannot turn the option off.
    pub fn take_either(&mut self, option: &'static str, yes: &str, no: &str) -> Result<Option<bool>> {
        match self.take(option) {
            None => Ok(None),
            Some(said) if said == yes => Ok(Some(true)),
            Some(said) if said == no => Ok(Some(false)),
            Some(other) => {
                Err(refuse(format!("`{option}={other}` is neither `{option}={yes}` nor `{option}={no}`")))
            }
        }
    }

    /// Adds a [`warning`] for [`finish`](Self::finish) to return.
    pub fn warn(&mut self, problem: impl Into<String>, remedy: impl Into<String>) {
        self.warnings.push(warning(problem, remedy));
    }

    /// Like [`warn`](Self::warn), for a problem that can make clients use different lock spaces.
    pub fn warn_of_exclusion(&mut self, problem: impl Into<String>, remedy: impl Into<String>) {
        self.warnings.push(warning(problem, remedy).at_risk());
    }

    /// Warns if the path has a `#`. For engines whose path decides which locks are used.
    pub fn warn_of_hash_in_path(&mut self) {
        if split_login(&self.raw).2.contains('#') {
            self.warnings.push(hash_warning("path"));
        }
    }

    /// Refuses options that have not been taken out, and returns the warnings for [`EngineInfo::warnings`](crate::EngineInfo::warnings).
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] naming the first option left and the nearest known one, or if a `;` has swallowed a known
    /// option.
    pub fn finish(self) -> Result<Vec<Finding>> {
        self.semicolons.check()?;
        let Some((unknown, _)) = self.options.first() else { return Ok(self.warnings) };
        let hint = suggestion(unknown, self.asked.iter().copied(), "it has no options");
        let scheme = &self.scheme;
        // Do not quote the option if the URL has a secret, because an unencoded `&` turns the rest of a secret into an
        // option.
        Err(refuse(if self.secret {
            format!(
                "the `{scheme}:` URL has an unknown option, or a secret whose `&` is not written as `%26`; {hint}"
            )
        } else {
            format!("`{scheme}:` has no option `{unknown}`; {hint}")
        }))
    }
}

/// Suggests the known word nearest to `word`, or lists them all if none is near. Returns `none` if no word is known.
pub fn suggestion<'a>(word: &str, known: impl IntoIterator<Item = &'a str>, none: &str) -> String {
    let known: Vec<&str> = known.into_iter().collect();
    // Only the start of a word counts, because a comparison costs the product of both lengths in time and memory.
    let distance = |a: &str, b: &str| {
        strsim::damerau_levenshtein(&a[..a.floor_char_boundary(128)], &b[..b.floor_char_boundary(128)])
    };
    let near = known.iter().map(|k| (distance(word, k), *k)).min();
    match near {
        Some((distance, k)) if distance <= 2.max(k.len() / 3) => format!("did you mean `{k}`?"),
        Some(_) => format!("expected one of `{}`", known.join("`, `")),
        None => none.to_owned(),
    }
}

#[cfg(test)]
mod tests;
