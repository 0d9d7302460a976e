//! The fence as statements for a driver in another language.
//!
//! The statements read the marks back after raising them, because such drivers differ in how they report a row count or an insert id,
//! and a misread one could admit a stale token.

use std::collections::BTreeMap;
use std::convert::Infallible;

use leasehold_core::Mode;

use super::dialect::{hex, look_mysql};
use super::table::{seen, verdict};
use super::{Dialect, Table};
use crate::{Error, Sequencer};

/// Raises the marks in the order given, returns them in that order, and declares the highest exclusive token if none is stale. The
/// parameters are lists of the names, the exclusive tokens and the shared tokens, with 0 for the other mode. They are text, because
/// drivers differ in how they bind arrays. A name has no line break, so that separates them.
const RAISE_ALL: &str = include_str!("postgres/raise.sql");
/// The parameters are lists of the names and their own tokens, and the declared token.
const RESTORE_ALL: &str = include_str!("postgres/restore.sql");

/// The statements that fence one transaction.
#[derive(Debug)]
pub struct Plan {
    /// The statements that raise the marks. They lock the rows by name, which puts an ancestor before its descendants as in every
    /// other fence, so transactions cannot deadlock.
    pub steps: Vec<Step>,
    /// How to declare a token to the triggers after the steps, unless the steps do that or no holder is exclusive. The triggers use
    /// one token for all rows, so it is the highest of the exclusive holders.
    pub declare: Option<Declaration>,
    /// The statements to run last before the commit. They restore the other holders' marks, which the triggers may have raised to the
    /// declared token; such a mark would refuse those holders' successors. No other transaction can see the raised marks, because
    /// the rows are locked.
    pub restore: Vec<Step>,
}

/// How a connection declares its token to the triggers.
#[derive(Debug)]
pub enum Declaration {
    /// Run this statement.
    Statement {
        /// The statement.
        sql: String,
        /// The statement that clears the token. Run it before the commit or the rollback.
        reset: Option<&'static str>,
    },
    /// Define the SQLite function `leasehold_token`, which returns this token.
    Function(u64),
}

/// One statement. If it returns rows, pass them to [`check`](Self::check).
#[derive(Debug)]
pub struct Step {
    /// The statement, with the driver's placeholders.
    pub sql: String,
    /// The value for each placeholder, in order.
    pub values: Vec<Value>,
    /// For each row that the statement returns: the hold whose marks it shows, and the holder that this hold belongs to.
    rows: Vec<(Sequencer, Sequencer)>,
}

/// A value to bind.
#[derive(Clone, Debug)]
pub enum Value {
    /// A string.
    Text(String),
    /// A 64-bit integer.
    Token(u64),
}

impl Plan {
    /// The statements that admit all of these holders. `placeholder` is the driver's marker for a parameter, with `{}` for its number,
    /// from 1.
    pub fn new(dialect: Dialect, table: &Table, holders: &[Sequencer], placeholder: &str) -> Self {
        let mut holds: Vec<_> =
            holders.iter().flat_map(|who| who.path().map(|hold| (hold.clone(), who.clone()))).collect();
        holds.sort_by(|(a, _), (b, _)| a.name().cmp(b.name()));
        let writer = Writer { dialect, table, placeholder };
        let steps = writer.raising(&holds);

        let mut own = BTreeMap::new();
        for holder in holders.iter().filter(|holder| holder.mode() == Mode::Exclusive) {
            let token = own.entry(holder.name().as_str()).or_insert(0);
            *token = holder.token().get().max(*token);
        }
        let Some(&token) = own.values().max() else {
            return Self { steps, declare: None, restore: Vec::new() };
        };
        own.retain(|_, own| *own < token);
        let declare = match dialect {
            Dialect::Postgres => (steps.len() > 1).then(|| Declaration::Statement {
                sql: format!("SET LOCAL leasehold.token = '{token}'"),
                reset: None,
            }),
            Dialect::MySql => Some(Declaration::Statement {
                sql: format!("SET @leasehold_token = {token}"),
                reset: Some("SET @leasehold_token = NULL"),
            }),
            Dialect::Sqlite => Some(Declaration::Function(token)),
        };
        Self { steps, declare, restore: writer.restoring(&own, token) }
    }
}

/// Writes statements for one database and driver.
struct Writer<'a> {
    dialect: Dialect,
    table: &'a Table,
    placeholder: &'a str,
}

