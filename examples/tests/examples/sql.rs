//! Runs the SQL of docs/fencing.md, and its program, against PostgreSQL.

use leasehold::TOKEN_END;
use leasehold_fence::sql::{Dialect, Table, schema};
use leasehold_testkit::postgres::Postgres;

use crate::guides::run;
use crate::markdown::{Block, blocks};
use crate::page;

const PAGE: &str = "docs/fencing.md";

/// The page's SQL: the stock, and a transaction that sells one item.
fn sql_blocks() -> [String; 2] {
    let sql = blocks(&page(PAGE)).into_iter().filter(|block| block.language == "sql");
    sql.map(|block| block.code).collect::<Vec<_>>().try_into().expect("these tests run two blocks")
}

/// Whether this is the program that needs a database.
pub(crate) fn is_the_shop(page: &str, block: &Block) -> bool {
    page == PAGE && block.code.contains("DATABASE_URL")
}

/// A server that is set up as the page says.
fn shop() -> Postgres {
    let server = Postgres::start().unwrap();
    server.sql(&schema::table(Dialect::Postgres, &Table::new())).unwrap();
    server.sql(&sql_blocks()[0]).unwrap();
    server
}

fn quantity(server: &Postgres) -> String {
    server.sql("SELECT quantity FROM stock WHERE id = 42").unwrap()
}

/// Makes every token stale.
fn raise_the_mark(server: &Postgres) {
    server.sql(&format!("UPDATE leasehold_fence SET exclusive_token = {}", TOKEN_END - 1)).unwrap();
}

#[test]
fn the_program_sells_one_item_unless_its_token_is_stale() {
    let server = shop();
    let programs: Vec<_> = blocks(&page(PAGE)).into_iter().filter(|block| is_the_shop(PAGE, block)).collect();
    let [program] = &programs[..] else { panic!("this test runs one program") };
    let sell = || run(PAGE, program, &[("DATABASE_URL", &server.url())]);

    let sold = sell();
    assert!(sold.status.success(), "{sold:?}");
    assert_eq!(quantity(&server), "9");

    raise_the_mark(&server);
    let refused = sell();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("Stale"), "{refused:?}");
    assert_eq!(quantity(&server), "9");
}

#[test]
fn the_transaction_of_the_fencing_page_passes_the_triggers_unless_its_token_is_stale() {
    let server = shop();
    let triggers = schema::triggers(Dialect::Postgres, &Table::new(), "stock", "inventory/{id}").unwrap();
    server.sql(&triggers).unwrap();
    let [_, transaction] = sql_blocks();

    server.sql(&transaction).unwrap();
    assert_eq!(quantity(&server), "9");

    raise_the_mark(&server);
    let refused = server.sql(&transaction).unwrap_err();
    assert!(refused.to_string().contains("token 34 is stale"), "{refused}");
    assert_eq!(quantity(&server), "9");
}
