//! SQLite with rusqlite, whose API is blocking.

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, OptionalExtension, Transaction};

use super::schema::SQLITE_FUNCTION;
use super::table::{number, seen, verdict};
use super::{Entered, Table};
use crate::{Error, Sequencer};

impl Table {
    /// The blocking form of [`enter`](Self::enter).
    ///
    /// SQLite reports "busy" if the transaction has already read and its snapshot is out of date. Enter before
    /// reading, or begin with [`Immediate`](rusqlite::TransactionBehavior::Immediate).
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has raised the mark. The transaction is then rolled back.
    pub fn enter_blocking<'c>(
        &self,
        who: impl Into<Sequencer>,
        tx: Transaction<'c>,
    ) -> Result<Entered<Transaction<'c>>, Error<rusqlite::Error>> {
        let who = who.into();
        for hold in who.path() {
            verdict(self.raise_sqlite(hold, &tx), hold, &who)?;
        }
        Ok(Entered { tx })
    }

    fn raise_sqlite(&self, who: &Sequencer, tx: &Transaction<'_>) -> rusqlite::Result<Option<u64>> {
        let name = who.name().as_str();
        let mut raise = tx.prepare_cached(self.raising(who.mode()))?;
        // This runs the statement as a query and discards its rows, because under `PRAGMA count_changes` it returns a row.
        raise.query_map((name, number(who)), |_| Ok(()))?.try_for_each(|row| row)?;
        if tx.changes() > 0 {
            return Ok(None);
        }
        let row = tx
            .prepare_cached(self.looking())?
            .query_row([name], |row| Ok((row.get(0)?, row.get(1)?)))
            .optional()?;
        Ok(Some(seen(row, who.mode())))
    }
}

impl Entered<Transaction<'_>> {
    /// Commits the transaction.
    ///
    /// # Errors
    /// The error of rusqlite.
    pub fn commit(self) -> rusqlite::Result<()> {
        self.into_inner().commit()
    }
}

/// Sets the token that the [triggers](super::schema::triggers) check for this connection's later writes. With `None`,
/// the triggers refuse every write. The triggers do not check the ancestors of a node in a hierarchy.
///
/// # Errors
/// The error of rusqlite.
pub fn declare(connection: &Connection, who: Option<Sequencer>) -> rusqlite::Result<()> {
    let token = who.as_ref().map(number);
    // Under `PRAGMA trusted_schema = OFF` a trigger may call only innocuous functions.
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    connection.create_scalar_function(SQLITE_FUNCTION, 0, flags, move |_| Ok(token))
}

#[cfg(test)]
mod tests {
    use super::super::{Dialect, schema};
    use super::*;

    #[test]
    fn who_only_reads_has_raised_the_mark_if_it_commits() {
        let fence = Table::new();
        let who = |token: u64| format!("exclusive:{token}:x").parse::<Sequencer>().unwrap();
        for commits in [false, true] {
            let mut db = Connection::open_in_memory().unwrap();
            db.execute_batch(&schema::table(Dialect::Sqlite, &fence)).unwrap();
            fence.enter_blocking(who(33), db.transaction().unwrap()).unwrap().commit().unwrap();

            let reader = fence.enter_blocking(who(34), db.transaction().unwrap()).unwrap();
            if commits {
                reader.commit().unwrap();
            } else {
                drop(reader);
            }
            // The earlier holder resumes late, and tries to change what the later holder has read.
            let late = fence.enter_blocking(who(33), db.transaction().unwrap());
            assert_eq!(late.is_err(), commits);
            drop(late);
            fence.enter_blocking(who(34), db.transaction().unwrap()).unwrap().commit().unwrap();
        }
    }
}
