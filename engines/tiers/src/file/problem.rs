//! What is wrong with a file, and where.

use std::cell::RefCell;
use std::fmt;
use std::path::Path;

use leasehold_core::url::suggestion;
use leasehold_core::{Error, ErrorKind};

/// The most problems that are reported for one file.
const PROBLEMS_MAX: usize = 100;

/// The longest text that a message quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 255;

/// One mistake in a configuration file. It is displayed as `FILE:LINE:COLUMN: message`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize)]
#[non_exhaustive]
pub struct Problem {
    /// The file's path, as it was given.
    pub file: String,
    /// The line, from 1; `None` if the file cannot be read.
    pub line: Option<usize>,
    /// The column in characters, from 1.
    pub column: Option<usize>,
    /// The cause and the remedy. It has no secrets and no control characters.
    pub message: String,
}

impl Problem {
    pub(super) fn new(file: &Path, position: Option<(usize, usize)>, message: impl AsRef<str>) -> Self {
        let file = file.to_string_lossy();
        // A URL with a password may have been given in place of the path.
        let file = if file.contains("://") { "..." } else { &file };
        let (line, column) = position.unzip();
        Self { file: escaped(file), line, column, message: escaped(message.as_ref()) }
    }

    /// An error with one line for each problem.
    pub fn error(problems: &[Self]) -> Error {
        let lines: Vec<_> = problems.iter().map(Self::to_string).collect();
        Error::new(ErrorKind::InvalidInput, "configuration", lines.join("\n"))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line.zip(self.column) {
            Some((line, column)) => write!(f, "{}:{line}:{column}: {}", self.file, self.message),
            None => write!(f, "{}: {}", self.file, self.message),
        }
    }
}

fn escaped(text: &str) -> String {
    text.chars().flat_map(|c| if c.is_control() { c.escape_default().collect() } else { vec![c] }).collect()
}

/// The user's text in backquotes, unless it is long or could be a URL with a secret.
pub(super) fn quoted(text: &str) -> String {
    let hide = text.len() > QUOTED_BYTES_MAX || text.contains(['@', '=']) || text.contains("://");
    format!("`{}`", if hide { "..." } else { text })
}

/// Suggests the known word nearest to `word`, or lists them all.
pub(super) fn suggest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>, none: &str) -> String {
    suggestion(&word.to_lowercase(), known, none)
}

/// Collects the problems of one file.
pub(super) struct Report<'a> {
    path: &'a Path,
    text: &'a str,
    /// The byte offset at which each line starts.
    lines: Vec<usize>,
    errors: RefCell<Vec<Problem>>,
    unmet: RefCell<Vec<Problem>>,
    pub(super) warnings: RefCell<Vec<Problem>>,
}

impl<'a> Report<'a> {
    pub(super) fn new(path: &'a Path, text: &'a str) -> Self {
        let lines = std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect();
        Self {
            path,
            text,
            lines,
            errors: RefCell::default(),
            unmet: RefCell::default(),
            warnings: RefCell::default(),
        }
    }

    /// The line of a byte offset, from 1.
    pub(super) fn line(&self, at: usize) -> usize {
        self.lines.partition_point(|start| *start <= at)
    }

    pub(super) fn problem(&self, at: usize, message: &str) -> Problem {
        let line = self.line(at);
        let before = &self.text[self.lines[line - 1]..self.text.floor_char_boundary(at)];
        Problem::new(self.path, Some((line, before.chars().count() + 1)), message)
    }

    /// Whether further errors are dropped.
    pub(super) fn is_full(&self) -> bool {
        self.errors.borrow().len() >= PROBLEMS_MAX
    }

    pub(super) fn error(&self, at: usize, message: &str) {
        self.add(&self.errors, at, message);
    }

    /// Records a route rule that an engine does not meet with default server settings. See
    /// [`ConfigFile::unmet`](super::ConfigFile::unmet).
    pub(super) fn unmet(&self, at: usize, message: &str) {
        self.add(&self.unmet, at, message);
    }

    pub(super) fn warn(&self, at: usize, message: &str) {
        self.add(&self.warnings, at, message);
    }

    fn add(&self, list: &RefCell<Vec<Problem>>, at: usize, message: &str) {
        let mut list = list.borrow_mut();
        if list.len() < PROBLEMS_MAX {
            list.push(self.problem(at, message));
        }
    }

    /// If the file is valid, returns `Ok` with the route rules that an engine does not meet by default, and otherwise `Err` with
    /// all of its problems.
    pub(super) fn finish(&self) -> Result<Vec<Problem>, Vec<Problem>> {
        let mut problems = self.errors.take();
        let valid = problems.is_empty();
        problems.append(&mut self.unmet.take());
        problems.truncate(PROBLEMS_MAX);
        problems.sort();
        if valid { Ok(problems) } else { Err(problems) }
    }
}
