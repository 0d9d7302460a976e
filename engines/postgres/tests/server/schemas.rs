//! Several sets of tables in one database, and the option `schema`.

use leasehold_core::{Engine, ErrorKind};
use leasehold_testkit::postgres::{Pooler, Postgres as Server};

use crate::support::*;

/// The schemas that have lock tables.
const SETS: &str = "SELECT string_agg(schemaname, ' ' ORDER BY schemaname) FROM pg_tables WHERE tablename = 'leasehold_claim'";

#[tokio::test]
async fn tables_in_another_schema_are_used_only_when_named() {
    let server = Server::start().unwrap();
    server.sql(WEB_AND_CRON).unwrap();
    let web = open(&server.url_of("web")).await;
    assert_eq!(web.info().warnings, [""; 0]);
    token(&web.join_one(claim("job", 1)).await);

    let refusal = refused(&server.url_of("cron")).await;
    for words in ["has lock tables in `web`", "`schema=web`", "`schema=cron`"] {
        assert_says(&refusal, words);
    }
    assert_eq!(server.sql(SETS).unwrap(), "web");

    // Once a second set exists, the plain URL finds it.
    drop(open(&format!("{}?schema=cron", server.url_of("cron"))).await);
    let cron = open(&server.url_of("cron")).await;
    let warning = cron.info().warnings.concat();
    for words in ["schema `cron`", "another set in `web`", "`schema=NAME`"] {
        assert_says(&warning, words);
    }
    token(&cron.join_one(claim("job", 2)).await);

    let named = format!("{}?schema=web", server.url_of("cron"));
    assert_says(&refused(&named).await, "grant USAGE");
    server
        .sql(&format!(
            "GRANT USAGE ON SCHEMA web TO cron; SET search_path = web; {}",
            grants("cron").concat()
        ))
        .unwrap();
    let cron = open(&named).await;
    assert_eq!(cron.info().warnings, [""; 0]);
    assert_eq!(ahead(&cron.join_one(claim("job", 3)).await), 1);
    assert_eq!(ahead(&cron.look(&key("job", 3)).await), 1);
}

#[tokio::test]
async fn every_way_to_name_a_search_path_creates_a_second_set() {
    let server = Server::start().unwrap();
    server
        .sql("CREATE SCHEMA a; CREATE SCHEMA b; CREATE SCHEMA c; CREATE SCHEMA d; CREATE SCHEMA e")
        .unwrap();
    for option in [
        "schema=a",
        "search_path=b",
        "currentSchema=c",
        "options=-c%20search_path%3Dd",
        "options=--search-path%3De",
    ] {
        drop(open(&format!("{}?{option}", server.url())).await);
    }
    assert_says(&refused(&format!("{}?options=-cjit%3Doff", server.url())).await, "no second set");
    assert_eq!(server.sql(SETS).unwrap(), "a b c d e");
}

#[tokio::test]
async fn an_orms_url_creates_no_set_beside_the_schema_leasehold() {
    let server = Server::start().unwrap();
    server.sql("CREATE USER app SUPERUSER; CREATE SCHEMA shop; CREATE SCHEMA tenant").unwrap();
    let url = |option| format!("{}?{option}", server.url_of("app"));
    drop(open(&url("schema=leasehold")).await);
    let of_orms = ["schema=public", "currentSchema=shop", "search_path=shop", "options=-csearch_path%3Dshop"];
    for option in of_orms {
        let refusal = refused(&url(option)).await;
        for words in ["no second set", "`schema=leasehold`", "`SET search_path = "] {
            assert_says(&refusal, words);
        }
    }
    drop(open(&url("search_path=shop,leasehold")).await);
    drop(open(&url("schema=tenant")).await);
    assert_eq!(server.sql(SETS).unwrap(), "leasehold tenant");

    for schema in ["public", "shop"] {
        server.sql(&format!("SET search_path = {schema};\n{}", leasehold_postgres::SCHEMA)).unwrap();
    }
    for (option, id) in of_orms.into_iter().zip(1..) {
        token(&open(&url(option)).await.join_one(claim(&format!("m{id}"), id)).await);
    }
}

