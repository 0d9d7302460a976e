//! The layout of `owner_id` in `distributed_locks`.
//!
//! On MariaDB, an uncontended claim is stored only there, as `leasehold:ID TTL CAPACITY TOKEN OWNER`. The id is hexadecimal, and the
//! numbers are padded with zeros. When the claim moves to `leasehold_claim`, the text is cut after the id. The layout is a stored
//! format, and installed procedures rely on it.

use std::fmt;

/// A field of fixed width. It is displayed as the last two arguments of SQL's `SUBSTRING`.
#[derive(Clone, Copy)]
pub(crate) struct Field {
    /// The position of the first character, counted from 1.
    start: usize,
    width: usize,
}

impl Field {
    /// The position of the last character.
    const fn end(self) -> usize {
        self.start + self.width - 1
    }

    /// The field that follows this one and a space.
    const fn next(self, width: usize) -> Self {
        Self { start: self.end() + 2, width }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.start, self.width)
    }
}

pub(crate) const TTL_DIGITS: usize = 16;
pub(crate) const CAPACITY_DIGITS: usize = 10;
pub(crate) const TOKEN_DIGITS: usize = 16;

pub(crate) const ID: Field = Field { start: "leasehold:".len() + 1, width: 32 };
/// In microseconds.
pub(crate) const TTL: Field = ID.next(TTL_DIGITS);
pub(crate) const CAPACITY: Field = TTL.next(CAPACITY_DIGITS);
pub(crate) const TOKEN: Field = CAPACITY.next(TOKEN_DIGITS);
/// The position of the owner, which takes the rest of the column.
pub(crate) const OWNER: usize = TOKEN.next(0).start;

/// The length of the text up to the end of a field, as the argument of SQL's `LEFT`.
pub(crate) const ID_END: usize = ID.end();
const TTL_END: usize = TTL.end();
/// The longest owner that fits into the column.
pub(crate) const OWNER_MAX: usize = 255 - (OWNER - 1);

/// Replaces the names in braces, by which the SQL files refer to the constants above.
pub(super) fn expand(sql: &str) -> String {
    let names: [(&str, &dyn fmt::Display); 8] = [
        ("{ID}", &ID),
        ("{TTL}", &TTL),
        ("{CAPACITY}", &CAPACITY),
        ("{TOKEN}", &TOKEN),
        ("{OWNER}", &OWNER),
        ("{ID_END}", &ID_END),
        ("{TTL_END}", &TTL_END),
        ("{TTL_DIGITS}", &TTL_DIGITS),
    ];
    names.iter().fold(sql.to_owned(), |sql, (name, value)| sql.replace(name, &value.to_string()))
}
