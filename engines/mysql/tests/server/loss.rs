//! Lock tables that another tool has dropped, or may drop.

use leasehold_core::engine::Refusal;
use leasehold_core::{Engine, Name, Standing};
use leasehold_mysql::{MySql, SCHEMA};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};

use crate::support::*;

const ALL: &str = "DROP TABLE distributed_locks, leasehold_claim, leasehold_note, leasehold_schema";
const DATABASE: &str = "DROP DATABASE leasehold; CREATE DATABASE leasehold";

async fn is_busy(engine: &MySql, name: &str, id: u128) -> bool {
    engine.try_claim(&[claim(name, id)]).await.remove(0).unwrap() == Standing::Refused(Refusal::Busy)
}

#[tokio::test]
async fn a_running_client_recreates_lost_tables_with_a_pause() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("m", 1)).await);
    // A waiter moves the holder to `leasehold_claim`.
    ahead(&engine.join_one(claim("m", 2)).await);
    let mut last = token(&engine.look(&key("m", 1)).await);
    for (loss, id) in
        [("DROP TABLE leasehold_claim", 10), (ALL, 20), ("DROP TABLE distributed_locks", 30), (DATABASE, 40)]
    {
        server.run(loss).unwrap();
        match id {
            10 => assert_eq!(engine.look(&key("m", 1)).await, Standing::Gone),
            20 => assert_eq!(engine.jobs().unwrap().read(&Name::new("m").unwrap()).await.unwrap(), None),
            30 => assert_eq!(engine.names("m", 10).await, [""; 0]),
            _ => {}
        }
        assert!(is_busy(&engine, "m", id).await, "{loss}");
        assert_eq!(ahead(&engine.join_one(share(loss, id + 1, (1, 3))).await), 1, "{loss}");
        server.run("UPDATE leasehold_note SET token = token - 30000000; UPDATE distributed_locks SET expires_at = NOW()").unwrap();
        let next = token(&engine.join_one(claim("m", id + 2)).await);
        assert!(next > last, "{loss}: {next} after {last}");
        last = next;
    }
    assert!(!open(&server.url()).await.info().warnings.concat().contains("were lost"));
}

#[tokio::test]
async fn new_clients_distinguish_lost_tables_from_an_unfinished_installation() {
    let server = Server::start().unwrap();
    let url = server.url();
    for next in ["-- The queues:", "-- The schema version is"] {
        server.run(DATABASE).unwrap();
        server.run(SCHEMA.split_once(next).unwrap().0).unwrap();
        assert!(!is_busy(&open(&url).await, "m", 1).await, "{next}");
    }
    let idle = open(&url).await;
    token(&idle.join_one(claim("prepared", 2)).await);
    // An installed procedure may not observe the pause.
    server
        .run(&format!("{ALL}; DROP PROCEDURE leasehold_work; CREATE PROCEDURE leasehold_work() DO 1"))
        .unwrap();
    server
        .run("CREATE USER clerk; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON leasehold.* TO clerk")
        .unwrap();
    let message = refused(&url_of(&server, "clerk")).await;
    assert!(message.contains("exclusion at risk: the lock tables were lost"), "{message}");
    for (engine, id) in futures_util::future::join_all((0..4).map(|_| open(&url))).await.iter().zip(3..) {
        assert!(engine.info().warnings.concat().contains("job record"));
        assert!(is_busy(engine, "m", id).await);
    }
    // This connection has not noticed anything, and starts on the fast path.
    assert_eq!(ahead(&idle.join_one(claim("a", 10)).await), 1);
    for standing in idle.join(&[claim("b", 11), claim("c", 12)]).await {
        assert_eq!(ahead(&standing.unwrap()), 1);
    }
}

#[tokio::test]
async fn the_manuals_script_moves_the_tables_and_keeps_locks() {
    let server = Server::builder().flavour(Flavour::MariaDb).start().unwrap();
    server.run("CREATE DATABASE app; CREATE TABLE app.DATABASECHANGELOG (id INT)").unwrap();
    let warns = async |engine: &MySql| {
        engine
            .examine()
            .await
            .unwrap()
            .iter()
            .filter_map(|found| found.warning())
            .any(|text| text.contains("`DATABASECHANGELOG`"))
    };
    let old = open(&server.url().replace("/leasehold", "/app")).await;
    let first = token(&old.join_one(claim("m", 1)).await);
    assert!(warns(&old).await);
    drop(old);
    let page = include_str!("../../../../docs/engines/mysql.md").split_once("# Moving the tables").unwrap().1;
    let script = page.split("```").nth(1).unwrap().strip_prefix("sql").unwrap();
    server.run(&format!("DROP DATABASE leasehold; USE app; {script}")).unwrap();
    let new = open(&server.url()).await;
    assert!(is_busy(&new, "m", 2).await);
    assert!(token(&new.join_one(share("n", 3, (1, 2))).await) > first);
    assert!(!warns(&new).await);
}
