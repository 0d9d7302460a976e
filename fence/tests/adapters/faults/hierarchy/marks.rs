//! The fences that store marks.

use std::sync::Arc;

use futures_util::poll;
use leasehold_fence::sql::{Dialect, Table, schema};
use leasehold_fence::{Error, Memory, Sequencer, file, object};
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use mysql_async::prelude::Queryable;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::sync::Mutex;

use super::{each_access_stops_the_previous, each_holder_stops_the_previous};

fn who(text: &str) -> Sequencer {
    text.parse().unwrap()
}

#[tokio::test]
async fn memory() {
    let fence = Memory::new();
    let access = async |who: &Sequencer| fence.enter(who).await.map(drop).map_err(Error::<()>::Stale);
    each_access_stops_the_previous("memory", access).await;
}

#[tokio::test]
async fn siblings_are_inside_together_and_keep_their_parent_waiting() {
    let fence = Memory::new();
    let us = fence.enter(who("exclusive:2/1:w/us")).await.unwrap();
    let eu = fence.enter(who("exclusive:1/1:w/eu")).await.unwrap();
    let mut parent = Box::pin(fence.enter(who("exclusive:3:w")));
    drop(us);
    assert!(poll!(&mut parent).is_pending());
    drop(eu);
    drop(parent.await.unwrap());
    let stale = fence.enter(who("exclusive:2/9:w/us")).await.unwrap_err();
    assert_eq!((stale.presented.get(), stale.seen), (2, 3));
}

#[tokio::test]
async fn file() {
    let directory = leasehold_testkit::scratch().unwrap();
    let fence = file::Fence::beside(directory.path().join("value")).unwrap();
    let write = async |entered: &mut file::Entered<'_>| entered.write(b"x");
    each_holder_stops_the_previous("file", async |who: &Sequencer| fence.enter(who), write).await;

    let mut entered = fence.enter(who("exclusive:9000000000000000/9000000000000001:file/eu")).unwrap();
    let level = directory.path().join(".value.marks.1");
    assert!(std::fs::read_to_string(&level).unwrap().starts_with("9000000000000001 "));
    assert_eq!(fence.marks().unwrap().shared(), 9_000_000_000_000_000);
    std::fs::remove_file(level).unwrap();
    crate::faults::assert_fails(write(&mut entered).await, "mark is missing");
}

#[tokio::test]
async fn object() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let enter = async |who: &Sequencer| object::enter(who, Arc::clone(&store), "value").await;
    each_holder_stops_the_previous("object", enter, async |entered: &mut object::Entered| {
        entered.write("x").await
    })
    .await;

    for (holder, stored) in
        [("exclusive:3:w", "leasehold-fence 3 0\nx"), ("exclusive:4/7:w/eu", "leasehold-fence 3 4 7 0\nx")]
    {
        object::enter(who(holder), Arc::clone(&store), "other").await.unwrap().write("x").await.unwrap();
        assert_eq!(store.get(&"other".into()).await.unwrap().bytes().await.unwrap(), stored);
    }
}

#[tokio::test]
async fn redis() {
    use leasehold_fence::redis::{Entered, Script, enter};
    let server = Redis::start().unwrap();
    let connection = crate::faults::redis::connect(&server.url()).await;
    let write = async |entered: &mut Entered<_>| entered.set("a", 1).await;
    each_holder_stops_the_previous(
        "redis",
        async |who: &Sequencer| enter(who, connection.clone(), "a").await,
        write,
    )
    .await;

    let mut child = enter(who("exclusive:1/2/7:w/eu/berlin"), connection.clone(), "a").await.unwrap();
    let script = Script::new("return {#KEYS, #ARGV, KEYS[1], ARGV[1]}");
    let seen: (usize, usize, String, String) = child.script(&script, &["a"], "b").await.unwrap();
    assert_eq!(seen, (1, 1, "a".into(), "b".into()));
    enter(who("exclusive:1/3:w/eu"), connection, "a").await.unwrap();
    let stale = child.set("a", 2).await.unwrap_err().stale().unwrap();
    assert_eq!((stale.presented.get(), stale.seen), (2, 3));
}

#[tokio::test]
async fn sqlite() {
    let (db, marks) = (rusqlite::Connection::open_in_memory().unwrap(), Table::new());
    db.execute_batch(&schema::table(Dialect::Sqlite, &marks)).unwrap();
    each_access_stops_the_previous("sqlite", async |who: &Sequencer| {
        marks.enter_blocking(who, db.unchecked_transaction().unwrap())?.commit().map_err(Error::Storage)
    })
    .await;
}

#[tokio::test]
async fn postgres() {
    let (server, marks) = (Postgres::start().unwrap(), Table::new());
    let db = Mutex::new(
        crate::faults::postgres::session(&server, &schema::table(Dialect::Postgres, &marks)).await,
    );
    each_access_stops_the_previous("postgres", async |who: &Sequencer| {
        let mut db = db.lock().await;
        marks.enter(who, db.transaction().await.unwrap()).await?.commit().await.map_err(Error::Storage)
    })
    .await;
    let pool = sqlx::PgPool::connect(&server.url()).await.unwrap();
    each_access_stops_the_previous("postgres-sqlx", async |who: &Sequencer| {
        marks.enter(who, pool.begin().await.unwrap()).await?.commit().await.map_err(Error::Storage)
    })
    .await;
}

#[tokio::test]
async fn mysql() {
    let (server, marks) = (MariaDb::start().unwrap(), Table::new());
    let mut db = mysql_async::Conn::from_url(server.url()).await.unwrap();
    db.query_drop(schema::table(Dialect::MySql, &marks)).await.unwrap();
    let db = Mutex::new(db);
    each_access_stops_the_previous("mysql", async |who: &Sequencer| {
        let mut db = db.lock().await;
        let tx = db.start_transaction(mysql_async::TxOpts::new()).await.unwrap();
        marks.enter(who, tx).await?.commit().await.map_err(Error::Storage)
    })
    .await;
    let pool = sqlx::MySqlPool::connect(&server.url()).await.unwrap();
    each_access_stops_the_previous("mysql-sqlx", async |who: &Sequencer| {
        marks.enter(who, pool.begin().await.unwrap()).await?.commit().await.map_err(Error::Storage)
    })
    .await;
}
