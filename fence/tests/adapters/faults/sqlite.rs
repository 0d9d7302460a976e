//! SQLite under unusual pragmas and conflict clauses.

use leasehold_fence::sql::{Dialect, Table, declare, schema};
use rusqlite::Connection;

use crate::faults::{assert_fails, holder};

#[test]
fn pragmas_and_conflict_clauses_do_not_change_the_fence() {
    for pragma in
        ["trusted_schema = OFF", "count_changes = ON", "recursive_triggers = ON", "encoding = 'UTF-16'"]
    {
        let (mut db, marks) = (Connection::open_in_memory().unwrap(), Table::new());
        db.execute_batch(&format!(
            "PRAGMA {pragma}; CREATE TABLE stock (id TEXT COLLATE NOCASE PRIMARY KEY)"
        ))
        .unwrap();
        db.execute_batch(&schema::table(Dialect::Sqlite, &marks)).unwrap();
        db.execute_batch(&schema::triggers(Dialect::Sqlite, &marks, "stock", "{id}").unwrap()).unwrap();
        for _ in 0..2 {
            marks.enter_blocking(holder("é", 34), db.transaction().unwrap()).unwrap().commit().unwrap();
        }
        assert_fails(marks.enter_blocking(holder("é", 33), db.transaction().unwrap()), "has seen 34");
        for (token, clause) in (35..).zip(["IGNORE", "REPLACE", "FAIL", "ROLLBACK"]) {
            let insert = |token| {
                declare(&db, Some(holder("a", token))).unwrap();
                db.execute_batch(&format!("INSERT OR {clause} INTO stock VALUES ('a'); DELETE FROM stock"))
            };
            insert(token).unwrap();
            assert_fails(insert(token - 1), "stale");
        }
        marks.enter_blocking(holder("A", 1), db.transaction().unwrap()).unwrap().commit().unwrap();
    }
}
