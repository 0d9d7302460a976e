//! Listing many locks: the order of names, the rows that it reads, and the connection that it uses.

use leasehold_core::clock::BootClock;
use leasehold_core::{Engine, ListingHandle, Name, Query, Standing};
use leasehold_postgres::Postgres;
use leasehold_testkit::postgres::{Pooler, Postgres as Server};
use leasehold_testkit::time::Timers;
use sqlx::{Connection, PgConnection};

use crate::support::*;

const LOCKS: usize = 1500;
const ENGLISH: &str = "TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US'";
const ROWS_READ: &str = "SELECT sum(seq_tup_read) + sum(idx_tup_fetch) FROM pg_stat_user_tables";

/// A server whose database `shop` has locks with names that English sorts differently from their bytes. Returns the names too.
async fn shop(options: &str) -> (Server, Vec<String>) {
    let server = Server::start().unwrap();
    server.sql(&format!("CREATE DATABASE shop {options}")).unwrap();
    let engine = open(&in_shop(&server.url())).await;
    let mut names: Vec<_> =
        (0..LOCKS).map(|n| format!("{}{n}", ["a/", "B", "a-", "ä", "_"][n % 5])).collect();
    let claims: Vec<_> = (1..).zip(&names).map(|(id, name)| claim(name, id)).collect();
    for claims in claims.chunks(100) {
        assert!(engine.join(claims).await.iter().all(Result::is_ok));
    }
    names.sort_unstable();
    (server, names)
}

/// Like [`shop`], with so many further locks of another program that a listing of all is large. Their names sort last.
async fn large_shop(options: &str) -> (Server, Vec<String>) {
    let (server, names) = shop(options).await;
    let insert = "INSERT INTO distributed_locks SELECT 'ö/' || n, 'other', now() + '1 hour' FROM generate_series(1, 5000) n";
    server.sql_in("shop", insert).unwrap();
    (server, names)
}

fn in_shop(url: &str) -> String {
    let (address, options) = url.split_once('?').unwrap_or((url, ""));
    format!("{}/shop?{options}", address.rsplit_once('/').unwrap().0)
}

async fn list(engine: &Postgres, prefix: &str, handle: Option<&ListingHandle>) -> Vec<String> {
    let (mut query, mut names) = (Query { prefix: prefix.into(), after: None, limit: 50 }, Vec::new());
    loop {
        let page = engine.inspect(query.clone(), handle).await.unwrap();
        names.extend(page.queues.iter().map(|queue| queue.name.to_string()));
        let Some(next) = page.next else { return names };
        query.after = Some(next);
    }
}

