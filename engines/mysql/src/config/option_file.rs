//! Reads MySQL's option files, such as `~/.my.cnf`, and the files that they include.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::{fmt, fs, io};

use leasehold_core::system::mode;
use leasehold_core::text::{self, FILE_BYTES_MAX, HAS_INVALID, INVALID};
use leasehold_core::url::EngineUrl;
use leasehold_core::{Error, Result};

use super::refuse;

/// The groups that the command-line clients of MySQL and MariaDB read.
const GROUPS: [&str; 5] = ["client", "client-server", "client-mariadb", "mysql", "mariadb-client"];

/// The maximum nesting of includes, as in the `mysql` client.
const DEPTH_MAX: usize = 10;
/// The most files and directories that one reading visits. A file counts each time that it is included.
const PATHS_MAX: usize = 1000;

/// One option. It has no `Debug`, because it may be a password.
pub(super) struct Entry {
    pub(super) file: Rc<Path>,
    /// Whether its group is `[client]`, which all programs read.
    pub(super) is_for_all: bool,
    pub(super) key: String,
    /// `None` if the line has no `=`.
    pub(super) value: Option<String>,
}

impl Entry {
    pub(super) fn text(&self) -> &str {
        self.value.as_deref().unwrap_or_default()
    }

    /// The value, for a caller that uses it as it is.
    pub(super) fn valid_text(&self) -> Result<&str> {
        if self.text().contains(INVALID) {
            return Err(unreadable(&self.file, format!("the value of `{}` {HAS_INVALID}", self.key)));
        }
        Ok(self.text())
    }
}

/// The options of `~/.my.cnf`, in the order in which they override each other.
pub(super) fn of_user(url: &EngineUrl) -> Result<Vec<Entry>> {
    Reader::read(url, url.variable("HOME").map(|home| Path::new(&home).join(".my.cnf")))
}

/// The options of the machine's files, which the user's override.
pub(super) fn of_machine(url: &EngineUrl) -> Result<Vec<Entry>> {
    let server = url.variable("MARIADB_HOME").or_else(|| url.variable("MYSQL_HOME"));
    let server = server.map(|directory| Path::new(&directory).join("my.cnf"));
    Reader::read(url, crate::system::global_option_files(url).into_iter().chain(server))
}

/// The password of the `[client]` group, unless the group names another user.
pub(super) fn password(entries: &[Entry], user: &str) -> Result<Option<String>> {
    let last = |key: &str| {
        entries.iter().rfind(|entry| entry.is_for_all && entry.key == key && entry.value.is_some())
    };
    let is_for_user = last("user").is_none_or(|own| own.text() == user);
    let entry = last("password").filter(|entry| is_for_user && !entry.text().is_empty());
    entry.map(|entry| entry.valid_text().map(str::to_owned)).transpose()
}

/// One reading. It fails at a limit, because an option that it left out could be a demand for TLS.
#[derive(Default)]
struct Reader {
    home: Option<PathBuf>,
    entries: Vec<Entry>,
    /// The real paths of the files and directories that are being read.
    open: Vec<PathBuf>,
    /// How many of those are files.
    depth: usize,
    paths: usize,
    bytes: u64,
}

impl Reader {
    fn read(url: &EngineUrl, files: impl IntoIterator<Item = PathBuf>) -> Result<Vec<Entry>> {
        let mut reader = Self { home: url.variable("HOME").map(PathBuf::from), ..Self::default() };
        files.into_iter().try_for_each(|file| reader.visit(&file, Self::file))?;
        Ok(reader.entries)
    }

