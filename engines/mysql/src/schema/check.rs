//! Checks that `distributed_locks`, which another program may have created, has the definition that all its
//! users rely on.

use leasehold_core::{Error, ErrorKind, Result};
use mysql_async::Row;

use crate::error;
use crate::schema::sql::{first_column, get};

/// `leasehold:` and the id of a claim.
const OWNER_CHARS: u64 = 42;

const COLUMNS: &str = "
    SELECT LOWER(column_name), column_type, data_type, COALESCE(character_maximum_length, 0),
           COALESCE(datetime_precision, 0), is_nullable = 'NO' AND column_default IS NULL AND extra NOT LIKE '%auto_increment%',
           extra LIKE '%on update%', is_nullable = 'YES'
      FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = 'distributed_locks'";

const KEYED: &str = "
    SELECT COUNT(*) FROM (
        SELECT index_name FROM information_schema.statistics
         WHERE table_schema = DATABASE() AND table_name = 'distributed_locks' AND non_unique = 0
         GROUP BY index_name
        HAVING COUNT(*) = 1 AND LOWER(MAX(column_name)) = 'lock_name' AND MAX(sub_part) IS NULL
    ) k";

const INNODB: &str = "
    SELECT COUNT(*) FROM information_schema.tables
     WHERE table_schema = DATABASE() AND table_name = 'distributed_locks' AND engine = 'InnoDB'";

/// The engine's own tables that have no transactions or row locks.
const OWN_NOT_INNODB: &str = "
    SELECT table_name FROM information_schema.tables
     WHERE table_schema = DATABASE() AND table_name IN ('leasehold_claim', 'leasehold_note') AND engine <> 'InnoDB'";

pub(super) const QUERIES: [&str; 4] = [COLUMNS, KEYED, INNODB, OWN_NOT_INNODB];

struct Column {
    name: String,
    /// As the server writes it: `varchar(100)`.
    kind: String,
    base: String,
    length: u64,
    precision: u64,
    must_be_given: bool,
    changes_by_itself: bool,
    may_be_null: bool,
}

/// Checks the results of [`QUERIES`]. If the table exists, returns how many bytes a name may have in it.
pub(super) fn check(
    [rows, keyed, innodb, not_innodb]: [Vec<Row>; 4],
    address: &str,
) -> Result<Option<usize>> {
    let fail = |e| error::request("connect", address, e);
    if rows.is_empty() {
        return Ok(None);
    }
    let columns: Vec<Column> =
        rows.iter().map(column).collect::<std::result::Result<_, _>>().map_err(fail)?;
    let mut wrong = wrongs(&columns);
    if first_column::<u64>(&keyed).map_err(fail)? == [0] {
        wrong.push("`lock_name` alone is not its primary key".to_owned());
    }
    if first_column::<u64>(&innodb).map_err(fail)? != [1] {
        wrong.push("its engine is not InnoDB".to_owned());
    }
    if !wrong.is_empty() {
        let message = format!(
            "the table `distributed_locks` has an incompatible definition and was not altered: {}; compare it with \
             the output of `leasehold schema mysql`, or use another database",
            wrong.join("; ")
        );
        return Err(Error::new(ErrorKind::Corrupt, "connect", message).with("database", address));
    }
    if let Some(table) = first_column::<String>(&not_innodb).map_err(fail)?.first() {
        let message = format!("the table `{table}` is not InnoDB; run `ALTER TABLE {table} ENGINE = InnoDB`");
        return Err(Error::new(ErrorKind::Corrupt, "connect", message).with("database", address));
    }
    let name = columns.iter().find(|column| column.name == "lock_name");
    Ok(name.map(|column| usize::try_from(column.length).unwrap_or(usize::MAX)))
}

fn column(row: &Row) -> std::result::Result<Column, mysql_async::Error> {
    Ok(Column {
        name: get(row, 0)?,
        kind: get(row, 1)?,
        base: get(row, 2)?,
        length: get(row, 3)?,
        precision: get(row, 4)?,
        must_be_given: get(row, 5)?,
        changes_by_itself: get(row, 6)?,
        may_be_null: get(row, 7)?,
    })
}

fn wrongs(columns: &[Column]) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut one = |name: &str, wants: &str, judge: &dyn Fn(&Column) -> Option<&'static str>| match columns
        .iter()
        .find(|column| column.name == name)
    {
        None => wrong.push(format!("there is no column `{name}` ({wants})")),
        Some(column) => {
            if let Some(why) = judge(column) {
                wrong.push(format!("`{name}` is {}, expected {wants}: {why}", column.kind));
            }
        }
    };
    one("lock_name", "varbinary(255)", &|column| match column.base.as_str() {
        "varbinary" => None,
        "varchar" | "char" | "text" => Some("text comparison ignores trailing spaces or case"),
        _ => Some("names are byte strings"),
    });
    one("owner_id", "varchar(255)", &|column| match column.base.as_str() {
        "varchar" | "varbinary" if column.length >= OWNER_CHARS => None,
        "varchar" | "varbinary" => Some("owners need 42 characters"),
        _ => Some("owners are text"),
    });
    one("expires_at", "timestamp(6) not null", &|column| match column.base.as_str() {
        _ if column.changes_by_itself => Some("it has an `ON UPDATE` clause"),
        "timestamp" if column.may_be_null => Some("it is nullable"),
        "timestamp" if column.precision >= 3 => None,
        "timestamp" => Some("it would round expiry times"),
        "datetime" => Some("its meaning depends on the time zone"),
        _ => Some("it must hold a time"),
    });
    one("created_at", "timestamp(6)", &|column| match column.base.as_str() {
        "timestamp" => None,
        "datetime" => Some("its meaning depends on the time zone"),
        _ => Some("it must hold a time"),
    });
    let known = |name: &str| ["lock_name", "owner_id", "expires_at", "created_at"].contains(&name);
    for column in columns.iter().filter(|column| column.must_be_given && !known(&column.name)) {
        wrong.push(format!("`{}` is required and has no default", column.name));
    }
    wrong
}
