//! From a file to a TOML document.

use std::io::ErrorKind;
use std::path::Path;

use toml::de::{DeTable, DeValue};

/// Characters that have no width, and so change a name without showing it.
pub(super) const INVISIBLE: [char; 5] = ['\u{ad}', '\u{200b}', '\u{200e}', '\u{2060}', '\u{feff}'];

/// Reads a regular file of at most `max` bytes. The error has the cause and the remedy.
pub(super) fn read(path: &Path, max: u64) -> Result<String, String> {
    // A nested command that loads the same configuration could not read a pipe a second time.
    leasehold_core::text::read_regular(path, max).map_err(|error| match error.kind() {
        ErrorKind::NotFound if path.iter().any(|part| part == "~") => {
            "`~` is not expanded; write the full path".to_owned()
        }
        _ => error.to_string(),
    })
}

/// Parses the document. The error is an offset and a message. It quotes no source text, which may hold a password.
pub(super) fn parse(text: &str) -> Result<DeValue<'_>, (usize, String)> {
    DeTable::parse(text).map(|table| DeValue::Table(table.into_inner())).map_err(|error| {
        let at = text.floor_char_boundary(error.span().map_or(0, |span| span.start));
        let start = text[..at].rfind('\n').map_or(0, |end| end + 1);
        let line = text[start..].lines().next().unwrap_or_default();
        match pasted_character(line) {
            Some((offset, message)) => (start + offset, message),
            None => (at, explain(error.message(), line.trim_start())),
        }
    })
}

/// Finds a character that is typical of text pasted from a word processor or a web page, such as a typographic quote. Returns
/// its offset and a message.
fn pasted_character(line: &str) -> Option<(usize, String)> {
    let code = line.split(" #").next()?;
    code.char_indices().find_map(|(offset, c)| {
        let message = match c {
            '“' | '”' | '„' | '‘' | '’' | '«' | '»' => {
                format!("`{c}` is a typographic quote; replace it with `\"`")
            }
            _ if !c.is_ascii() && c.is_whitespace() || INVISIBLE.contains(&c) => {
                format!("U+{:04X} is a non-breaking space or an invisible character; delete it", u32::from(c))
            }
            _ => return None,
        };
        Some((offset, message))
    })
}

fn explain(message: &str, line: &str) -> String {
    if message.starts_with("duplicate key") {
        return "this key or table is defined twice; rename or remove one of them".to_owned();
    }
    let remedy = if message.contains("escape") {
        "write a backslash as `\\\\`, or put the string in single quotes"
    } else if line.starts_with("```") {
        "remove the Markdown fence"
    } else if line.starts_with(';') || line.starts_with("//") {
        "start comments with `#`"
    } else {
        "write `key = \"value\"`, with quotes around text and durations"
    };
    format!("invalid TOML: {message}; {remedy}")
}
