//! The JSON format of the tokens file.

use std::path::Path;
use std::time::Duration;

use hashbrown::HashSet;
use leasehold::Result;
use serde::{Deserialize, Serialize};

use super::right::Right;
use super::{Grant, secret};
use crate::config::files::Source;

const VERSION: u64 = 1;

/// A token's id consists of this many leading digits of its hash.
const ID_DIGITS: usize = 12;

const CREATE: &str = "create it with `leasehold token create NAME --tokens FILE`";

/// A valid bearer token.
#[derive(Serialize)]
pub(crate) struct Record {
    #[serde(flatten)]
    pub(crate) grant: Grant,
    pub(crate) sha256: String,
}

impl Record {
    pub(super) fn id(&self) -> &str {
        &self.sha256[..ID_DIGITS]
    }
}

/// The fields that every version of the format has.
#[derive(Deserialize)]
#[serde(expecting = "an object with `version` and `tokens`")]
struct Header {
    version: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Document<T> {
    version: u64,
    tokens: T,
}

/// A record before validation. Unknown fields are rejected, because a misspelled restriction would otherwise be ignored.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `name`, `prefixes`, `rights` and `sha256`")]
struct Unchecked {
    name: String,
    prefixes: Vec<String>,
    rights: Vec<Right>,
    max_ttl_ms: Option<u64>,
    sha256: String,
}

impl Unchecked {
    fn check(self) -> Result<Record, String> {
        let Self { name, prefixes, rights, max_ttl_ms, sha256 } = self;
        let grant = Grant { name, prefixes, rights, max_ttl: max_ttl_ms.map(Duration::from_millis) };
        grant.check()?;
        if sha256.len() != secret::DIGITS || !sha256.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(
                "`sha256` is not 64 hexadecimal digits; remove the token, and create a new one".into()
            );
        }
        Ok(Record { grant, sha256: sha256.to_ascii_lowercase() })
    }
}

pub(crate) fn source(path: &Path) -> Source {
    Source::new("--tokens", path, CREATE)
}

pub(super) fn read(path: &Path) -> Result<Vec<Record>> {
    let source = source(path);
    parse(&source.read()?).map_err(|why| source.unusable(&why))
}

/// Parses and validates the file's contents. An error message gives the cause and the remedy.
pub(crate) fn parse(text: &str) -> Result<Vec<Record>, String> {
    if text.trim().is_empty() {
        return Err(format!("it is empty; {CREATE}"));
    }
    if secret::occurs_in(text) {
        return Err(format!("it contains a client's secret, but a tokens file has only hashes; {CREATE}"));
    }
    let malformed = |error| explain(text, &error);
    let Header { version } = serde_json::from_str(text).map_err(malformed)?;
    if version != VERSION {
        return Err(format!(
            "it has format version {version}, and this leasehold reads only version {VERSION}; upgrade leasehold"
        ));
    }
    let document: Document<Vec<Unchecked>> = serde_json::from_str(text).map_err(malformed)?;
    let mut hashes = HashSet::new();
    let check = |(token, number): (Unchecked, usize)| match token.check() {
        Ok(record) if hashes.insert(record.sha256.clone()) => Ok(record),
        Ok(_) => Err(format!("token {number} has the same `sha256` as an earlier one; remove one of them")),
        Err(why) => Err(format!("token {number}: {why}")),
    };
    document.tokens.into_iter().zip(1..).map(check).collect()
}

/// Names the cause of a JSON error. If that is text which JSON does not allow, the parser says only what it expected.
fn explain(text: &str, error: &serde_json::Error) -> String {
    let (number, column) = (error.line(), error.column());
    let line = text.lines().nth(number.saturating_sub(1)).filter(|_| error.is_syntax()).unwrap_or_default();
    let rest = &line[line.floor_char_boundary(column.saturating_sub(1))..];
    let cause = match rest.chars().next() {
        _ if ["#", "//", "/*"].iter().any(|start| rest.starts_with(start)) => "a comment".to_owned(),
        Some('`') => "a Markdown fence".to_owned(),
        Some('“' | '”' | '‘' | '’' | '\'') => {
            return format!("line {number} has a single or typographic quote; replace it with `\"`");
        }
        Some(c) if !c.is_ascii() => format!("the character U+{:04X} outside a string", u32::from(c)),
        _ => return format!("it is not a valid tokens file: {error}; correct it, or restore a copy"),
    };
    format!("line {number} has {cause}, which JSON does not allow; remove it")
}

pub(super) fn write(tokens: &[Record]) -> String {
    let document = Document { version: VERSION, tokens };
    serde_json::to_string_pretty(&document).expect("the document has only strings and numbers") + "\n"
}
