//! libpq's keyword form, `host=db.example.com dbname=app`.
//!
//! The driver's parser refuses most of libpq's keywords and quotes its input in errors, so this one only splits the text. Its
//! errors quote nothing, because any word may be part of a password.

use std::fmt::Write;
use std::iter::{Peekable, from_fn};
use std::str::Chars;

use leasehold_core::Result;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::error::bad_url;

/// Converts a connection string in libpq's keyword form to the equivalent `postgres://` URL. Returns `None` if `text` does not
/// start with `KEYWORD=`.
///
/// ```
/// let url = leasehold_postgres::url_from_keywords("host=db dbname='my app'")?;
/// assert_eq!(url.as_deref(), Some("postgres://?host=db&dbname=my%20app"));
/// # Ok::<(), leasehold_core::Error>(())
/// ```
///
/// # Errors
/// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the text is malformed. The message never quotes it.
pub fn url_from_keywords(text: &str) -> Result<Option<String>> {
    let mut chars = text.trim().chars().peekable();
    let mut url = String::from("postgres://");
    for position in 1.. {
        let malformed = |why: &str| bad_url(format!("parameter {position} of the connection string {why}"));
        let Some(keyword) = keyword(&mut chars) else {
            if position == 1 {
                return Ok(None);
            }
            return Err(malformed("is not `keyword=value`; put single quotes around a value with spaces"));
        };
        let quoted = chars.next_if_eq(&'\'').is_some();
        let value = value(&mut chars, quoted).ok_or_else(|| malformed("has no closing quote"))?;
        // In `host= password=x` and `host=h;password=x`, the password would appear in errors as a host name.
        if !quoted && value.contains('=') && keyword != "options" && !keyword.ends_with("password") {
            return Err(malformed(
                "has `=` in its value; separate parameters with spaces, write an empty value as `''`, and put single \
                 quotes around a value with `=`",
            ));
        }
        let separator = if position == 1 { '?' } else { '&' };
        let _ = write!(url, "{separator}{keyword}={}", utf8_percent_encode(&value, NON_ALPHANUMERIC));
        skip_white_space(&mut chars);
        if chars.peek().is_none() {
            break;
        }
    }
    Ok(Some(url))
}

fn skip_white_space(chars: &mut Peekable<Chars<'_>>) {
    while chars.next_if(char::is_ascii_whitespace).is_some() {}
}

/// Reads a keyword and its `=`.
fn keyword(chars: &mut Peekable<Chars<'_>>) -> Option<String> {
    let keyword: String = from_fn(|| chars.next_if(|c| c.is_ascii_alphanumeric() || *c == '_')).collect();
    skip_white_space(chars);
    chars.next_if_eq(&'=')?;
    skip_white_space(chars);
    (!keyword.is_empty()).then_some(keyword)
}

/// Reads a value. Returns `None` if the closing quote is missing.
fn value(chars: &mut Peekable<Chars<'_>>, quoted: bool) -> Option<String> {
    let mut value = String::new();
    while let Some(c) = chars.next() {
        match c {
            '\\' => value.extend(chars.next()),
            '\'' if quoted => return Some(value),
            c if !quoted && c.is_ascii_whitespace() => break,
            c => value.push(c),
        }
    }
    (!quoted).then_some(value)
}
