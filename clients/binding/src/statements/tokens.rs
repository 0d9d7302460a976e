//! Splits SQL into tokens.

use leasehold_fence::sql::Dialect;

/// The words, signs and quoted texts of SQL, without its comments. What is not closed lasts to the end.
#[derive(Clone)]
pub(super) struct Tokens<'a> {
    pub(super) rest: &'a str,
    pub(super) dialect: Dialect,
    has_escapes: bool,
    /// Whether a string here has the prefix `E`, or continues such a string, as on PostgreSQL.
    is_escape_string: bool,
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        // `trim_ascii_start` would keep the vertical tab.
        let is_space = |it| matches!(it, ' ' | '\t'..='\r');
        self.rest = self.rest.trim_start_matches(is_space);
        while let Some(length) = self.comment() {
            self.rest = self.rest[length..].trim_start_matches(is_space);
        }
        let (token, rest) = self.rest.split_at(self.token()?);
        self.is_escape_string = self.is_escape_string && token.starts_with('\'')
            || self.dialect == Dialect::Postgres && matches!(token, "E" | "e") && rest.starts_with('\'');
        self.rest = rest;
        Some(token)
    }
}

impl<'a> Tokens<'a> {
    /// With `has_escapes`, a backslash escapes the next character in a plain string.
    pub(super) fn new(sql: &'a str, dialect: Dialect, has_escapes: bool) -> Self {
        Self { rest: sql, dialect, has_escapes, is_escape_string: false }
    }

    /// The next token of this statement. It stops before a semicolon.
    pub(super) fn next_inside(&mut self) -> Option<&'a str> {
        let before = self.rest;
        let token = self.next().filter(|token| *token != ";");
        if token.is_none() {
            self.rest = before;
        }
        token
    }

    /// Skips numbers, plain strings and the signs between them, which are nearly all of a large statement.
    pub(super) fn skip_values(&mut self) {
        let (bytes, mut at, mut end, mut is_in_string) = (self.rest.as_bytes(), 0, 0, false);
        while at < bytes.len() {
            match bytes[at] {
                b'\\' => break,
                b'\'' => is_in_string = !is_in_string,
                _ if is_in_string => {}
                b',' => end = at + 1,
                b'0'..=b'9' | b'(' | b')' | b'.' | b' ' | b'\n' => {}
                _ => break,
            }
            at += 1;
        }
        self.rest = &self.rest[end..];
    }

    /// The length of the comment that comes next.
    fn comment(&self) -> Option<usize> {
        Some(match (self.dialect, self.rest.as_bytes()) {
            (Dialect::Postgres, [b'-', b'-', ..]) => self.until(2, |byte| matches!(byte, b'\r' | b'\n')),
            (Dialect::Sqlite, [b'-', b'-', ..])
            | (Dialect::MySql, [b'#', ..] | [b'-', b'-', ..=b' ', ..]) => self.until(1, |byte| byte == b'\n'),
            // MySQL executes the text of such a comment, so only its delimiters are skipped.
            (Dialect::MySql, [b'/', b'*', b'!', ..]) => self.until(3, |byte| !byte.is_ascii_digit()),
            (Dialect::MySql, [b'/', b'*', b'M', b'!', ..]) => self.until(4, |byte| !byte.is_ascii_digit()),
            (Dialect::MySql, [b'*', b'/', rest @ ..]) if !rest.starts_with(b"*") => 2,
            (_, bytes @ [b'/', b'*', ..]) => {
                let (mut at, mut depth) = (2, 1);
                while depth > 0 && at < bytes.len() {
                    (at, depth) = match bytes[at..] {
                        [b'*', b'/', ..] => (at + 2, depth - 1),
                        [b'/', b'*', ..] if self.dialect == Dialect::Postgres => (at + 2, depth + 1),
                        _ => (at + 1, depth),
                    };
                }
                at
            }
            _ => return None,
        })
    }

    /// The length of the token that comes next. A doubled quote needs no special case, because it reads as two tokens.
    fn token(&self) -> Option<usize> {
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii();
        Some(match (self.dialect, *self.rest.as_bytes().first()?) {
            (_, b'\'') => self.quoted(b'\'', self.has_escapes || self.is_escape_string),
            (dialect, b'"') => self.quoted(b'"', self.has_escapes && dialect == Dialect::MySql),
            (Dialect::MySql | Dialect::Sqlite, b'`') => self.quoted(b'`', false),
            (Dialect::Sqlite, b'[') => self.quoted(b']', false),
            (Dialect::Postgres, b'$') => match self.rest.get(..=self.until(1, |byte| !is_letter(byte))) {
                Some(tag) if tag.ends_with('$') && !tag.as_bytes()[1].is_ascii_digit() => {
                    self.rest[tag.len()..].find(tag).map_or(self.rest.len(), |at| at + 2 * tag.len())
                }
                _ => 1,
            },
            (_, first) if is_letter(first) => self.until(1, |byte| !is_letter(byte) && byte != b'$'),
            _ => 1,
        })
    }

    fn quoted(&self, end: u8, has_escapes: bool) -> usize {
        let mut is_escaped = false;
        let at = self.until(1, |byte| {
            let is_end = byte == end && !is_escaped;
            is_escaped = has_escapes && byte == b'\\' && !is_escaped;
            is_end
        });
        self.rest.len().min(at + 1)
    }

    /// The position of the first byte from `start` on that `is_end` accepts, or else the end.
    fn until(&self, start: usize, is_end: impl FnMut(u8) -> bool) -> usize {
        self.rest.as_bytes()[start..]
            .iter()
            .copied()
            .position(is_end)
            .map_or(self.rest.len(), |at| start + at)
    }
}
