//! Says what each statement of a text does to its transaction.

use std::iter::from_fn;

use leasehold_fence::sql::Dialect::{self, MySql, Postgres, Sqlite};

use super::calls::{is_among, is_word, may_write};
use super::ending::opens_body;
use super::tokens::Tokens;

/// What a statement does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verb {
    /// It changes no data.
    Read,
    /// It calls a function or procedure that may write.
    Doubt,
    /// It changes data, or is of an unknown kind.
    Write,
    /// It begins a transaction, or sets its mode.
    Begin,
    /// It sets a savepoint.
    Savepoint,
    /// It releases a savepoint.
    Release,
    /// It rolls back to a savepoint.
    RollBackTo,
    /// It commits the transaction.
    Commit,
    /// It rolls the transaction back.
    Rollback,
}

/// One statement.
#[derive(Debug)]
pub struct Statement {
    /// What it does.
    pub verb: Verb,
    /// The savepoint or the written table, in the form that the database compares; otherwise empty.
    pub name: String,
    /// Whether it is a query that selects from a table.
    pub reads_table: bool,
    /// Whether it works on the newest rows, whatever the snapshot has: a locking read, an update that only computes columns from
    /// themselves, or the choice of an isolation level without a lasting snapshot.
    pub is_current: bool,
    /// Whether it declares a cursor, whose query runs later.
    pub is_deferred: bool,
}

impl From<Verb> for Statement {
    fn from(verb: Verb) -> Self {
        Self { verb, name: String::new(), reads_table: false, is_current: false, is_deferred: false }
    }
}

/// The statements of `sql`. `dialect` is `postgres`, `mysql`, `sqlite`, or the name of another database. With `has_escapes`, a backslash
/// escapes the next character in a plain string.
pub fn scan(sql: &str, dialect: &str, has_escapes: bool) -> Vec<Statement> {
    let known = dialect.parse().ok();
    let mut scanner = Scanner { tokens: Tokens::new(sql, known.unwrap_or(Sqlite), has_escapes), known };
    let (last, mut statements, mut is_in_body) = (sql.rfind(';'), Vec::new(), false);
    loop {
        let mut start = scanner.tokens.clone();
        let statement = scanner.statement();
        let is_write = statement.as_ref().is_some_and(|statement| statement.verb == Verb::Write);
        statements.extend(statement.filter(|_| !is_in_body));
        // The last statement may be large, so its rest is not read.
        if last.is_none_or(|last| last + start.rest.len() < sql.len()) {
            return statements;
        }
        if is_write || is_in_body {
            let words: Vec<_> = from_fn(|| start.next_inside()).map(str::to_ascii_uppercase).collect();
            let words: Vec<_> = words.iter().map(String::as_str).collect();
            // The end of MySQL's compound statement cannot be found without parsing it.
            if known == Some(MySql) && words.contains(&"BEGIN") {
                return statements;
            }
            is_in_body = if is_in_body { words != ["END"] } else { opens_body(&words, start.dialect) };
        }
        if !scanner.tokens.any(|token| token == ";") {
            return statements;
        }
    }
}

/// `write` if one of the statements writes, or else `doubt` if one may, or else `read`.
pub fn effect(sql: &str, dialect: &str, has_escapes: bool) -> &'static str {
    let statements = scan(sql, dialect, has_escapes);
    let has = |verb| statements.iter().any(|statement| statement.verb == verb);
    [(Verb::Write, "write"), (Verb::Doubt, "doubt")]
        .into_iter()
        .find(|(verb, _)| has(*verb))
        .map_or("read", |it| it.1)
}

/// Its methods read no further than to the end of the current statement.
struct Scanner<'a> {
    tokens: Tokens<'a>,
    known: Option<Dialect>,
}