impl Writer<'_> {
    /// `sql` has each parameter once and in order, as `?` or as `$1` to `$3`.
    fn step(&self, sql: &str, values: Vec<Value>, rows: &[(Sequencer, Sequencer)]) -> Step {
        let sql = sql.trim_end().replace("{marks}", self.table.name());
        let sql = ["$1", "$2", "$3"].into_iter().fold(sql, |sql, numbered| sql.replace(numbered, "?"));
        let bind = |(nth, part): (usize, &str)| match nth {
            0 => part.to_owned(),
            _ => self.placeholder.replace("{}", &nth.to_string()) + part,
        };
        Step { sql: sql.split('?').enumerate().map(bind).collect(), values, rows: rows.to_vec() }
    }

    fn raising(&self, holds: &[(Sequencer, Sequencer)]) -> Vec<Step> {
        if self.dialect != Dialect::Postgres {
            return holds.chunks(1).flat_map(|one| self.raising_one(one)).collect();
        }
        // Of two tokens of one lock, the earlier must be checked before the later raises the mark, unless both are readers'.
        let go_together = |a: &Sequencer, b: &Sequencer| {
            a.name() != b.name()
                || a.mode() == b.mode() && (a.mode() == Mode::Shared || a.token() == b.token())
        };
        let step = |holds: &[(Sequencer, Sequencer)]| {
            let of = |mode| {
                tokens(holds.iter().map(|(hold, _)| if hold.mode() == mode { hold.token().get() } else { 0 }))
            };
            let names = names(holds.iter().map(|(hold, _)| hold.name().as_str()));
            self.step(RAISE_ALL, vec![names, of(Mode::Exclusive), of(Mode::Shared)], holds)
        };
        holds.chunk_by(|(a, _), (b, _)| go_together(a, b)).map(step).collect()
    }

    fn raising_one(&self, one: &[(Sequencer, Sequencer)]) -> [Step; 2] {
        let (table, hold) = (self.table, &one[0].0);
        let (name, token) = (self.name(hold.name().as_str()), Value::Token(hold.token().get()));
        let (raise, tokens, look) = match self.dialect {
            Dialect::MySql => (table.raising_mysql(hold.mode()), 3, look_mysql(table.name())),
            _ => (table.raising(hold.mode()), 1, table.looking().to_owned()),
        };
        let values = [vec![name.clone()], vec![token; tokens]].concat();
        [self.step(raise, values, &[]), self.step(&look, vec![name], one)]
    }

    fn restoring(&self, own: &BTreeMap<&str, u64>, declared: u64) -> Vec<Step> {
        if self.dialect == Dialect::Postgres && !own.is_empty() {
            let values =
                vec![names(own.keys().copied()), tokens(own.values().copied()), Value::Token(declared)];
            return vec![self.step(RESTORE_ALL, values, &[])];
        }
        let name = if self.dialect == Dialect::MySql { "UNHEX(?)" } else { "?" };
        let sql =
            format!("UPDATE {{marks}} SET exclusive_token = ? WHERE name = {name} AND exclusive_token = ?");
        let step = |(name, own): (&&str, &u64)| {
            self.step(&sql, vec![Value::Token(*own), self.name(name), Value::Token(declared)], &[])
        };
        own.iter().map(step).collect()
    }

    fn name(&self, name: &str) -> Value {
        Value::Text(if self.dialect == Dialect::MySql { hex(name) } else { name.to_owned() })
    }
}

fn names<'a>(names: impl Iterator<Item = &'a str>) -> Value {
    Value::Text(names.collect::<Vec<_>>().join("\n"))
}

fn tokens(tokens: impl Iterator<Item = u64>) -> Value {
    Value::Text(tokens.map(|token| token.to_string()).collect::<Vec<_>>().join(" "))
}

impl Step {
    /// Whether the statement returns rows.
    pub fn reads(&self) -> bool {
        !self.rows.is_empty()
    }

    /// Succeeds only if `rows` show that each token was admitted. Each has the first two columns of a row of the statement: the
    /// exclusive mark and the shared mark.
    ///
    /// # Errors
    /// As [`Table::enter`].
    pub fn check(&self, rows: &[(i64, i64)]) -> Result<(), Error<Infallible>> {
        // If a row is missing, the others cannot be matched with their locks.
        let rows = if rows.len() == self.rows.len() { rows } else { &[] };
        self.rows.iter().enumerate().try_for_each(|(nth, (hold, who))| {
            let (mode, token, row) = (hold.mode(), hold.token().get(), rows.get(nth).copied());
            let (exclusive, shared) = row.unwrap_or_default();
            let own = if mode == Mode::Exclusive { exclusive } else { shared };
            let seen = seen(row, mode);
            let is_raised = seen <= token && own >= token.cast_signed();
            verdict(Ok((!is_raised).then_some(seen)), hold, who)
        })
    }
}
