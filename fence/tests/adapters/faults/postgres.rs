//! PostgreSQL under unusual session settings.

use leasehold_fence::sql::{Dialect, Table, schema};
use leasehold_testkit::postgres::Postgres;
use tokio_postgres::{Client, NoTls};

use crate::faults::{assert_fails, holder};

const ODD: &str = "SET standard_conforming_strings = off; SET backslash_quote = off; SET quote_all_identifiers = on;
    SET default_transaction_isolation = serializable; SET transform_null_equals = on; SET array_nulls = off;
    SET DateStyle = 'German'; SET TimeZone = 'Asia/Tokyo'; SET IntervalStyle = iso_8601; SET bytea_output = escape;
    SET extra_float_digits = -14; SET plpgsql.variable_conflict = use_column";

fn install(table: &str, lock: &str) -> String {
    let marks = Table::new();
    schema::table(Dialect::Postgres, &marks)
        + &schema::triggers(Dialect::Postgres, &marks, table, lock).unwrap()
}

pub(crate) async fn session(server: &Postgres, settings: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await.unwrap();
    tokio::spawn(connection);
    client.batch_execute(settings).await.unwrap();
    client
}

async fn write(client: &Client, token: u64, statement: &str) -> Result<(), String> {
    let statements = format!("SET LOCAL leasehold.token = '{token}'; {statement}");
    client.batch_execute(&statements).await.map_err(|error| format!("{error:?}"))
}

async fn raise(client: &mut Client, lock: &str, token: u64) -> Result<(), String> {
    let entered = Table::new().enter(holder(lock, token), client.transaction().await.unwrap()).await;
    entered.map_err(|error| error.to_string())?.commit().await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn sessions_cannot_bypass_the_triggers_by_their_settings() {
    let server = Postgres::start().unwrap();
    let mut owner = session(
        &server,
        "CREATE PUBLICATION everything FOR ALL TABLES; CREATE SCHEMA other;
         CREATE TABLE other.leasehold_fence (name text PRIMARY KEY, exclusive_token int8, shared_token int8);
         CREATE TABLE stock (id int) PARTITION BY LIST (id)",
    )
    .await;
    // Installing twice is an upgrade.
    for _ in 0..2 {
        owner.batch_execute(&install("stock", "it's/{id}")).await.unwrap();
    }
    owner.batch_execute("CREATE TABLE part PARTITION OF stock DEFAULT").await.unwrap();
    raise(&mut owner, "it's/1", 34).await.unwrap();
    let mut admitted = Vec::new();
    for settings in [
        ODD,
        "SET search_path = other, public",
        "SET search_path = ''",
        "CREATE TEMP TABLE leasehold_fence (LIKE public.leasehold_fence INCLUDING ALL)",
        "SET session_replication_role = replica",
    ] {
        let client = session(&server, settings).await;
        let show = "SELECT string_agg(setting, ',' ORDER BY name) FROM pg_settings \
                    WHERE name IN ('search_path', 'DateStyle', 'TimeZone')";
        let before: String = client.query_one(show, &[]).await.unwrap().get(0);
        for table in ["public.stock", "public.part"] {
            let insert = format!("INSERT INTO {table} VALUES (1)");
            let (late, current) = (write(&client, 33, &insert).await, write(&client, 34, &insert).await);
            if !late.is_err_and(|error| error.contains("LH409")) || current.is_err() {
                admitted.push((settings, table));
            }
        }
        assert_eq!(client.query_one(show, &[]).await.unwrap().get::<_, String>(0), before);
    }
    assert_eq!(admitted, []);
}

#[tokio::test]
async fn a_row_has_the_same_lock_in_every_session() {
    let server = Postgres::start().unwrap();
    server
        .sql("CREATE TABLE slots (day date, at timestamptz, span interval, id bytea, size float8)")
        .unwrap();
    let install = install("slots", "größe/{day}/{at}/{span}/{id}/{size}");
    session(&server, &format!("{ODD}; SET client_encoding = latin1"))
        .await
        .batch_execute(&install)
        .await
        .unwrap();
    let mut client = session(&server, ODD).await;
    let lock = r"größe/2026-01-02/2026-01-02 03:00:00+00/1 day/\x41/1.25";
    raise(&mut client, lock, 34).await.unwrap();
    assert_fails(raise(&mut client, lock, 33).await, "has seen 34");
    let insert = "INSERT INTO slots VALUES ('2026-01-02', '2026-01-02 03:00+00', '1 day', 'A', 1.25)";
    assert_fails(write(&client, 33, insert).await, "LH409");
    write(&client, 34, insert).await.unwrap();

    // Under this collation `a` equals `A`, but they name two locks.
    let table = "CREATE COLLATION nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
                 CREATE TABLE words (word text COLLATE nocase); INSERT INTO words VALUES ('a')";
    client.batch_execute(&format!("{table}; {}", self::install("words", "{word}"))).await.unwrap();
    raise(&mut client, "A", 34).await.unwrap();
    assert_fails(write(&client, 33, "UPDATE words SET word = 'A'").await, "LH409");
}

#[tokio::test]
async fn a_mark_hidden_by_row_level_security_is_an_error() {
    let server = Postgres::start().unwrap();
    let mut owner = session(&server, &schema::table(Dialect::Postgres, &Table::new())).await;
    raise(&mut owner, "x", 34).await.unwrap();
    let mut tenant = session(
        &server,
        "CREATE ROLE tenant; GRANT ALL ON leasehold_fence TO tenant;
         ALTER TABLE leasehold_fence ADD owner name DEFAULT current_user, ENABLE ROW LEVEL SECURITY;
         CREATE POLICY own ON leasehold_fence USING (owner = current_user); SET ROLE tenant",
    )
    .await;
    for token in [33, 35] {
        assert_fails(
            raise(&mut tenant, "x", token).await,
            if token < 34 { "row-level security" } else { "failed" },
        );
    }
    raise(&mut tenant, "own", 1).await.unwrap();
}

#[tokio::test]
#[ignore = "long: needs logical replication"]
async fn a_subscriber_applies_changes_without_a_token() {
    let publisher = Postgres::builder().option("wal_level", "logical").start().unwrap();
    let subscriber = Postgres::start().unwrap();
    for server in [&publisher, &subscriber] {
        server
            .sql(&format!("CREATE TABLE stock (id int PRIMARY KEY); {}", install("stock", "{id}")))
            .unwrap();
    }
    let (source, target) = (session(&publisher, "").await, session(&subscriber, "").await);
    source.batch_execute("CREATE PUBLICATION everything FOR ALL TABLES").await.unwrap();
    let subscribe =
        format!("CREATE SUBSCRIPTION copy CONNECTION '{}' PUBLICATION everything", publisher.url());
    // The first row arrives by the initial copy, and the second as a change.
    write(&source, 34, "INSERT INTO stock VALUES (1)").await.unwrap();
    target.batch_execute(&subscribe).await.unwrap();
    let arrives = async |id: i32| {
        while target.query_opt("SELECT FROM stock WHERE id = $1", &[&id]).await.unwrap().is_none() {}
    };
    crate::faults::finishes(arrives(1)).await;
    write(&source, 34, "INSERT INTO stock VALUES (2)").await.unwrap();
    crate::faults::finishes(arrives(2)).await;
}
