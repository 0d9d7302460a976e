//! Reads MySQL's option files, such as `~/.my.cnf`.

use std::fs;
use std::path::{Path, PathBuf};

use leasehold_core::system::mode;
use leasehold_core::url::EngineUrl;

/// The maximum nesting of includes, as in the `mysql` client. It also stops files that include each other.
const INCLUDE_DEPTH_MAX: u32 = 10;

/// One option. It has no `Debug`, because it may be a password.
pub(super) struct Entry {
    pub(super) file: PathBuf,
    pub(super) key: String,
    pub(super) value: String,
    /// Whether the line has no `=`.
    pub(super) is_flag: bool,
}

/// The path of `~/.my.cnf`.
pub(super) fn own(url: &EngineUrl) -> Option<PathBuf> {
    Some(Path::new(&url.variable("HOME")?).join(".my.cnf"))
}

/// The password of the `[client]` group in `~/.my.cnf`, unless the group names another user.
pub(super) fn password(url: &EngineUrl, user: &str) -> Option<String> {
    let entries = read(&own(url)?, &["client"], 0);
    let last =
        |key| entries.iter().rfind(|entry| entry.key == key && !entry.is_flag).map(|entry| &entry.value);
    last("password")
        .filter(|password| last("user").is_none_or(|own| own == user) && !password.is_empty())
        .cloned()
}

/// The options of these groups in a file and in the files that it includes.
pub(super) fn with_includes(file: &Path, groups: &[&str]) -> Vec<Entry> {
    read(file, groups, INCLUDE_DEPTH_MAX)
}

/// Reads the options of these groups from a file, following up to `depth` levels of includes. Like the `mysql` client, it
/// skips a file that is unreadable or that every user can write.
fn read(file: &Path, groups: &[&str], depth: u32) -> Vec<Entry> {
    let is_safe = fs::metadata(file)
        .is_ok_and(|found| found.is_file() && mode(&found).is_none_or(|mode| mode & 0o002 == 0));
    let contents = if is_safe { fs::read(file).unwrap_or_default() } else { Vec::new() };
    let (mut is_wanted, mut entries) = (false, Vec::new());
    for line in String::from_utf8_lossy(&contents).lines().map(str::trim) {
        if let Some(directive) = line.strip_prefix('!') {
            let files = if depth > 0 { included(directive) } else { Vec::new() };
            entries.extend(files.iter().flat_map(|file| read(file, groups, depth - 1)));
        } else if let Some((group, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_wanted = groups.iter().any(|wanted| group.trim().eq_ignore_ascii_case(wanted));
        } else if is_wanted {
            let (key, rest) = line.split_at(line.find(['=', '#']).unwrap_or(line.len()));
            let text = rest.strip_prefix('=');
            entries.push(Entry {
                file: file.to_owned(),
                key: key.trim_end().to_owned(),
                value: text.map(value).unwrap_or_default(),
                is_flag: text.is_none(),
            });
        }
    }
    entries
}

/// The files of `include FILE` or `includedir DIRECTORY`.
fn included(directive: &str) -> Vec<PathBuf> {
    match directive.split_once(char::is_whitespace) {
        Some(("include", file)) => vec![file.trim().into()],
        Some(("includedir", directory)) => {
            let all =
                fs::read_dir(directory.trim()).into_iter().flatten().flatten().map(|entry| entry.path());
            let mut files: Vec<_> =
                all.filter(|file| file.extension().is_some_and(|end| end == "cnf")).collect();
            files.sort();
            files
        }
        _ => Vec::new(),
    }
}

/// Removes the comment and the quotes, and resolves escape sequences.
fn value(text: &str) -> String {
    let (mut quote, mut escaped) = (None, false);
    let comment = text.find(|c| {
        if matches!(c, '"' | '\'') && !escaped && quote.is_none_or(|open| open == c) {
            quote = quote.xor(Some(c));
        }
        escaped = quote.is_some() && c == '\\' && !escaped;
        c == '#' && quote.is_none()
    });
    let text = text[..comment.unwrap_or(text.len())].trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    let (mut value, mut chars) = (String::new(), unquoted.unwrap_or(text).chars());
    while let Some(c) = chars.next() {
        match (c == '\\').then(|| chars.next()).flatten() {
            None => value.push(c),
            Some('b') => value.push('\u{8}'),
            Some('n') => value.push('\n'),
            Some('r') => value.push('\r'),
            Some('s') => value.push(' '),
            Some('t') => value.push('\t'),
            Some(literal @ ('\\' | '"' | '\'')) => value.push(literal),
            Some(other) => value.extend([c, other]),
        }
    }
    value
}
