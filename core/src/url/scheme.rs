//! Finds the scheme of an engine URL, and explains pasted text that has none.

use super::refuse;
use crate::error::Result;

/// Splits trimmed text into its scheme, in lower case, and the rest. `jdbc:` in front is skipped.
///
/// # Errors
/// [`InvalidInput`](crate::ErrorKind::InvalidInput) if the text has no scheme.
pub fn split(url: &str) -> Result<(String, &str)> {
    if url.is_empty() {
        return Err(refuse("the engine URL is empty; write one such as `redis://HOST` or `sqlite:PATH`"));
    }
    if url.starts_with(['"', '\'', '`', '“', '‘']) {
        return Err(refuse(
            "the engine URL has quotes around it; remove them (`docker --env-file` keeps quotes in the value)",
        ));
    }
    let url = url
        .split_at_checked(5)
        .filter(|(jdbc, _)| jdbc.eq_ignore_ascii_case("jdbc:"))
        .map_or(url, |(_, url)| url);
    // A single word is treated as a scheme, so that its engine can explain what must follow.
    let is_word = url.chars().all(|c| c.is_ascii_alphabetic() || c == '+');
    let (scheme, rest) = if is_word { Some((url, "")) } else { url.split_once(':') }.ok_or_else(missing)?;
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c));
    if is_scheme { Ok((scheme.to_ascii_lowercase(), rest)) } else { Err(missing()) }
}

/// The error for text without a scheme. It quotes nothing, because the text may hold a password.
pub fn missing() -> crate::Error {
    refuse(
        "the engine URL has no scheme; start it with the engine's name, as in `redis://HOST:6379`, \
         `mysql://USER:PASSWORD@HOST/DATABASE` or `sqlite:/var/lib/locks.db`",
    )
}