#[tokio::test]
async fn concurrent_first_starts_create_one_set() {
    let server = Server::start().unwrap();
    server.sql(WEB_AND_CRON).unwrap();
    let urls = ["web", "cron"].map(|user| server.url_of(user) + "?timeout=1m");
    // All clients have found the database empty before any of them can create tables.
    let gate = open_transaction(&server, "SELECT pg_advisory_xact_lock(7810774602817235316)").await;
    let starts = futures_util::future::join_all(urls.iter().cycle().take(4).map(|url| try_open(url)));
    let (opened, ()) = tokio::join!(starts, async {
        until_query(&server, "SELECT count(*) FROM pg_locks WHERE NOT granted", "4").await;
        drop(gate);
    });
    let winner = server.sql(SETS).unwrap();
    let expected = ["web", "cron", "web", "cron"].map(|user| user == winner);
    assert_eq!(opened.iter().map(Result::is_ok).collect::<Vec<_>>(), expected, "{winner}");
    assert!(expected.contains(&true), "{winner}");
}

#[tokio::test]
async fn the_script_creates_a_second_set_only_on_the_sessions_own_search_path() {
    let server = Server::start().unwrap();
    drop(open(&format!("{}?schema=locks", server.url())).await);
    let refusal = server.sql(leasehold_postgres::SCHEMA).unwrap_err().to_string();
    assert_says(&refusal, "set `search_path=locks`");
    for (schema, sets) in [("locks", "locks"), ("public", "locks public")] {
        server.sql(&format!("SET search_path = {schema};\n{}", leasehold_postgres::SCHEMA)).unwrap();
        assert_eq!(server.sql(SETS).unwrap(), sets);
    }
}

#[tokio::test]
async fn only_a_running_client_recreates_its_lost_tables_beside_another_set() {
    let server = Server::start().unwrap();
    let running = open(&server.url()).await;
    server.sql("CREATE SCHEMA other").unwrap();
    drop(open(&format!("{}?schema=other", server.url())).await);
    // The sequence and the functions remain, as they do if the application has answered a loss by naming a schema.
    server.sql("DROP TABLE distributed_locks, leasehold_claim, leasehold_schema").unwrap();
    assert_says(&refused(&server.url()).await, "`schema=public`");
    until("the tables are recreated", async || {
        drop(running.try_join(claim("m", 1)).await);
        server.sql(SETS).unwrap() == "other public"
    })
    .await;
}

