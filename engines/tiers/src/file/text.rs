//! From a file's bytes to a TOML document.

use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::path::Path;

use toml::de::{DeTable, DeValue};

/// Characters that have no width, and so change a name without showing it.
pub(super) const INVISIBLE: [char; 5] = ['\u{ad}', '\u{200b}', '\u{200e}', '\u{2060}', '\u{feff}'];

/// Reads a regular file of at most `max` bytes. The error has the cause and the remedy.
pub(super) fn read(path: &Path, max: u64) -> Result<Vec<u8>, String> {
    let explain = |error: std::io::Error| match error.kind() {
        ErrorKind::NotFound if path.iter().any(|part| part == "~") => {
            "`~` is not expanded; write the full path".to_owned()
        }
        ErrorKind::NotFound => "the file does not exist; correct the path, or create the file".to_owned(),
        _ => format!("{error}; check the path and its permissions"),
    };
    // Opening a FIFO would block, and a nested command that loads the same configuration could not read a pipe a second time.
    if !fs::metadata(path).map_err(explain)?.is_file() {
        return Err("it is a directory, a pipe or a device; name a regular file".to_owned());
    }
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(max + 1).read_to_end(&mut bytes)).map_err(explain)?;
    if bytes.len() as u64 > max {
        return Err(format!(
            "the file is over the limit of {} KiB; check the path, or shorten the file",
            max / 1024
        ));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and ends all lines with LF. The error has the text before the first invalid byte.
pub(super) fn decode(bytes: &[u8]) -> Result<String, (String, &'static str)> {
    let (text, complete) = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => {
            let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            (valid.to_owned(), valid.len() == bytes.len())
        }
    };
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    match text.split_once('\0') {
        Some((before, _)) => Err((
            before.to_owned(),
            "the file has NUL bytes, so it is binary, UTF-32, or UTF-16 without a byte order mark; save it as UTF-8",
        )),
        None if complete => Ok(text),
        None => Err((text, "the file has a byte that is not valid UTF-8; save it as UTF-8")),
    }
}

/// Decodes UTF-16. Returns the text before the first invalid unit, and whether the whole input was valid.
fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
    let complete = text.encode_utf16().count() * 2 == bytes.len();
    (text, complete)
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
