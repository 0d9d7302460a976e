//! Finds procedures of release 0.8 or earlier that a character set breaks.
//!
//! Those procedures name no character set for some of their text. MariaDB then uses the one that the database had when they were
//! created, and they fail or skip claims if it has several bytes for an ASCII character. They also fail if `owner_id` has such a
//! character set. On MySQL they work in any.

use mysql_async::{Result, Row};

use crate::session::Connection;
use crate::session::sql::{first_column, read};

/// Finds the wide character sets of the procedures and of `owner_id`, on MariaDB.
pub(super) const WIDE: &str = "
    SELECT name FROM (
        SELECT SUBSTRING_INDEX(database_collation, '_', 1) AS name FROM information_schema.routines
         WHERE routine_schema = DATABASE() AND routine_name = 'leasehold_work'
        UNION ALL
        SELECT character_set_name FROM information_schema.columns
         WHERE table_schema = DATABASE() AND table_name = 'distributed_locks' AND column_name = 'owner_id'
    ) used WHERE /*!80000 FALSE AND */ name IN ('ucs2', 'utf16', 'utf16le', 'utf32')";

/// Returns a row if the procedures are those that name no character set. The server parses them for this, so it is not asked on
/// every connect.
const IS_OLD: &str = "
    SELECT 1 FROM information_schema.parameters
     WHERE specific_schema = DATABASE() AND specific_name = 'leasehold_work' AND parameter_name = 'verb'
       AND NOT character_set_name <=> 'ascii'";

/// The character set that breaks the installed procedures, if any. `wide` is the result of [`WIDE`].
pub(super) async fn breaking(conn: &mut Connection, wide: &[Row]) -> Result<Option<String>> {
    let Some(name) = first_column::<String>(wide)?.pop() else { return Ok(None) };
    Ok(read(conn, IS_OLD).await?.first().map(|_| name))
}
