//! SQL that creates the table of marks, and triggers that refuse unfenced writes.

use leasehold_core::Result;

use super::dialect::{hex, identifier};
use super::{Dialect, Table};
use crate::error::invalid;

/// The function from which SQLite's triggers get the token. Each connection must define it.
#[cfg(feature = "rusqlite")]
pub(super) const SQLITE_FUNCTION: &str = "leasehold_token";

const POSTGRES: &str = include_str!("triggers/postgres.sql");
const MYSQL: &str = include_str!("triggers/mysql.sql");
const SQLITE: &str = include_str!("triggers/sqlite.sql");

/// The longest table name that fits between `leasehold_fence_` and `_raise` or `_update`. PostgreSQL truncates names to
/// 63 bytes, so two tables could share a function. MySQL refuses names over 64 characters.
const TABLE_MAX: usize = 41;

/// Returns the statement that creates the table of marks if it does not exist.
pub fn table(dialect: Dialect, table: &Table) -> String {
    let (name, rest) = match dialect {
        // `VARBINARY` makes MySQL compare lock names byte by byte, including trailing spaces.
        Dialect::MySql => ("VARBINARY(255)", " ENGINE=InnoDB"),
        Dialect::Postgres | Dialect::Sqlite => ("TEXT", ""),
    };
    format!(
        "CREATE TABLE IF NOT EXISTS {} (\n  name {name} NOT NULL PRIMARY KEY,\n  \
         exclusive_token BIGINT NOT NULL DEFAULT 0,\n  shared_token BIGINT NOT NULL DEFAULT 0\n){rest};\n",
        table.name()
    )
}

/// Returns a PostgreSQL statement that revokes access to a new table of marks from the roles that run web requests, such as
/// Supabase's `anon`. Default privileges may have granted those roles everything. The statement leaves a table that already has
/// marks unchanged.
pub fn revoke_web_roles(table: &Table) -> String {
    include_str!("revoke_web_roles.sql").replace("{marks}", table.name())
}

/// Returns SQL that creates triggers on `table`. A connection can then write a row only after it has declared a token
/// that is not stale. `lock` names the lock that protects a row, with columns in braces: `inventory/{id}`.
///
/// A comment in the returned SQL says how to declare a token; for rusqlite, use [`declare`](super::declare). The
/// triggers and their routines are created in the table's schema: `shop.leasehold_fence_stock_raise` raises the mark of
/// a lock on `shop.stock`.
///
/// See [session settings](super#session-settings) for what a writer's session can change. Running the SQL again replaces the
/// triggers and keeps the marks. On MySQL, stop all writers while it runs. On the other databases, run it in one transaction.
///
/// # Errors
/// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for unmatched braces, and for a name that is not a plain
/// identifier, that the database would truncate, or that it would look up in another schema.
pub fn triggers(dialect: Dialect, marks: &Table, table: &str, lock: &str) -> Result<String> {
    identifier("table", table, 2)?;
    let (schema, name) = table.split_at(table.find('.').map_or(0, |dot| dot + 1));
    if dialect != Dialect::Sqlite && name.len() > TABLE_MAX {
        let why = format!(
            "triggers are named after their table, and `{name}` is longer than the {TABLE_MAX} characters that fit; \
             generate the triggers of `{schema}short`, and replace `ON {schema}short` with `ON {table}` in their SQL"
        );
        return Err(invalid("table", why));
    }
    reachable(dialect, marks.name(), schema)?;
    let pattern = Pattern::parse(lock)?;
    let template = match dialect {
        Dialect::Postgres => POSTGRES,
        Dialect::MySql => MYSQL,
        Dialect::Sqlite => SQLITE,
    };
    Ok(template
        .replace("{old_lock}", &pattern.expression(dialect, "OLD"))
        .replace("{new_lock}", &pattern.expression(dialect, "NEW"))
        .replace("{trigger}", &format!("{schema}leasehold_fence_{name}"))
        .replace("{marks}", marks.name())
        .replace("{table}", table))
}

/// Checks that triggers in this schema (`shop.`, or empty) would write to the intended table of marks.
fn reachable(dialect: Dialect, marks: &str, schema: &str) -> Result<()> {
    match (dialect, marks.split_once('.')) {
        (Dialect::Sqlite, Some((_, name))) => {
            let why = format!(
                "a SQLite trigger can write only to tables in its own file, and cannot name a schema as in `{marks}`; \
                 write `{name}`"
            );
            Err(invalid("marks", why))
        }
        // A connection to another database would resolve the same name to another table.
        (Dialect::MySql, None) if !schema.is_empty() => {
            let why = format!(
                "triggers look for the marks `{marks}` in the database of their table; \
                 write `{schema}{marks}`, or name the database that has them"
            );
            Err(invalid("marks", why))
        }
        _ => Ok(()),
    }
}

