//! Checks that `distributed_locks`, which another program may have created, has the definition that all its
//! users rely on.

use leasehold_core::{Error, ErrorKind, Result};
use mysql_async::Row;

use crate::error;
use crate::schema::owner_id::ID_END;
use crate::session::sql::{first_column, get};

const COLUMNS: &str = "
    SELECT LOWER(column_name), column_type, data_type, COALESCE(character_maximum_length, 0),
           COALESCE(datetime_precision, 0), is_nullable = 'NO' AND column_default IS NULL AND extra NOT LIKE '%auto_increment%',
           extra LIKE '%on update%', is_nullable = 'YES'
      FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = 'distributed_locks'";

const UNIQUE_KEY: &str = "
    SELECT COUNT(*) FROM (
        SELECT index_name FROM information_schema.statistics
         WHERE table_schema = DATABASE() AND table_name = 'distributed_locks' AND non_unique = 0
         GROUP BY index_name
        HAVING COUNT(*) = 1 AND LOWER(MAX(column_name)) = 'lock_name' AND MAX(sub_part) IS NULL
    ) k";

const INNODB: &str = "
    SELECT COUNT(*) FROM information_schema.tables
     WHERE table_schema = DATABASE() AND table_name = 'distributed_locks' AND engine = 'InnoDB'";

/// Finds those of the engine's own tables that are not InnoDB, and so have no transactions or row locks.
const OWN_NOT_INNODB: &str = "
    SELECT table_name FROM information_schema.tables
     WHERE table_schema = DATABASE() AND table_name IN ('leasehold_claim', 'leasehold_note') AND engine <> 'InnoDB'";

pub(super) const QUERIES: [&str; 4] = [COLUMNS, UNIQUE_KEY, INNODB, OWN_NOT_INNODB];

struct Column {
    name: String,
    /// The full type, as the server prints it, such as `varchar(100)`.
    kind: String,
    data_type: String,
    length: u64,
    precision: u64,
    is_required: bool,
    has_on_update: bool,
    is_nullable: bool,
}

/// Checks the results of [`QUERIES`]. Returns the maximum length of a lock name in bytes, or `None` if the table does not
/// exist.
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
    let mut problems = column_problems(&columns);
    if first_column::<u64>(&keyed).map_err(fail)? == [0] {
        problems.push("`lock_name` alone is not its primary key".to_owned());
    }
    if first_column::<u64>(&innodb).map_err(fail)? != [1] {
        problems.push("its engine is not InnoDB".to_owned());
    }
    if !problems.is_empty() {
        let message = format!(
            "the table `distributed_locks` has an incompatible definition and was not altered: {}; compare it with \
             the output of `leasehold schema mysql`, or use another database",
            problems.join("; ")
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
        data_type: get(row, 2)?,
        length: get(row, 3)?,
        precision: get(row, 4)?,
        is_required: get(row, 5)?,
        has_on_update: get(row, 6)?,
        is_nullable: get(row, 7)?,
    })
}

fn column_problems(columns: &[Column]) -> Vec<String> {
    let mut problems = Vec::new();
    let mut expect = |name: &str, wants: &str, judge: &dyn Fn(&Column) -> Option<&'static str>| match columns
        .iter()
        .find(|column| column.name == name)
    {
        None => problems.push(format!("there is no column `{name}` ({wants})")),
        Some(column) => {
            if let Some(why) = judge(column) {
                problems.push(format!("`{name}` is {}, expected {wants}: {why}", column.kind));
            }
        }
    };
    expect("lock_name", "varbinary(255)", &|column| match column.data_type.as_str() {
        "varbinary" => None,
        "varchar" | "char" | "text" => Some("text comparison ignores trailing spaces or case"),
        _ => Some("names are byte strings"),
    });
    expect("owner_id", "varchar(255)", &|column| match column.data_type.as_str() {
        "varchar" | "varbinary" if column.length >= ID_END as u64 => None,
        "varchar" | "varbinary" => Some("owners need 42 characters"),
        _ => Some("owners are text"),
    });
    expect("expires_at", "timestamp(6) not null", &|column| match column.data_type.as_str() {
        _ if column.has_on_update => Some("it has an `ON UPDATE` clause"),
        "timestamp" if column.is_nullable => Some("it is nullable"),
        "timestamp" if column.precision >= 3 => None,
        "timestamp" => Some("it would round expiry times"),
        "datetime" => Some("its meaning depends on the time zone"),
        _ => Some("it must hold a time"),
    });
    expect("created_at", "timestamp(6)", &|column| match column.data_type.as_str() {
        "timestamp" => None,
        "datetime" => Some("its meaning depends on the time zone"),
        _ => Some("it must hold a time"),
    });
    let known = |name: &str| ["lock_name", "owner_id", "expires_at", "created_at"].contains(&name);
    for column in columns.iter().filter(|column| column.is_required && !known(&column.name)) {
        problems.push(format!("`{}` is required and has no default", column.name));
    }
    problems
}
