//! MariaDB and MySQL under unusual session settings.

use leasehold_fence::sql::{Dialect, Table, schema};
use leasehold_testkit::mariadb::{Flavour, MariaDb};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, TxOpts};

use crate::faults::{assert_fails, holder};

fn profiles() -> Vec<&'static str> {
    let mut profiles = vec![
        "sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES,HIGH_NOT_PRECEDENCE,PAD_CHAR_TO_FULL_LENGTH'",
        "sql_mode = '', sql_safe_updates = 1, sql_select_limit = 0, sql_auto_is_null = 1, autocommit = 0",
        "character_set_connection = latin1, default_storage_engine = MyISAM",
        "collation_connection = utf8mb4_turkish_ci",
    ];
    if Flavour::chosen().unwrap() == Flavour::MariaDb {
        profiles.push("sql_mode = 'ORACLE,EMPTY_STRING_IS_NULL'");
    }
    profiles
}

async fn raise(connection: &mut Conn, lock: &str, token: u64) -> Result<(), String> {
    let tx = connection.start_transaction(TxOpts::new()).await.unwrap();
    let entered = Table::new().enter(holder(lock, token), tx).await.map_err(|error| error.to_string())?;
    entered.commit().await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn every_session_raises_the_same_marks() {
    let server = MariaDb::start().unwrap();
    let mut plain = Conn::from_url(server.url()).await.unwrap();
    for (profile, found_rows) in
        profiles().into_iter().flat_map(|profile| [(profile, false), (profile, true)])
    {
        let mut odd =
            Conn::from_url(format!("{}?client_found_rows={found_rows}", server.url())).await.unwrap();
        odd.query_drop(format!("SET {profile}")).await.unwrap();
        odd.query_drop("DROP TABLE IF EXISTS leasehold_fence").await.unwrap();
        odd.query_drop(schema::table(Dialect::MySql, &Table::new())).await.unwrap();
        assert!(server.run("SHOW CREATE TABLE leasehold_fence").unwrap().contains("InnoDB"));
        // Falling tokens show that no two of these names share a mark.
        for (token, lock) in (2..40).rev().zip(["a", "A", "a ", "ä", "ł", "😀", r"it's\", &"x".repeat(255)])
        {
            raise(&mut plain, lock, token).await.unwrap();
            assert_fails(raise(&mut odd, lock, token - 1).await, &format!("has seen {token}"));
            raise(&mut odd, lock, token).await.unwrap();
        }
    }
}

#[test]
fn triggers_do_not_depend_on_the_session_that_installs_or_fires_them() {
    let server = MariaDb::start().unwrap();
    server.run(&schema::table(Dialect::MySql, &Table::new())).unwrap();
    server.run("CREATE TABLE stock (id CHAR(9) COLLATE latin1_german2_ci, note TEXT)").unwrap();
    let triggers = schema::triggers(Dialect::MySql, &Table::new(), "stock", "it's/{id}/{note}").unwrap();
    let mut failed = Vec::new();
    for profile in profiles() {
        let install = format!(
            "SET {profile}; SET @mode = @@sql_mode;\n{triggers}\nSELECT @mode <=> @@sql_mode LIMIT 1"
        );
        if let Err(error) = server.run(&install).map(|mode_kept| assert_eq!(mode_kept, "1")) {
            failed.push((profile, error.to_string()));
            continue;
        }
        server.run("CALL leasehold_fence_stock_raise('it''s/a/b', 34)").unwrap();
        let insert = |token: u64, note: &str| {
            let insert = format!("INSERT INTO stock VALUES ('a', '{note}'); COMMIT");
            format!("{:?}", server.run(&format!("SET {profile}, @leasehold_token = {token}; {insert}")))
        };
        for (token, note, words) in
            [(34, "b", "Ok"), (33, "b", "LH409"), (33, "B", "Ok"), (34, &"x".repeat(300), "255 bytes")]
        {
            let result = insert(token, note);
            if !result.contains(words) {
                failed.push((profile, format!("expected {words}: {result}")));
            }
        }
    }
    assert_eq!(failed, []);
}
