//! A mark in a column of the user's own table, for one statement at a time.

use leasehold_core::{Mode, Result};

use super::dialect;
use crate::Sequencer;
use crate::error::invalid;

/// A column of your own table that keeps each row's mark beside its data. It suits code that uses no transaction, and
/// tables that many programs write to.
///
/// A single mark cannot serve concurrent readers, so only exclusive guards are accepted.
/// ```
/// # fn example(guard: &leasehold_core::Guard) -> leasehold_core::Result<()> {
/// let fence = leasehold_fence::sql::Column::new("fence")?;
/// let (set, only_if) = (fence.assignment(guard)?, fence.condition(guard)?);
/// // First raise; if no row changes, the token is stale or the row does not exist.
/// let raise = format!("UPDATE stock SET {set} WHERE id = 42 AND {only_if}");
/// // Then read, then write, and check the number of changed rows again.
/// let write = format!("UPDATE stock SET amount = 7 WHERE id = 42 AND {only_if}");
/// # Ok(()) }
/// ```
/// # Cost
/// One more comparison in each statement, and one more statement for each holder, to raise the mark.
///
/// # What the fence cannot detect
/// * Statements without the condition, and rows whose mark was never raised: a new row starts at 0.
/// * On MySQL and MariaDB, whether a statement that changed nothing was refused, unless the client counts matched rows
///   instead of changed rows. sqlx does; mysql_async needs `client_found_rows=true`.
#[derive(Clone, Debug)]
pub struct Column {
    name: String,
}

impl Column {
    /// Uses the column of this name, which must be `BIGINT NOT NULL DEFAULT 0`.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the name is not a plain SQL identifier.
    pub fn new(name: &str) -> Result<Self> {
        dialect::identifier("column", name, 2)?;
        Ok(Self { name: name.to_owned() })
    }

    /// The assignment that raises the mark, such as `fence = 34`.
    ///
    /// # Errors
    /// As [`condition`](Self::condition).
    pub fn assignment(&self, who: impl Into<Sequencer>) -> Result<String> {
        let token = exclusive(&who.into())?;
        // The target of an assignment must not be qualified with its table.
        let column = self.name.rsplit('.').next().unwrap_or(&self.name);
        Ok(format!("{column} = {token}"))
    }

    /// The condition to add to each statement's WHERE clause, such as `fence <= 34`.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for a shared guard, and for a node below the root of a hierarchy.
    pub fn condition(&self, who: impl Into<Sequencer>) -> Result<String> {
        Ok(format!("{} <= {}", self.name, exclusive(&who.into())?))
    }
}

fn exclusive(who: &Sequencer) -> Result<u64> {
    match who.mode() {
        Mode::Exclusive if !who.ancestors().is_empty() => Err(invalid(
            "fence",
            "a node of a hierarchy cannot use a fence of one column, which has no marks for its ancestors; use `sql::Table`",
        )),
        Mode::Exclusive => Ok(who.token().get()),
        Mode::Shared => Err(invalid(
            "fence",
            "a shared guard cannot use a fence of one column, which would refuse other valid readers; use `sql::Table`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::{Name, Token};

    use super::*;

    #[test]
    fn the_words_of_the_statement() {
        let who = |mode| Sequencer::new(Name::new("x").unwrap(), Token::new(34).unwrap(), mode);
        let fence = Column::new("stock.fence").unwrap();
        assert_eq!(fence.assignment(who(Mode::Exclusive)).unwrap(), "fence = 34");
        assert_eq!(fence.condition(who(Mode::Exclusive)).unwrap(), "stock.fence <= 34");
        assert!(fence.condition(who(Mode::Shared)).unwrap_err().to_string().contains("sql::Table"));
        let node: Sequencer = "exclusive:1/2:a/b".parse().unwrap();
        assert!(fence.assignment(node).unwrap_err().to_string().contains("its ancestors"));
        for bad in ["", "a b", "1a", "a;b", "a.b.c", "a.", "\"a\""] {
            Column::new(bad).unwrap_err();
        }
    }
}
