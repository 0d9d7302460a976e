//! What is stored in the database, and how it is created and checked.
//!
//! - `tables.sql`, `routines/` and `end.sql` are the parts of the script, [`SCHEMA`].
//! - [`owner_id`] is the layout of that column, whose fields the SQL files name in braces.
//! - [`install`] finds, creates or upgrades the schema whenever a connection is opened.
//! - [`check`] verifies the definition of `distributed_locks`, which another program may have created.
//! - [`charset`] finds installed procedures that a character set breaks.
//! - [`loss`] detects and recreates tables that were dropped.
//! - [`server_version`] compares the server's version with a required one.

use std::sync::LazyLock;

mod charset;
mod check;
pub(crate) mod install;
pub(crate) mod loss;
pub(crate) mod owner_id;
pub(crate) mod server_version;

/// The engine's tables and procedures, as SQL for the command-line client. An administrator runs it once, and again after an
/// upgrade. Existing tables and the locks in them are kept.
pub static SCHEMA: LazyLock<String> = LazyLock::new(|| {
    owner_id::expand(concat!(
        include_str!("tables.sql"),
        include_str!("routines/await.sql"),
        include_str!("routines/work.sql"),
        include_str!("routines/renew.sql"),
        include_str!("routines/follow.sql"),
        include_str!("routines/hear.sql"),
        include_str!("routines/take.sql"),
        include_str!("end.sql")
    ))
});

/// The server's clock in microseconds, capped so that a wrong clock cannot use up all tokens.
const CLOCK: &str = "LEAST(CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED), 4503599627370496)";

/// The statements of [`SCHEMA`], without the `DELIMITER` lines, which only the command-line client understands.
fn statements() -> impl Iterator<Item = &'static str> {
    SCHEMA
        .split("\n;;\n")
        .map(|piece| piece.split_once("DELIMITER ;;\n").map_or(piece, |(_, rest)| rest))
        .filter(|piece| !piece.starts_with("DELIMITER"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_splits_into_its_statements() {
        let heads: Vec<&str> = statements()
            .map(|statement| statement.lines().find(|line| !line.starts_with("--")).unwrap())
            .collect();
        insta::assert_debug_snapshot!(heads);
    }
}