/// How many rows of the database's tables have been read. A session reports its reads at the latest when it ends.
async fn rows_read(server: &Server) -> usize {
    until_query(server, CONNECTIONS, "0").await;
    server.sql_in("shop", ROWS_READ).unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_listing_reads_each_row_a_few_times() {
    // Only a collation that sorts by bytes lets a listing without a handle use the index.
    for (options, handle) in [("", None), (ENGLISH, Some(ListingHandle::new()))] {
        let (server, names) = shop(options).await;
        let (url, before) = (in_shop(&server.url()), rows_read(&server).await);
        assert_eq!(list(&open(&url).await, "", handle.as_ref()).await, names);
        let listed = rows_read(&server).await;
        assert!((LOCKS..8 * LOCKS).contains(&(listed - before)), "{} rows, {options}", listed - before);
        // Each engine also sweeps the tables when it opens, so only many reads of one lock can show what they cost.
        let engine = open(&url).await;
        for _ in 0..50 {
            let page = engine.inspect(Query::exactly(&Name::new("B").unwrap()), None).await.unwrap();
            assert_eq!((page.queues, page.next), (Vec::new(), Name::new("B").ok()));
        }
        drop(engine);
        assert!(rows_read(&server).await - listed < 2 * LOCKS);
    }
}

#[tokio::test]
async fn an_english_database_lists_in_byte_order_behind_a_pooler() {
    let (server, names) = shop(ENGLISH).await;
    let pooler = Pooler::before(&server).unwrap();
    let engine = open(&in_shop(&pooler.url())).await;
    for prefix in ["", "a", "a/1", "ä"] {
        let expected: Vec<_> = names.iter().filter(|name| name.starts_with(prefix)).cloned().collect();
        let handle = ListingHandle::new();
        let both = tokio::join!(list(&engine, prefix, None), list(&engine, prefix, Some(&handle)));
        assert_eq!(both, (expected.clone(), expected));
    }
}

#[tokio::test]
async fn only_a_listing_that_reads_many_rows_gets_its_own_connection() {
    // With an English collation, a listing reads the whole table for any prefix.
    for (options, prefix, connections) in [("", "B", "1"), ("", "", "2"), (ENGLISH, "B", "2")] {
        let (server, _) = large_shop(options).await;
        let engine = open_with_stopped_clock(&server).await;
        engine.inspect(Query::exactly(&Name::new("B1").unwrap()), None).await.unwrap();
        assert_eq!(server.sql(CONNECTIONS).unwrap(), "1");
        list(&engine, prefix, Some(&ListingHandle::new())).await;
        assert_eq!(server.sql(CONNECTIONS).unwrap(), connections, "{options} {prefix}");
        // The last statement of the listing has run on the newest connection.
        let newest = "SELECT query LIKE '%unnest%' FROM pg_stat_activity WHERE datname = 'shop' AND backend_type = 'client backend'
                       ORDER BY backend_start DESC LIMIT 1";
        assert!(connections == "1" || server.sql(newest).unwrap() == "t", "{options} {prefix}");
    }
}

#[tokio::test]
async fn a_listing_of_a_small_table_needs_no_second_connection() {
    for options in ["", ENGLISH] {
        let (server, names) = shop(options).await;
        let engine = open_with_stopped_clock(&server).await;
        assert_eq!(list(&engine, "", Some(&ListingHandle::new())).await, names);
        assert_eq!(server.sql(CONNECTIONS).unwrap(), "1", "{options}");
    }
}

/// The only engine of the server. For it, no statement is slow, and no connection is closed for being idle.
async fn open_with_stopped_clock(server: &Server) -> Postgres {
    until_query(server, CONNECTIONS, "0").await;
    try_open_in(&in_shop(&server.url()), leasehold_testkit::wakeups::frozen_clock()).await.unwrap()
}

/// A session pooler with two places. Further clients wait in its queue without a time limit.
fn small_pooler(server: &Server) -> Pooler {
    let settings = "pool_mode = session\ndefault_pool_size = 2\nquery_wait_timeout = 0\n\
                    ignore_startup_parameters = extra_float_digits";
    Pooler::with(server, settings).unwrap()
}

/// Occupies one of the pooler's places until the connection is dropped.
async fn take_place(pooler: &Pooler) -> PgConnection {
    let mut connection = PgConnection::connect(&in_shop(&pooler.url())).await.unwrap();
    sqlx::raw_sql("SELECT").execute(&mut connection).await.unwrap();
    connection
}

/// An engine whose timeouts are longer than any test.
async fn open_behind(pooler: &Pooler) -> Postgres {
    open(&format!("{}timeout=10m", in_shop(&pooler.url()))).await
}

/// Tries a lock after the test has ended the main connection. Requests can fail until both sides have noticed that.
async fn try_after_reconnecting(engine: &Postgres, name: &str) -> Standing {
    ask(async || engine.try_claim(&[claim(name, 9999)]).await.remove(0)).await
}

async fn first_name(engine: &Postgres) -> String {
    let page =
        within("the page", engine.inspect(Query { limit: 1, ..Query::default() }, None)).await.unwrap();
    page.queues[0].name.to_string()
}

#[tokio::test]
async fn a_listing_does_not_wait_for_a_place_in_a_full_pooler() {
    let (server, names) = large_shop("").await;
    let pooler = small_pooler(&server);
    let (engine, _other) = (open_behind(&pooler).await, take_place(&pooler).await);
    assert_eq!(first_name(&engine).await, names[0]);
}

#[tokio::test]
async fn an_engine_that_is_dropped_after_a_listing_frees_its_place_in_a_full_pooler() {
    let (server, _) = large_shop("").await;
    let pooler = small_pooler(&server);
    let (engine, _other) = (open_behind(&pooler).await, take_place(&pooler).await);
    first_name(&engine).await;
    drop(engine);
    within("the engine's place is free", take_place(&pooler)).await;
}

#[tokio::test]
async fn a_listing_does_not_take_the_main_connections_place_in_a_full_pooler() {
    let (server, names) = large_shop("").await;
    let pooler = small_pooler(&server);
    // This clock ends a listing's wait for its connection, but never closes an idle connection.
    let engine = try_open_in(&in_shop(&pooler.url()), Timers::UpTo(SECOND).on(BootClock)).await.unwrap();
    let mut other = take_place(&pooler).await;
    first_name(&engine).await;
    let end_main = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'shop' AND pid <> pg_backend_pid()";
    sqlx::raw_sql(end_main).execute(&mut other).await.unwrap();
    assert_eq!(try_after_reconnecting(&engine, &names[0]).await, BUSY);
}

#[tokio::test]
async fn the_connection_for_listings_does_not_keep_the_main_one_from_reconnecting() {
    let (server, names) = large_shop("").await;
    until_query(&server, CONNECTIONS, "0").await;
    server.sql_in("shop", &format!("CREATE USER app; {}", grants("app").concat())).unwrap();
    // With this clock, a connection is never closed for being idle.
    let engine = try_open_in(&in_shop(&server.url_of("app")), without_time_outs()).await.unwrap();
    until_query(&server, CONNECTIONS, "1").await;
    let main = server.sql("SELECT pid FROM pg_stat_activity WHERE usename = 'app'").unwrap();
    first_name(&engine).await;
    assert_eq!(server.sql(CONNECTIONS).unwrap(), "2");
    server.sql(&format!("ALTER USER app CONNECTION LIMIT 1; SELECT pg_terminate_backend({main})")).unwrap();
    until_query(&server, CONNECTIONS, "0").await;
    assert_eq!(try_after_reconnecting(&engine, &names[0]).await, BUSY);
}

#[tokio::test]
async fn a_role_that_cannot_read_pg_database_connects_and_lists_in_byte_order() {
    let (server, names) = shop(ENGLISH).await;
    let rights = format!("CREATE USER app; {}", grants("app").concat());
    server.sql_in("shop", &format!("{rights} REVOKE SELECT ON pg_database FROM PUBLIC")).unwrap();
    assert_eq!(list(&open(&in_shop(&server.url_of("app"))).await, "", None).await, names);
}
