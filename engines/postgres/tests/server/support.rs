//! Helpers that open engines and clients on a test server, and that observe or disturb that server.

use leasehold_core::engine::Refusal;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, Engine, Standing};
use leasehold_postgres::{Config, Postgres};
use leasehold_testkit::postgres::Postgres as Server;
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Connection};

pub(crate) use leasehold_testkit::events::*;
pub(crate) use leasehold_testkit::requests::*;

leasehold_testkit::engine_helpers!(Postgres, Isolated);

/// Hides the machine's `PG*` variables and home directory from a URL.
pub(crate) fn isolated(url: EngineUrl) -> EngineUrl {
    url.with_variables([("", ""); 0])
}

struct Isolated;

impl Isolated {
    fn from_url(url: EngineUrl) -> leasehold_core::Result<Config> {
        Config::from_url(isolated(url))
    }
}

/// The number of leasehold's connections.
pub(crate) const CONNECTIONS: &str =
    "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold'";

/// The `GRANT` statements that the schema script's header lists, for `user`.
pub(crate) fn grants(user: &str) -> Vec<String> {
    let grants = leasehold_postgres::SCHEMA.lines().filter_map(|line| line.strip_prefix("--   GRANT"));
    grants.map(|rest| format!("GRANT{rest}").replace("USER", user)).collect()
}

/// A dump of schema 104, with locks in it.
pub(crate) const RELEASED: &str = include_str!("../../../../dev/compat/fixtures/postgres/dump.sql");

/// Two roles with schemas of their own, which the default `search_path` selects.
pub(crate) const WEB_AND_CRON: &str =
    "CREATE USER web; CREATE SCHEMA AUTHORIZATION web; CREATE USER cron; CREATE SCHEMA AUTHORIZATION cron";

#[track_caller]
pub(crate) fn assert_says(message: &str, words: &str) {
    assert!(message.contains(words), "`{words}` is missing from: {message}");
}

/// Installs a trigger that runs the statement `body` before each `change` of a row of `distributed_locks`. `change` is a
/// trigger event, such as `INSERT` or `INSERT OR DELETE`.
pub(crate) fn before_each(change: &str, server: &Server, body: &str) {
    let trigger = format!(
        "CREATE FUNCTION meddle() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$;
         CREATE TRIGGER meddle BEFORE {change} ON distributed_locks FOR EACH ROW EXECUTE FUNCTION meddle()"
    );
    server.sql(&trigger).unwrap();
}

/// Waits until `query` returns `expected`.
pub(crate) async fn until_query(server: &Server, query: &str, expected: &str) {
    until(&format!("`{query}` returns {expected}"), async || server.sql(query).unwrap() == expected).await;
}

pub(crate) const BUSY: Standing = Standing::Refused(Refusal::Busy);

pub(crate) async fn try_one(engine: &Postgres, claim: Claim) -> Standing {
    engine.try_claim(&[claim]).await.remove(0).unwrap()
}

/// Runs statements in a transaction that stays open until the connection is dropped.
pub(crate) async fn open_transaction(server: &Server, statements: &str) -> PgConnection {
    let mut connection = PgConnection::connect(&server.url()).await.unwrap();
    sqlx::raw_sql(AssertSqlSafe(format!("BEGIN; {statements}"))).execute(&mut connection).await.unwrap();
    connection
}

/// How many statements the engines have executed, on a server with `log_statement = all`. The test's own statements are not
/// counted, because they are not prepared.
pub(crate) fn executed(server: &Server) -> usize {
    server.log().matches("LOG:  execute ").count()
}

pub(crate) const COMMITTING: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// With `stall`, makes each durable commit wait for a standby that does not exist. Without it, lets commits proceed again.
pub(crate) fn stall_commits(server: &Server, stall: bool) {
    let standby = if stall { "missing" } else { "" };
    server.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{standby}'")).unwrap();
    server.sql("SELECT pg_reload_conf()").unwrap();
}

/// Waits until [`stall_commits`] has taken effect, which happens once the checkpointer has read the setting. It commits
/// until one commit hangs.
pub(crate) async fn until_commits_stall(server: &Server) {
    let url = server.url();
    let probe = tokio::spawn(async move {
        let mut connection = PgConnection::connect(&url).await.unwrap();
        while sqlx::raw_sql("SELECT pg_logical_emit_message(true, '', '')")
            .execute(&mut connection)
            .await
            .is_ok()
        {}
    });
    until_query(server, COMMITTING, "1").await;
    probe.abort();
    server
        .sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
        .unwrap();
    until_query(server, COMMITTING, "0").await;
}
