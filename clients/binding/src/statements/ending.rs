//! Finds the statements that would end a transaction.

use leasehold_fence::sql::Dialect;

use super::tokens::Tokens;

/// The first words of the first statement in `sql` that would end the transaction, in upper case. With `has_escapes`, a backslash
/// escapes the next character in a plain string.
pub fn ending(sql: &str, dialect: &str, has_escapes: bool) -> Option<String> {
    let dialect = dialect.parse().expect("the fence has checked the dialect");
    let mut tokens = Tokens::new(sql, dialect, has_escapes);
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
pub(super) fn opens_body(words: &[&str], dialect: Dialect) -> bool {
    match (dialect, words) {
        (_, [.., "ATOMIC", "END"]) => false,
        (Dialect::Postgres, ["CREATE", ..]) => words.windows(2).any(|pair| pair == ["BEGIN", "ATOMIC"]),
        (Dialect::Sqlite, ["CREATE", "TRIGGER", ..] | ["CREATE", "TEMP" | "TEMPORARY", "TRIGGER", ..]) => {
            true
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends(dialect: &str, sql: &str) -> bool {
        ending(sql, dialect, dialect == "mysql").is_some()
    }

    #[test]
    fn every_shared_case_has_its_verdict_and_may_be_cut_off_anywhere() {
        for case in super::super::cases("ends") {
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