#[tokio::test]
async fn a_named_schema_works_behind_a_pooler_without_leaking_settings() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    server.sql(r#"CREATE SCHEMA "A'b""c\, d""#).unwrap();
    let option = "?schema=A%27b%22c%5C%2C%20d";
    let pooler = Pooler::with(&server, "default_pool_size = 1").unwrap();
    let pooled = open(&(pooler.url() + option)).await;
    token(&pooled.join_one(claim("m", 1)).await);
    assert_eq!(ahead(&open(&(server.url() + option)).await.join_one(claim("m", 2)).await), 1);
    assert_eq!(pooled.names("", 10).await, ["m"]);
    assert_eq!(server.sql("SELECT count(*) FROM public.distributed_locks").unwrap(), "0");

    let (client, connection) = tokio_postgres::connect(&pooler.url(), tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    // PgBouncer sets the last two itself, for each client.
    let left = "SELECT string_agg(name, ', ') FROM pg_settings
                 WHERE source = 'session' AND setting <> reset_val AND name NOT IN ('application_name', 'client_encoding')";
    assert_eq!(client.query_typed_one(left, &[]).await.unwrap().get::<_, Option<&str>>(0), None);

    // A `search_path` that another client leaves in the pooled session must not redirect the engine to other tables.
    let default = open(&pooler.url()).await;
    client.batch_execute(r#"SET search_path = "A'b""c\, d""#).await.unwrap();
    token(&default.join_one(claim("n", 3)).await);
    assert_eq!(default.names("", 10).await, ["n"]);
    assert_eq!(server.sql("SELECT lock_name FROM public.distributed_locks").unwrap(), "n");
}

#[tokio::test]
async fn an_invalid_schema_name_is_refused_before_connecting() {
    for name in ["", "a%00b", &"s".repeat(64)] {
        let error = try_open(&format!("postgres://me@%2Fnowhere/db?schema={name}")).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert_says(&error.to_string(), "1 to 63 bytes");
    }
}

#[tokio::test]
async fn moved_tables_keep_their_locks() {
    let server = Server::start().unwrap();
    server.sql("CREATE SCHEMA old; ALTER ROLE leasehold SET search_path = old").unwrap();
    token(&open(&server.url()).await.join_one(claim("m", 1)).await);
    let rename = "ALTER SCHEMA old RENAME TO new; ALTER TABLE new.distributed_locks SET SCHEMA public;
                  ALTER ROLE leasehold SET search_path = new, public";
    server.sql(rename).unwrap();
    let engine = open(&server.url()).await;
    assert_eq!(ahead(&engine.join_one(claim("m", 2)).await), 1);
    assert_eq!(engine.names("", 10).await, ["m"]);
}

#[tokio::test]
async fn a_missing_schema_is_created_unless_that_would_split_the_locks() {
    let server = Server::start().unwrap();
    server.sql("CREATE USER clerk; CREATE USER app SUPERUSER").unwrap();
    let url = |user, schema| format!("{}?schema={schema}", server.url_of(user));
    assert_says(&refused(&url("clerk", "leasehold")).await, "`CREATE SCHEMA leasehold AUTHORIZATION clerk`");
    let own = url("app", "leasehold");
    for (engine, id) in futures_util::future::join_all((0..6).map(|_| open(&own))).await.iter().zip(1..) {
        assert_eq!(engine.info().warnings, [""; 0]);
        token(&engine.join_one(claim(&format!("m{id}"), id)).await);
    }
    assert_says(&refused(&url("app", "leashold")).await, "has lock tables in `leasehold`");
    assert_eq!(server.sql("SELECT to_regnamespace('leashold') IS NULL").unwrap(), "t");
    assert_says(&refused(&server.url_of("app")).await, "`schema=leasehold`");
    server.sql(&format!("SET search_path = public;\n{}", leasehold_postgres::SCHEMA)).unwrap();
    for (url, other) in [(server.url_of("app"), "leasehold"), (own, "public")] {
        let warning = open(&url).await.info().warnings.concat();
        assert_says(&warning, "exclusion at risk");
        assert_says(&warning, &format!("another set in `{other}`"));
    }
}

#[tokio::test]
async fn the_documented_script_moves_the_tables_to_another_schema() {
    let server = Server::start().unwrap();
    server.sql("CREATE USER app SUPERUSER; CREATE TABLE alembic_version ()").unwrap();
    let warns = async |engine: &leasehold_postgres::Postgres| {
        engine
            .examine()
            .await
            .unwrap()
            .iter()
            .filter_map(|found| found.warning())
            .any(|text| text.contains("`alembic_version`"))
    };
    let old = open(&server.url_of("app")).await;
    token(&old.join_one(claim("m", 1)).await);
    assert!(warns(&old).await);
    let page =
        include_str!("../../../../docs/engines/postgres.md").split_once("# Moving the tables").unwrap().1;
    server.sql(page.split("```").nth(1).unwrap().strip_prefix("sql").unwrap()).unwrap();
    assert_says(&old.try_join(claim("m", 2)).await.unwrap_err().to_string(), "were moved");
    let new = open(&format!("{}?schema=leasehold", server.url_of("app"))).await;
    assert_eq!(ahead(&new.join_one(claim("m", 3)).await), 1);
    token(&new.join_one(claim("n", 4)).await);
    assert!(!warns(&new).await);
}
