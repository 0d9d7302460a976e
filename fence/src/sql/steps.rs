//! The fence as statements for a driver in another language. The Python package uses them.
//!
//! A step reads the marks back after raising them, because such drivers differ in how they report a row count or an insert id, and
//! a misread one could admit a stale token.

use std::convert::Infallible;

use leasehold_core::Mode;

use super::dialect::{hex, look_mysql};
use super::table::{seen, verdict};
use super::{Dialect, Table};
use crate::{Error, Sequencer};

/// The two statements that raise the mark of one lock and read it back. The driver runs both in one transaction.
#[derive(Debug)]
pub struct Step {
    /// The statement that raises the mark. Run it first.
    pub raise: String,
    /// The statement that reads the marks back. Run it second, and pass its row to [`check`](Self::check).
    pub look: String,
    /// The value to bind for the lock's name. On MySQL, it is in hexadecimal.
    pub name: String,
    hold: Sequencer,
    who: Sequencer,
}

/// Returns the steps that admit all of these holders, with the driver's placeholders for the lock's name and the token.
///
/// They are ordered by name, which puts an ancestor before its descendants as in every other fence, so transactions cannot deadlock.
pub fn steps(dialect: Dialect, table: &Table, holders: &[Sequencer], [name, token]: [&str; 2]) -> Vec<Step> {
    let bind =
        |sql: &str| sql.replace("$1", name).replace("$2", token).replacen('?', name, 1).replace('?', token);
    let step = |hold: &Sequencer, who: &Sequencer| {
        let (mode, name) = (hold.mode(), hold.name().as_str());
        let (raise, look, name) = match dialect {
            Dialect::MySql => (table.raising_mysql(mode), look_mysql(table.name()), hex(name)),
            Dialect::Postgres | Dialect::Sqlite => {
                (table.raising(mode), table.looking().to_owned(), name.to_owned())
            }
        };
        Step { raise: bind(raise), look: bind(&look), name, hold: hold.clone(), who: who.clone() }
    };
    let mut steps: Vec<_> =
        holders.iter().flat_map(|who| who.path().map(move |hold| step(hold, who))).collect();
    steps.sort_by(|a, b| a.hold.name().as_str().cmp(b.hold.name().as_str()));
    steps
}

impl Step {
    /// The value to bind for the token.
    pub fn token(&self) -> u64 {
        self.hold.token().get()
    }

    /// Succeeds only if `row` shows that the token was admitted. `row` is the result of `look`: the exclusive mark and the shared
    /// mark.
    ///
    /// # Errors
    /// As [`Table::enter`].
    pub fn check(&self, row: Option<(i64, i64)>) -> Result<(), Error<Infallible>> {
        let (mode, token) = (self.hold.mode(), self.token());
        let (exclusive, shared) = row.unwrap_or_default();
        let own = if mode == Mode::Exclusive { exclusive } else { shared };
        let seen = seen(row, mode);
        let is_raised = seen <= token && own >= token.cast_signed();
        verdict(Ok((!is_raised).then_some(seen)), &self.hold, &self.who)
    }
}
