//! What `leasehold schema` prints is taken by the database.

use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use rusqlite::Connection;

use crate::support::World;

/// The database takes what is printed for the locks, and then plain clients and leasehold lock in the same table.
fn taken(which: &str, url: &str, run: impl Fn(&str)) {
    let world = World::new();
    let printed = world.ran(&["schema", which]);
    assert_eq!((printed.code(), printed.err.as_str()), (0, ""));
    run(&printed.out);
    run(
        "INSERT INTO distributed_locks VALUES ('theirs', 'by-hand', TIMESTAMP '2037-01-01 00:00:00', TIMESTAMP '2026-01-01 00:00:00')",
    );
    let ran = |arguments: &[&str]| world.ran(&[&["--engine", url], arguments].concat());
    let shown = ran(&["show", "theirs"]);
    assert!(shown.out.contains("by-hand"), "{shown:?}");
    assert_eq!(ran(&["run", "--no-wait", "theirs", "--", "true"]).code(), 75);
    assert_eq!(ran(&["run", "--no-wait", "ours", "--", "true"]).code(), 0);
}

#[test]
#[ignore = "needs postgres"]
fn postgres_takes_the_tables_of_the_locks() {
    let server = Postgres::start().unwrap();
    taken("postgres", &server.url(), |sql| drop(server.sql(sql).unwrap()));
}

#[test]
#[ignore = "needs mysql"]
fn mysql_takes_the_tables_of_the_locks() {
    let server = MariaDb::start().unwrap();
    taken("mysql", &server.url(), |sql| drop(server.run(sql).unwrap()));
}

#[test]
fn the_fence_of_a_table_refuses_those_without_a_token() {
    let world = World::new();
    let arguments =
        ["schema", "fence", "--dialect", "sqlite", "--table", "stock", "--lock", "inventory/{id}"];
    let ended = world.ran(&arguments);
    assert_eq!((ended.code(), ended.err.as_str()), (0, ""));
    let database = Connection::open_in_memory().unwrap();
    database.execute_batch("CREATE TABLE stock (id INTEGER, amount INTEGER)").unwrap();
    database.execute_batch(&ended.out).unwrap();
    let refused = database.execute("INSERT INTO stock VALUES (42, 1)", ()).unwrap_err().to_string();
    assert!(refused.contains("leasehold_token"), "{refused}");
}

#[test]
fn what_cannot_be_meant_is_refused_with_what_to_write() {
    let world = World::new();
    for (arguments, words) in [
        (&["--dialect", "oracle"][..], "write postgres, mysql or sqlite"),
        (&["--dialect", "mysql", "--table", "a b", "--lock", "x"], "cannot be a table"),
        (&["--dialect", "mysql", "--table", "a", "--lock", "x{"], "braces"),
        (&["--dialect", "mysql", "--table", "a"], "--lock"),
        (&["--dialect", "sqlite", "--marks", "a;b"], "cannot be a table"),
    ] {
        let ended = world.ran(&[&["schema", "fence"], arguments].concat());
        assert_eq!((ended.code(), ended.out.as_str()), (64, ""), "{arguments:?}");
        assert!(ended.err.contains(words), "{arguments:?}: {}", ended.err);
    }
}