    /// Like the `mysql` client, this skips a file that is missing or forbidden, or that every user can write.
    fn file(&mut self, file: &Path) -> Result<()> {
        let is_safe = fs::metadata(file)
            .is_ok_and(|found| found.is_file() && mode(&found).is_none_or(|mode| mode & 0o002 == 0));
        if !is_safe {
            return Ok(());
        }
        if self.depth > DEPTH_MAX {
            let why = format!(
                "includes are nested more than {DEPTH_MAX} deep; include the file from an earlier one"
            );
            return Err(unreadable(file, why));
        }
        let text = text::read_bytes(file, FILE_BYTES_MAX).and_then(|bytes| text::decode_lossy(&bytes));
        let Some(text) = if_accessible(file, text)? else { return Ok(()) };
        self.bytes += text.len() as u64;
        if self.bytes > FILE_BYTES_MAX {
            return Err(unreadable(
                file,
                "the option files together exceed the limit of 1 MiB; shorten them",
            ));
        }
        self.depth += 1;
        self.lines(&file.into(), &text)?;
        self.depth -= 1;
        Ok(())
    }

    fn lines(&mut self, file: &Rc<Path>, text: &str) -> Result<()> {
        let mut group = None;
        // An invalid byte around a name may be Latin-1's no-break space, which must not hide a demand for TLS.
        let is_space = |c: char| c.is_whitespace() || c == INVALID;
        for line in text.lines().map(|line| line.trim_start_matches(is_space).trim_end()) {
            if let Some(directive) = line.strip_prefix('!') {
                if directive.contains(INVALID) {
                    return Err(unreadable(file, format!("the path of an include {HAS_INVALID}")));
                }
                self.include(directive)?;
            } else if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                group =
                    GROUPS.into_iter().find(|group| name.trim_matches(is_space).eq_ignore_ascii_case(group));
            } else if let Some(group) = group
                && !line.is_empty()
            {
                let (key, rest) = line.split_at(line.find(['=', '#']).unwrap_or(line.len()));
                self.entries.push(Entry {
                    file: Rc::clone(file),
                    is_for_all: group == "client",
                    key: key.trim_end_matches(is_space).to_owned(),
                    value: rest.strip_prefix('=').map(value),
                });
            }
        }
        Ok(())
    }

    /// Follows `include FILE` or `includedir DIRECTORY`.
    fn include(&mut self, directive: &str) -> Result<()> {
        let Some((verb, path)) = directive.trim_start().split_once(char::is_whitespace) else {
            return Ok(());
        };
        let path = match (&self.home, path.trim().strip_prefix("~/")) {
            (Some(home), Some(rest)) => home.join(rest),
            _ => PathBuf::from(path.trim()),
        };
        match verb {
            "include" => self.visit(&path, Self::file),
            "includedir" => self.visit(&path, Self::directory),
            _ => Ok(()),
        }
    }

    fn directory(&mut self, path: &Path) -> Result<()> {
        let all = if_accessible(path, fs::read_dir(path))?.into_iter().flatten().flatten();
        let mut files: Vec<_> = all
            .map(|entry| entry.path())
            .filter(|file| file.extension().is_some_and(|end| end == "cnf"))
            .collect();
        files.sort();
        files.iter().try_for_each(|file| self.visit(file, Self::file))
    }

    /// Reads a file or a directory, unless it is already being read, which means that the includes form a cycle.
    fn visit(&mut self, path: &Path, read: fn(&mut Self, &Path) -> Result<()>) -> Result<()> {
        self.paths += 1;
        if self.paths > PATHS_MAX {
            let why =
                format!("the includes exceed the limit of {PATHS_MAX} files and directories; include fewer");
            return Err(unreadable(path, why));
        }
        let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        if !self.open.contains(&real) {
            self.open.push(real);
            read(self, path)?;
            self.open.pop();
        }
        Ok(())
    }
}

fn if_accessible<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    match result {
        Err(e) if matches!(e.kind(), NotADirectory | NotFound | PermissionDenied) => Ok(None),
        result => result.map(Some).map_err(|e| unreadable(path, e)),
    }
}

fn unreadable(path: &Path, why: impl fmt::Display) -> Error {
    refuse(format!("cannot read the option file `{}`: {why}", path.display()))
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
