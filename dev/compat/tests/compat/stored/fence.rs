//! The marks that a released fence stored still refuse stale tokens, and its triggers work with the current code.
//!
//! In every fixture, 7a9a257 wrote item 1 and item 2 under token 34, and then read item 2 under the shared token 40. 05e0205
//! entered item 4 as the root `warehouse` under token 10, and then wrote it as the node `warehouse/eu` under the tokens 12/34.

use std::fmt::Debug;
use std::sync::Arc;

use leasehold::{Mode, Name, Token};
use leasehold_fence::sql::{Table, declare};
use leasehold_fence::{Error, Sequencer, file, object};
use leasehold_testkit::mariadb::{Flavour, MariaDb};
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use object_store::local::LocalFileSystem;

use super::{copy, load_redis, read};

const CONTENT: &str = "written under 34";

fn sequencer(id: u32, mode: Mode, token: u64) -> Sequencer {
    Sequencer::new(Name::new(&format!("inventory/{id}")).unwrap(), Token::new(token).unwrap(), mode)
}

/// Checks the stored marks. `enter` enters the fence of the item with the given id, and commits.
async fn assert_marks<E: Debug>(mut enter: impl AsyncFnMut(u32, Sequencer) -> Result<(), Error<E>>) {
    // In order: the item, the access, and the mark that refuses it, if any.
    for (id, who, refused_by) in [
        (1, "exclusive:33:inventory/1", Some(34)),
        (1, "shared:33:inventory/1", Some(34)),
        (1, "exclusive:34:inventory/1", None),
        (1, "exclusive:50:inventory/1", None),
        (1, "exclusive:34:inventory/1", Some(50)),
        (2, "exclusive:39:inventory/2", Some(40)),
        (2, "shared:33:inventory/2", Some(34)),
        (2, "shared:35:inventory/2", None),
        (2, "exclusive:50:inventory/2", None),
        (4, "exclusive:11:warehouse", Some(12)),
        (4, "exclusive:12/33:warehouse/eu", Some(34)),
        (4, "exclusive:9/34:warehouse/eu", Some(10)),
        (4, "exclusive:11/34:warehouse/eu", None),
        (4, "exclusive:20:warehouse", None),
        (4, "exclusive:12/35:warehouse/eu", Some(20)),
    ] {
        let who: Sequencer = who.parse().unwrap();
        let seen = match enter(id, who.clone()).await {
            Ok(()) => None,
            Err(Error::Stale(stale)) => Some(stale.seen),
            Err(other) => panic!("{who}: {other:?}"),
        };
        assert_eq!(seen, refused_by, "{who}");
    }
}

/// Checks the stored triggers after [`assert_marks`] has raised the mark to 50. `update` writes under a token.
fn assert_triggers<T: Debug, E: Debug>(update: impl Fn(u64) -> Result<T, E>) {
    let refusal = format!("{:?}", update(49).unwrap_err());
    assert!(refusal.contains("stale"), "{refusal}");
    update(50).unwrap();
}

const UPDATE: &str = "UPDATE stock SET content = 'new' WHERE id = 1";

#[tokio::test]
async fn sqlite_table_and_triggers() {
    let directory = copy("fence/sqlite");
    let mut db = rusqlite::Connection::open(directory.path().join("data.db")).unwrap();
    db.execute_batch(&read("fence/hierarchy.sql")).unwrap();
    assert_marks(async |_, who| {
        Table::new().enter_blocking(who, db.transaction().unwrap()).map(|tx| tx.commit().unwrap())
    })
    .await;
    assert_triggers(|token| {
        declare(&db, Some(sequencer(1, Mode::Exclusive, token))).unwrap();
        db.execute(UPDATE, [])
    });
}

