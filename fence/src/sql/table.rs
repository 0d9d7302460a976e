//! The table of marks, and a transaction that has entered.

use std::ops::{Deref, DerefMut};

use leasehold_core::{Mode, Result};

use super::dialect;
use crate::error::invalid;
use crate::{Error, Marks, Sequencer, Stale};

/// The default name of the table.
const NAME: &str = "leasehold_fence";

/// The table of marks, with one row for each lock. [`schema::table`](super::schema::table) returns the SQL that creates
/// it.
#[derive(Clone, Debug)]
pub struct Table {
    name: String,
    exclusive: Statements,
    shared: Statements,
    look: String,
}

#[derive(Clone, Debug)]
struct Statements {
    common: String,
    mysql: String,
}

/// A transaction of a client library in which a mark can be raised.
pub trait Transaction: Sized {
    /// The library's error.
    type Error;

    /// Raises the mark of one lock, without its ancestors'. Returns the current mark instead if the token is stale.
    #[doc(hidden)]
    fn raise(
        &mut self,
        table: &Table,
        who: &Sequencer,
    ) -> impl Future<Output = Result<Option<u64>, Self::Error>> + Send;
}

/// A transaction that has raised the mark. Read and write through it, then commit it.
#[derive(Debug)]
#[must_use = "nothing is written, and the mark not raised, until it is committed"]
pub struct Entered<T> {
    pub(super) tx: T,
}

impl Table {
    /// The table `leasehold_fence`.
    pub fn new() -> Self {
        Self::prepare(NAME)
    }

    /// A table with another name, such as `app.fence`.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the name is not a plain SQL identifier.
    pub fn named(name: &str) -> Result<Self> {
        dialect::identifier("table", name, 2)?;
        Ok(Self::prepare(name))
    }

    fn prepare(name: &str) -> Self {
        let statements =
            |mode| Statements { common: dialect::raise(name, mode), mysql: dialect::raise_mysql(name, mode) };
        Self {
            name: name.to_owned(),
            exclusive: statements(Mode::Exclusive),
            shared: statements(Mode::Shared),
            look: dialect::look(name),
        }
    }

    /// The table's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Raises the mark of the guard's lock in a transaction that has just begun. Read and write through the returned
    /// value, and commit it.
    ///
    /// A rollback also undoes the raised mark. Commit even if you only read, or discard what you read.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered; the transaction is then rolled back. [`Error::Invalid`] if the
    /// mark is hidden from this user, for example by row-level security.
    ///
    /// # Cancel safety
    /// If the future is dropped, the transaction is rolled back.
    pub async fn enter<T: Transaction>(
        &self,
        who: impl Into<Sequencer>,
        mut tx: T,
    ) -> Result<Entered<T>, Error<T::Error>> {
        let who = who.into();
        for hold in who.path() {
            verdict(tx.raise(self, hold).await, hold, &who)?;
        }
        Ok(Entered { tx })
    }

    /// The statement that raises the mark on PostgreSQL and SQLite.
    pub(super) fn raising(&self, mode: Mode) -> &str {
        &self.of(mode).common
    }

    /// The statement that raises the mark on MySQL.
    pub(super) fn raising_mysql(&self, mode: Mode) -> &str {
        &self.of(mode).mysql
    }

    pub(super) fn looking(&self) -> &str {
        &self.look
    }

    fn of(&self, mode: Mode) -> &Statements {
        match mode {
            Mode::Exclusive => &self.exclusive,
            Mode::Shared => &self.shared,
        }
    }
}

impl Default for Table {
    fn default() -> Self {
        Self::new()
    }
}

/// Converts the result of raising a mark into success or an error. `hold` is the lock of `who` itself, or one of its ancestors.
/// `raised` is `Ok(None)` if the mark was raised, and `Ok(Some(mark))` if it was not.
pub(super) fn verdict<E>(
    raised: Result<Option<u64>, E>,
    hold: &Sequencer,
    who: &Sequencer,
) -> Result<(), Error<E>> {
    match raised.map_err(Error::Storage)? {
        Some(seen) if seen <= hold.token().get() => Err(Error::Invalid(invalid(
            "fence",
            format!(
                "the mark of `{}` was not raised, and no higher one is visible; let this user see every row of the \
                 table of marks, for example by exempting it from row-level security",
                hold.name()
            ),
        ))),
        Some(seen) => Err(who.refused(Stale { presented: hold.token(), seen }).into()),
        None => Ok(()),
    }
}

impl<T> Entered<T> {
    /// Returns the client library's transaction.
    pub fn into_inner(self) -> T {
        self.tx
    }
}

impl<T> Deref for Entered<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.tx
    }
}

impl<T> DerefMut for Entered<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.tx
    }
}

/// The token as a `BIGINT`. It fits, because it is below 2^53.
#[allow(dead_code, reason = "not all features use it")]
pub(super) fn number(who: &Sequencer) -> i64 {
    who.token().get().cast_signed()
}

/// Returns the mark in this row that caused a token to be refused.
pub(super) fn seen(row: Option<(i64, i64)>, mode: Mode) -> u64 {
    let (exclusive, shared) = row.unwrap_or_default();
    Marks::new(exclusive.cast_unsigned(), shared.cast_unsigned()).barrier(mode)
}