/// A lock name with column placeholders.
struct Pattern<'a> {
    parts: Vec<Part<'a>>,
}

enum Part<'a> {
    Text(&'a str),
    Column(&'a str),
}

impl<'a> Pattern<'a> {
    fn parse(lock: &'a str) -> Result<Self> {
        let unmatched =
            || invalid("lock", format!("the braces in `{lock}` do not match; write `inventory/{{id}}`"));
        let mut parts = Vec::new();
        let mut rest = lock;
        while let Some((text, after)) = rest.split_once('{') {
            let (column, after) = after.split_once('}').ok_or_else(unmatched)?;
            identifier("column", column, 1)?;
            parts.extend([Part::Text(text), Part::Column(column)]);
            rest = after;
        }
        parts.push(Part::Text(rest));
        let texts =
            parts.iter().filter_map(|part| if let Part::Text(text) = part { Some(*text) } else { None });
        if texts.clone().any(|text| text.contains('}')) {
            return Err(unmatched());
        }
        if let Some(bad) = texts.flat_map(str::chars).find(|c| c.is_control() || matches!(c, '\\' | '$')) {
            return Err(invalid("lock", format!("a lock's name in a trigger cannot contain {bad:?}")));
        }
        parts.retain(|part| !matches!(part, Part::Text("")));
        if parts.is_empty() {
            return Err(invalid("lock", "the lock's name is empty; write something like `inventory/{id}`"));
        }
        Ok(Self { parts })
    }

    /// The SQL expression for this row's lock name.
    fn expression(&self, dialect: Dialect, row: &str) -> String {
        let parts: Vec<String> = self
            .parts
            .iter()
            .map(|part| match (part, dialect) {
                // Text that is not ASCII is written in hexadecimal, so that the character set of the session that installs the
                // triggers has no effect.
                (Part::Text(text), Dialect::MySql) if !text.is_ascii() => {
                    format!("_utf8mb4 x'{}'", hex(text))
                }
                (Part::Text(text), Dialect::Postgres) if !text.is_ascii() => {
                    format!("convert_from(decode('{}', 'hex'), 'UTF8')", hex(text))
                }
                (Part::Text(text), _) => format!("'{}'", text.replace('\'', "''")),
                (Part::Column(column), Dialect::MySql) => {
                    format!("CAST({row}.{column} AS CHAR CHARACTER SET utf8mb4)")
                }
                (Part::Column(column), _) => format!("CAST({row}.{column} AS TEXT)"),
            })
            .collect();
        match dialect {
            Dialect::MySql => format!("CONCAT({})", parts.join(", ")),
            _ => parts.join(" || "),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_written_as_an_expression_of_the_row() {
        let pattern = Pattern::parse("it's/{id}/{size}").unwrap();
        assert_eq!(
            pattern.expression(Dialect::Postgres, "NEW"),
            "'it''s/' || CAST(NEW.id AS TEXT) || '/' || CAST(NEW.size AS TEXT)"
        );
        assert_eq!(
            pattern.expression(Dialect::MySql, "OLD"),
            "CONCAT('it''s/', CAST(OLD.id AS CHAR CHARACTER SET utf8mb4), '/', CAST(OLD.size AS CHAR CHARACTER SET utf8mb4))"
        );
        assert_eq!(
            Pattern::parse("é").unwrap().expression(Dialect::MySql, "NEW"),
            "CONCAT(_utf8mb4 x'c3a9')"
        );
        for bad in ["", "a{", "a}", "{a b}", "{}", "a{b}}", "a\\b", "$$"] {
            assert!(Pattern::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn nothing_is_left_open_in_a_template() {
        for dialect in Dialect::ALL {
            let sql = triggers(dialect, &Table::new(), "stock", "inventory/{id}").unwrap();
            assert!(!sql.contains('{') && sql.contains("ON stock"), "{sql}");
            triggers(dialect, &Table::new(), "stock; DROP", "x").unwrap_err();
        }
    }

    #[test]
    fn what_the_database_would_take_for_something_else_is_refused() {
        let refused = |dialect, marks: &str, table: &str, words: &str| {
            let marks = Table::named(marks).unwrap();
            let error = triggers(dialect, &marks, table, "x").unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        };
        refused(Dialect::Sqlite, "main.fence", "stock", "write `fence`");
        refused(Dialect::MySql, "fence", "shop.stock", "write `shop.fence`");

        let fits = "a".repeat(41);
        for dialect in [Dialect::Postgres, Dialect::MySql] {
            refused(dialect, "shop.fence", &format!("shop.{fits}a"), "the triggers of `shop.short`");
            triggers(dialect, &Table::named("shop.fence").unwrap(), &format!("shop.{fits}"), "x").unwrap();
        }
        triggers(Dialect::Sqlite, &Table::new(), &format!("main.{fits}a"), "x").unwrap();
    }
}