impl<'a> Scanner<'a> {
    fn words(&mut self) -> impl Iterator<Item = &'a str> {
        from_fn(|| self.tokens.next_inside())
    }

    fn peek(&self) -> &'a str {
        self.tokens.clone().next_inside().unwrap_or_default()
    }

    /// Skips the next token if it is one of these words.
    fn accept(&mut self, words: &str) -> bool {
        is_among(self.peek(), words) && self.tokens.next().is_some()
    }

    fn statement(&mut self) -> Option<Statement> {
        let verb = self.words().find(|token| *token != "(")?.to_ascii_uppercase();
        Some(self.after(&verb))
    }

    fn after(&mut self, verb: &str) -> Statement {
        match (self.known, verb) {
            (_, "INSERT" | "UPDATE" | "DELETE" | "REPLACE" | "MERGE") => self.write(verb),
            (_, "SET") if self.accept("TRANSACTION AUTOCOMMIT") => self.begin(),
            (Some(MySql), "SET") if self.accept("STATEMENT") => self.inner(),
            (_, "SELECT" | "WITH" | "VALUES" | "SET") | (Some(MySql), "DO") => self.query(),
            (_, "TABLE") => Statement { reads_table: true, ..self.query() },
            (_, "DECLARE") => Statement { is_deferred: true, ..self.query() },
            (_, "EXPLAIN") if self.tokens.clone().take(12).any(|word| is_among(word, "ANALYZE ANALYSE")) => {
                self.inner()
            }
            (_, "COPY") if self.peek() == "(" => self.query(),
            (_, "COPY") => match self.words().find(|word| is_among(word, "FROM TO")) {
                Some(word) if is_among(word, "TO") => Verb::Read.into(),
                _ => Verb::Write.into(),
            },
            (
                _,
                "EXPLAIN" | "SHOW" | "RESET" | "PRAGMA" | "DESCRIBE" | "DESC" | "USE" | "FETCH" | "MOVE"
                | "CLOSE",
            ) => Verb::Read.into(),
            // MySQL's CALL leaves results unread, so the server could not be asked after it.
            (Some(Postgres), "CALL" | "DO" | "EXECUTE" | "PREPARE" | "LOCK") => Verb::Doubt.into(),
            (Some(MySql), "BEGIN") if !self.peek().is_empty() && !self.accept("WORK") => Verb::Write.into(),
            (Some(_), "BEGIN") | (_, "START") => self.begin(),
            (_, "SAVEPOINT") => self.savepoint(Verb::Savepoint),
            (None, "SAVE") if self.accept("TRANSACTION TRAN") => self.savepoint(Verb::Savepoint),
            (_, "RELEASE") => self.savepoint(Verb::Release),
            (_, "COMMIT") | (Some(Postgres | Sqlite), "END") => Verb::Commit.into(),
            (_, "ROLLBACK") | (Some(Postgres), "ABORT") => self.rollback(),
            _ => Verb::Write.into(),
        }
    }

    /// The statement that a prefix such as EXPLAIN ANALYZE runs.
    fn inner(&mut self) -> Statement {
        let verbs = "SELECT WITH VALUES TABLE INSERT UPDATE DELETE REPLACE MERGE CREATE EXECUTE";
        let verb = self.words().find(|word| is_among(word, verbs)).unwrap_or_default();
        self.after(&verb.to_ascii_uppercase())
    }

    fn begin(&mut self) -> Statement {
        let is_current = self.words().any(|word| is_among(word, "COMMITTED UNCOMMITTED SERIALIZABLE"));
        Statement { is_current, ..Verb::Begin.into() }
    }

    fn rollback(&mut self) -> Statement {
        // SQL Server names the savepoint without TO.
        let is_named = self.accept("WORK TRANSACTION TRAN") && self.known.is_none() && is_word(self.peek());
        if is_named || self.words().any(|word| is_among(word, "TO")) {
            return self.savepoint(Verb::RollBackTo);
        }
        Verb::Rollback.into()
    }

    fn savepoint(&mut self, verb: Verb) -> Statement {
        let mut words: Vec<_> = self.words().collect();
        if words.len() > 1 && is_among(words[0], "SAVEPOINT") {
            words.remove(0);
        }
        Statement { name: words.into_iter().map(|word| self.name(word)).collect(), ..verb.into() }
    }

    /// Only PostgreSQL tells the cases of a quoted name apart.
    fn name(&self, token: &str) -> String {
        let name = token.trim_matches(['"', '`', '\'', '[', ']']);
        if self.known == Some(Postgres) && name != token { name.to_owned() } else { name.to_lowercase() }
    }

    fn write(&mut self, verb: &str) -> Statement {
        let modifiers =
            "INTO FROM ONLY LOW_PRIORITY HIGH_PRIORITY DELAYED QUICK IGNORE OR REPLACE ABORT FAIL ROLLBACK";
        let mut table = self.words().find(|word| !is_among(word, modifiers));
        while self.accept(".") {
            table = self.tokens.next_inside();
        }
        let is_current = self.known == Some(MySql) && is_among(verb, "UPDATE") && self.is_atomic();
        Statement { name: self.name(table.unwrap_or_default()), is_current, ..Verb::Write.into() }
    }

    /// Whether an UPDATE computes a column from itself, and assigns no other column a value that the application has supplied.
    fn is_atomic(&mut self) -> bool {
        let words = self.words().skip_while(|word| !is_among(word, "SET"));
        let words: Vec<_> =
            words.take_while(|word| !is_among(word, "WHERE")).map(|word| word.trim_matches('`')).collect();
        let mut depth = 0;
        let assignments = words.split(|word| {
            depth += i32::from(*word == "(") - i32::from(*word == ")");
            depth == 0 && *word == ","
        });
        let mut is_atomic = false;
        for assignment in assignments {
            let Some(sign @ 1..) = assignment.iter().position(|word| *word == "=") else { continue };
            // In `:sold` and `%(sold)s`, the word is a placeholder.
            let is_column = |at: usize| assignment[at - 1] != ":" && assignment[at - 2..at] != ["%", "("];
            let mut value = sign + 1..assignment.len();
            if value
                .clone()
                .any(|at| assignment[at].eq_ignore_ascii_case(assignment[sign - 1]) && is_column(at))
            {
                is_atomic = true;
            } else if value.any(|at| !is_word(assignment[at]) && !is_among(assignment[at], "( ) .")) {
                return false;
            }
        }
        is_atomic
    }

    fn query(&mut self) -> Statement {
        let mut query = Statement::from(Verb::Read);
        // The last three tokens, and whether they are the start of what follows FROM.
        let (mut before, mut is_in_source) = (["", "", "SELECT"], false);
        loop {
            let token = self.tokens.next_inside().unwrap_or_default();
            let (previous, is) = (before[2], |word: &str| token.eq_ignore_ascii_case(word));
            if is_in_source
                && (token == "(" || is_word(previous) && token != "." && !is_among(previous, "FROM JOIN"))
            {
                query.reads_table |= token != "(" && !is_among(previous, "DUAL");
                is_in_source = false;
            }
            match token.as_bytes() {
                [] => return query,
                b"," => self.tokens.skip_values(),
                // Like a write, a notification is lost in a rollback.
                b"(" if is_among(previous, "pg_notify") => return Verb::Write.into(),
                // SQLite's functions are the application's own code.
                b"(" if self.known != Some(Sqlite) && may_write(before, self.tokens.dialect) => {
                    query.verb = Verb::Doubt
                }
                [_] => {}
                _ if matches!(previous, "." | ":" | "@") || previous.eq_ignore_ascii_case("AS") => {}
                _ if previous.eq_ignore_ascii_case("FOR") => {
                    query.is_current |= is_among(token, "UPDATE SHARE NO KEY")
                }
                _ if is("FROM") || is("JOIN") => is_in_source = true,
                _ if is("LOCK") => query.is_current |= self.accept("IN"),
                _ if (is("INTO") || is("UPDATE") || is("DELETE"))
                    && !is_among(previous, "KEY")
                    && is_word(self.peek()) =>
                {
                    return self.write(token);
                }
                _ => {}
            }
            before = [before[1], previous, token];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(dialect: &str, sql: &str) -> String {
        let describe = |it: Statement| {
            let flags =
                [(it.reads_table, "+table"), (it.is_current, "+current"), (it.is_deferred, "+deferred")];
            let flags: String = flags.into_iter().filter(|flag| flag.0).map(|flag| flag.1).collect();
            format!("{:?}{flags} {}", it.verb, it.name).trim_end().to_owned()
        };
        scan(sql, dialect, dialect == "mysql").into_iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn every_shared_case_has_its_effect_and_may_be_cut_off_anywhere() {
        for case in super::super::cases("sql") {
            let [dialect, sql] = ["dialect", "sql"].map(|key| case[key].as_str().unwrap());
            if let Some(expected) = case.get("effect") {
                assert_eq!(effect(sql, dialect, dialect == "mysql"), expected, "{case}");
            }
            for (at, _) in sql.char_indices() {
                scan(&sql[..at], dialect, false);
                scan(&format!("{}é;", &sql[..at]), "mssql", true);
            }
        }
    }

    #[test]
    fn statements_are_described() {
        for (dialect, sql, expected) in [
            (
                "postgres",
                r#"savepoint/**/Ab; SAVEPOINT "Ab"; RELEASE aB"#,
                "Savepoint ab; Savepoint Ab; Release ab",
            ),
            (
                "postgres",
                "ROLLBACK WORK -- x\n TO SAVEPOINT savepoint; abort",
                "RollBackTo savepoint; Rollback",
            ),
            ("postgres", "ROLLBACK /* to a */; END", "Rollback; Commit"),
            ("postgres", r#"ROLLBACK TO a; UPDATE ONLY s."T" SET n = 1;"#, "RollBackTo a; Write T"),
            ("postgres", "CREATE FUNCTION f() BEGIN ATOMIC SELECT 1; END; SAVEPOINT a", "Write; Savepoint a"),
            ("postgres", "SELECT * FROM s.f(); SELECT f() FROM s.t", "Doubt; Doubt+table"),
            ("postgres", "DECLARE c CURSOR FOR SELECT f()", "Doubt+deferred"),
            (
                "sqlite",
                "ROLLBACK TRANSACTION x TO [A]; INSERT OR REPLACE INTO t VALUES (1)",
                "RollBackTo a; Write t",
            ),
            (
                "mssql",
                "SAVE TRANSACTION a; ROLLBACK TRANSACTION a; ROLLBACK TRAN",
                "Savepoint a; RollBackTo a; Rollback",
            ),
            ("mysql", "RELEASE SAVEPOINT `A`; SELECT 1 FROM DUAL", "Release a; Read"),
            ("mysql", "BEGIN NOT ATOMIC IF a THEN DO 1; COMMIT; END IF; END", "Write"),
            ("mysql", "BEGIN; SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "Begin; Begin+current"),
            ("mysql", "SELECT n FROM (SELECT n FROM t) AS u", "Read+table"),
            (
                "mysql",
                "SELECT n FROM t FOR UPDATE; SELECT n FROM t LOCK IN SHARE MODE",
                "Read+table+current; Read+table+current",
            ),
            ("mysql", "UPDATE t SET `n` = (`t`.`n` - %s), at = now() WHERE id = 1", "Write+current t"),
            ("mysql", "UPDATE t SET n = %(n)s; UPDATE t SET n = 1, v = v + 1", "Write t; Write t"),
        ] {
            assert_eq!(summary(dialect, sql), expected, "{sql}");
        }
    }
}