#[tokio::test]
async fn postgres_table_and_triggers() {
    let server = Postgres::start().unwrap();
    server.sql(&read("fence/postgres.sql")).unwrap();
    server.sql(&read("fence/hierarchy.sql")).unwrap();
    let (mut client, connection) =
        tokio_postgres::connect(&server.url(), tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    assert_marks(async |_, who| {
        Table::new()
            .enter(who, client.transaction().await.unwrap())
            .await?
            .commit()
            .await
            .map_err(Error::Storage)
    })
    .await;
    assert_triggers(|token| {
        server.sql(&format!("BEGIN; SET LOCAL leasehold.token = '{token}'; {UPDATE}; COMMIT"))
    });
}

#[tokio::test]
async fn mysql_table_and_triggers() {
    let server = MariaDb::builder().flavour(Flavour::MariaDb).start().unwrap();
    server.run(&read("fence/mariadb.sql")).unwrap();
    server.run(&read("fence/hierarchy.sql")).unwrap();
    let mut connection = mysql_async::Conn::from_url(server.url()).await.unwrap();
    assert_marks(async |_, who| {
        let tx = connection.start_transaction(mysql_async::TxOpts::new()).await.unwrap();
        Table::new().enter(who, tx).await?.commit().await.map_err(Error::Storage)
    })
    .await;
    assert_triggers(|token| server.run(&format!("SET @leasehold_token = {token}; {UPDATE}")));
}

#[tokio::test]
async fn redis_marks() {
    let server = Redis::start().unwrap();
    load_redis(&server, "fence/redis.txt");
    load_redis(&server, "fence/hierarchy-redis.txt");
    let connection =
        redis::Client::open(server.url()).unwrap().get_multiplexed_async_connection().await.unwrap();
    assert_marks(async |id, who| {
        let key = format!("stock:{{{id}}}");
        let mut entered = leasehold_fence::redis::enter(who, connection.clone(), &key).await?;
        entered.get::<String>(&key).await.map(|content| assert_eq!(content, CONTENT))
    })
    .await;
}

#[tokio::test]
async fn file_marks() {
    let directory = copy("fence/file");
    assert_marks(async |id, who| {
        let fence = file::Fence::beside(directory.path().join(format!("stock-{id}"))).unwrap();
        fence.enter(who)?.read().map(|content| assert_eq!(content.unwrap(), CONTENT.as_bytes()))
    })
    .await;
}

/// Writers with the tokens 34 and 12/34 were killed before they had published these drafts.
#[test]
fn file_drafts_stay_until_their_writer_is_stale() {
    let directory = copy("fence/drafts");
    for (file, who, stays) in [
        ("stock-1", "exclusive:34:inventory/1", true),
        ("stock-1", "exclusive:35:inventory/1", false),
        ("stock-4", "exclusive:13/34:warehouse/eu", true),
        ("stock-4", "exclusive:20:warehouse", false),
    ] {
        let fence = file::Fence::beside(directory.path().join(file)).unwrap();
        fence.enter(who.parse::<Sequencer>().unwrap()).unwrap();
        assert_eq!(directory.path().join(format!(".{file}.stage")).exists(), stays, "{who}");
    }
}

#[tokio::test]
async fn object_marks() {
    let directory = copy("fence/object");
    let store = Arc::new(object::Local::new(LocalFileSystem::new_with_prefix(directory.path()).unwrap()));
    assert_marks(async |id, who| {
        let mut entered = object::enter(who, store.clone(), format!("stock-{id}")).await?;
        entered.read().await.map(|content| assert_eq!(content.unwrap(), CONTENT))
    })
    .await;

    // This object was entered under token 34 and never written.
    let enter = |token| object::enter(sequencer(3, Mode::Exclusive, token), store.clone(), "stock-3");
    assert_eq!(enter(33).await.unwrap_err().stale().unwrap().seen, 34);
    assert_eq!(enter(35).await.unwrap().read().await.unwrap(), None);
}

/// Services store sequencers and send them to each other, also between versions.
#[test]
fn sequencers_keep_their_text_form() {
    assert_eq!(leasehold_fence::tower::HEADER, "fencing-token");
    let escaped = Sequencer::new(Name::new("a b%é").unwrap(), Token::new(7).unwrap(), Mode::Shared);
    for (text, who) in [
        ("exclusive:34:inventory/1", sequencer(1, Mode::Exclusive, 34)),
        ("shared:7:a%20b%25%C3%A9", escaped),
    ] {
        assert_eq!((text.parse::<Sequencer>().unwrap(), who.to_string()), (who.clone(), text.to_owned()));
        assert_eq!(serde_json::from_value::<Sequencer>(text.into()).unwrap(), who);
        assert_eq!(serde_json::to_value(&who).unwrap(), text);
    }
    let node: Sequencer = "exclusive:12/34:warehouse/eu".parse().unwrap();
    assert_eq!(node.to_string(), "exclusive:12/34:warehouse/eu");
    assert_eq!((node.token().get(), node.ancestors()), (34, &["shared:12:warehouse".parse().unwrap()][..]));
}
