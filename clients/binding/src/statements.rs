//! Finds SQL statements that would end a transaction. The test cases are in `statements.json`.

use leasehold_fence::sql::Dialect;

/// The first words of the first statement in `sql` that would end the transaction, in upper case. With `has_escapes`, a backslash
/// escapes the next character in a plain string.
pub fn ending(sql: &str, dialect: &str, has_escapes: bool) -> Option<String> {
    let dialect = dialect.parse().expect("the fence has checked the dialect");
    let mut tokens = Tokens { rest: sql, dialect, has_escapes, is_escape_string: false };
    let (last, mut is_in_body) = (sql.rfind(';'), false);
    while let Some(verb) = tokens.next().map(str::to_ascii_uppercase) {
        // The last statement may be large, and these need no closer look.
        let is_last = last.is_none_or(|last| last + tokens.rest.len() < sql.len());
        if is_last && matches!(&*verb, "SELECT" | "INSERT" | "UPDATE" | "DELETE" | "WITH") {
            return None;
        }
        let rest = tokens.by_ref().map(str::to_ascii_uppercase);
        let words: Vec<_> = [verb].into_iter().chain(rest).take_while(|word| word != ";").collect();
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        if is_in_body {
            is_in_body = words != ["END"];
        } else if let count @ 1.. = ending_words(&words, dialect) {
            return Some(words[..count].join(" "));
        } else {
            is_in_body = opens_body(&words, dialect);
        }
    }
    None
}

/// How many words name this statement, if it ends a transaction; otherwise 0.
fn ending_words(words: &[&str], dialect: Dialect) -> usize {
    use Dialect::{MySql, Postgres, Sqlite};
    match (dialect, words) {
        // A label, or a rollback to a savepoint.
        (_, [_, ":", ..] | ["ROLLBACK", "TO", ..] | ["ROLLBACK", _, "TO", ..])
        | (Sqlite, ["ROLLBACK", "TRANSACTION", _, "TO", ..])
        | (Postgres, ["PREPARE", _, "AS" | "(", ..])
        | (MySql, [_, "TEMPORARY", ..] | ["CREATE", "OR", _, "TEMPORARY", ..] | ["DROP", "PREPARE", ..]) => 0,
        (Postgres, ["PREPARE", "TRANSACTION", ..]) => 2,
        (_, ["COMMIT" | "ROLLBACK", ..])
        | (Postgres | Sqlite, ["END", ..])
        | (Postgres, ["ABORT", ..])
        | (MySql, ["BEGIN"] | ["BEGIN", "WORK"] | ["START" | "LOCK" | "GRANT" | "REVOKE" | "FLUSH", ..])
        | (
            MySql,
            ["CREATE" | "ALTER" | "RENAME" | "DROP" | "TRUNCATE" | "CHECK" | "OPTIMIZE" | "REPAIR", ..],
        )
        | (MySql, ["ANALYZE", "TABLE" | "TABLES", ..] | ["ANALYZE", _, "TABLE" | "TABLES", ..]) => 1,
        (MySql, ["SET", rest @ ..]) => rest.split(|word| *word == ",").any(turns_autocommit_on).into(),
        _ => 0,
    }
}

fn turns_autocommit_on(assignment: &[&str]) -> bool {
    let mut words = assignment.strip_prefix(&["@", "@"]).unwrap_or(assignment);
    while let ["SESSION" | "LOCAL" | ".", rest @ ..] = words {
        words = rest;
    }
    let (["AUTOCOMMIT", "=", value @ ..] | ["AUTOCOMMIT", ":", "=", value @ ..]) = words else {
        return false;
    };
    !matches!(value, ["0" | "FALSE" | "OFF" | "'OFF'" | "\"OFF\"" | "`OFF`"])
}

/// Whether this defines a function or trigger whose body goes on after the semicolon, up to an `END` that does not end the transaction.
fn opens_body(words: &[&str], dialect: Dialect) -> bool {
    match (dialect, words) {
        (_, [.., "ATOMIC", "END"]) => false,
        (Dialect::Postgres, ["CREATE", ..]) => words.windows(2).any(|pair| pair == ["BEGIN", "ATOMIC"]),
        (Dialect::Sqlite, ["CREATE", "TRIGGER", ..] | ["CREATE", "TEMP" | "TEMPORARY", "TRIGGER", ..]) => {
            true
        }
        _ => false,
    }
}

/// The words, signs and quoted texts of SQL, without its comments. What is not closed lasts to the end.
struct Tokens<'a> {
    rest: &'a str,
    dialect: Dialect,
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

impl Tokens<'_> {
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

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn ends(dialect: &str, sql: &str) -> bool {
        ending(sql, dialect, dialect == "mysql").is_some()
    }

    #[test]
    fn every_shared_case_has_its_verdict_and_may_be_cut_off_anywhere() {
        let cases: Vec<Value> = serde_json::from_str(include_str!("../statements.json")).unwrap();
        assert!(!cases.is_empty());
        for case in cases {
            let [dialect, sql] = ["dialect", "sql"].map(|key| case[key].as_str().unwrap());
            assert_eq!(ends(dialect, sql), case["ends"], "{case}");
            for (at, _) in sql.char_indices() {
                ends(dialect, &format!("{}é;", &sql[..at]));
                ends(dialect, &format!("DO {}", &sql[..at]));
            }
        }
    }

    #[test]
    fn autocommit_may_be_turned_off() {
        for value in ["'OFF'", "\"off\", @a = 'ON'", "FALSE"] {
            assert!(!ends("mysql", &format!("SET autocommit = {value}")), "{value}");
        }
    }

    #[test]
    fn a_vertical_tab_is_white_space() {
        assert!(ends("mysql", "DO 1;\x0b/**/\x0bCOMMIT"));
    }

    #[test]
    fn long_and_unterminated_text_stays_text() {
        let insert = format!("INSERT INTO t VALUES ('{}", "it''s\\n; commit".repeat(20_000));
        for dialect in ["postgres", "mysql", "sqlite"] {
            assert!(!ends(dialect, &format!("{insert}\\")));
            assert!(ends(dialect, &format!("{insert}'); COMMIT")));
        }
    }
}
