//! Lock tables that another tool has dropped.

use leasehold_core::client::TTL_DEFAULT;
use leasehold_core::{Engine, Name};
use leasehold_postgres::SCHEMA;
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

const ALL: &str = "DROP TABLE distributed_locks, leasehold_claim, leasehold_schema";

#[tokio::test]
async fn a_running_client_recreates_lost_tables_with_a_pause() {
    let server = Server::start().unwrap();
    let url = format!("{}?schema=leasehold", server.url());
    let engine = open(&url).await;
    let mut last = token(&engine.join_one(claim("m", 1)).await);
    for (loss, id) in [
        (ALL, 10),
        ("DROP TABLE distributed_locks", 20),
        ("DROP TABLE leasehold_claim", 30),
        ("DROP SCHEMA leasehold CASCADE", 40),
    ] {
        server.sql(loss).unwrap();
        match id {
            20 => assert_eq!(engine.names("m", 10).await, [""; 0]),
            30 => assert_eq!(engine.jobs().unwrap().read(&Name::new("m").unwrap()).await.unwrap(), None),
            _ => {}
        }
        assert_eq!(try_one(&engine, claim("m", id)).await, BUSY, "{loss}");
        assert_eq!(ahead(&engine.join_one(share(loss, id + 1, (1, 3))).await), 1, "{loss}");
        assert_says(
            &open(&url).await.info().warnings.concat(),
            "exclusion at risk: the lock tables were lost",
        );
        server.sql("UPDATE leasehold_claim SET keep_until = now(); UPDATE distributed_locks SET expires_at = now()").unwrap();
        let next = token(&engine.join_one(claim("m", id + 2)).await);
        assert!(next > last, "{loss}: {next} after {last}");
        last = token(&engine.look(&key("m", id + 2)).await);
    }
    assert_eq!(open(&url).await.info().warnings, [""; 0]);
}

#[tokio::test]
async fn new_clients_and_the_script_detect_lost_tables() {
    let server = Server::start().unwrap();
    let url = server.url();
    server.sql(RELEASED).unwrap();
    server.sql(&format!("CREATE USER clerk; {ALL}")).unwrap();
    assert_says(&refused(&server.url_of("clerk")).await, "exclusion at risk: the lock tables were lost");
    for (engine, id) in futures_util::future::join_all((0..4).map(|_| open(&url))).await.iter().zip(1..) {
        assert_says(&engine.info().warnings.concat(), "job record");
        assert_eq!(try_one(engine, claim("m", id)).await, BUSY);
    }
    server.sql(&format!("{ALL}; DROP SEQUENCE leasehold_token")).unwrap();
    server.sql(SCHEMA).unwrap();
    let length =
        server.sql("SELECT extract(epoch FROM keep_until - joined)::int FROM leasehold_claim").unwrap();
    assert_eq!(length, TTL_DEFAULT.as_secs().to_string());
    let as_released = "SELECT kind FROM leasehold_lock('me', '{m}', ARRAY[repeat('1', 32)], '{1}', '{1}', '{30000000}', '{them}')";
    assert_eq!(server.sql(as_released).unwrap(), "behind");
}
