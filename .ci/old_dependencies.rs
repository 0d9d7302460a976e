//! An application on rusqlite 0.29 and sqlx 0.8, which `.ci/install` builds outside the workspace and runs.

use leasehold::IfFree;
use leasehold_fence::Sequencer;
use leasehold_fence::sql::{Dialect, Table, schema};
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use sqlx::Connection;

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Outcome {
    let locks = leasehold::connect("sqlite:").await?;
    let warnings = &locks.info().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("SQLite 3.41.2")), "{warnings:?}");
    let mutex = locks.mutex("stock")?;
    let guard = mutex.lock().await?;
    let old = Sequencer::from(&guard);
    let other_client = leasehold::connect("sqlite:").await?;
    assert!(other_client.mutex("stock")?.try_lock().await.if_free()?.is_none());
    guard.release().await?;
    let guard = mutex.lock().await?;
    let new = Sequencer::from(&guard);
    guard.release().await?;

    let fence = Table::new();
    let mut sqlite = rusqlite::Connection::open_in_memory()?;
    sqlite.execute_batch(&schema::table(Dialect::Sqlite, &fence))?;
    fence.enter_blocking(&new, sqlite.transaction()?)?.commit()?;
    let refusal = fence.enter_blocking(&old, sqlite.transaction()?).err();
    assert!(refusal.is_some_and(|error| error.stale().is_some()));

    let (postgres, mariadb) = (Postgres::start()?, MariaDb::start()?);
    macro_rules! refuses_the_old_token {
        ($connection:ty, $server:expr, $dialect:expr) => {
            let mut db = <$connection>::connect(&$server.url()).await?;
            sqlx::raw_sql(&schema::table($dialect, &fence)).execute(&mut db).await?;
            fence.enter(&old, db.begin().await?).await?.commit().await?;
            fence.enter(&new, db.begin().await?).await?.commit().await?;
            let refusal = fence.enter(&old, db.begin().await?).await.err();
            assert_eq!(refusal.and_then(|error| error.stale()).map(|stale| stale.seen), Some(new.token().get()));
        };
    }
    refuses_the_old_token!(sqlx::PgConnection, postgres, Dialect::Postgres);
    refuses_the_old_token!(sqlx::MySqlConnection, mariadb, Dialect::MySql);
    println!("the fence refused the old token on SQLite, PostgreSQL and MariaDB");
    Ok(())
}
