//! How many connections an engine uses, and how it works without a second.

use futures_util::StreamExt;
use leasehold_core::{Client, Engine, Hint, Query, Refresh, warnings};
use leasehold_mysql::MySql;
use leasehold_testkit::mariadb::MariaDb as Server;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use crate::support::*;

/// A server with the tables, and a user `guest` that may have `limit` connections.
async fn server_with_guest(limit: u32) -> Server {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    let guest =
        format!("CREATE USER guest WITH MAX_USER_CONNECTIONS {limit}; GRANT ALL ON leasehold.* TO guest");
    server.run(&guest).unwrap();
    server
}

fn guest_url(server: &Server) -> String {
    format!("{}?sslmode=disable&timeout=60s", url_of(server, "guest"))
}

async fn guest_sessions(conn: &mut Conn) -> Vec<u64> {
    conn.query("SELECT id FROM information_schema.processlist WHERE user = 'guest'").await.unwrap()
}

/// Acquires two locks. While another transaction has locked the row of one, a join of that lock must fail and a renewal of
/// the other must succeed. Then it lists both locks.
async fn renew_beside_a_locked_row(server: &Server, engine: &MySql) {
    token(&engine.join_one(claim("kept", 1)).await);
    token(&engine.join_one(claim("free", 2)).await);
    let mut blocker = connect(server).await;
    blocker
        .query_drop("BEGIN; SELECT 1 FROM distributed_locks WHERE lock_name = 'kept' FOR UPDATE")
        .await
        .unwrap();
    let renewal = [Refresh { claim: key("free", 2), ttl: 3600 * SECOND, raise: None }];
    let (kept, free) = tokio::join!(engine.try_join(claim("kept", 3)), engine.refresh(&renewal));
    token(free[0].as_ref().unwrap());
    assert!(kept.unwrap_err().to_string().contains("another transaction has locked a row"));
    blocker.query_drop("ROLLBACK").await.unwrap();
    assert_eq!(engine.inspect(Query { limit: 9, ..Query::default() }, None).await.unwrap().queues.len(), 2);
}

#[tokio::test]
async fn a_waiter_needs_one_connection_and_an_idle_second_closes() {
    let server = server_with_guest(0).await;
    let (engine, mut conn) = (open(&guest_url(&server)).await, connect(&server).await);
    let main = guest_sessions(&mut conn).await;
    assert_eq!(main.len(), 1);
    renew_beside_a_locked_row(&server, &engine).await;
    let (locks, other) = (Client::builder(engine).spawn().unwrap(), client(&server.url(), 30 * SECOND).await);
    let held = other.mutex("m").unwrap().lock().await.unwrap();
    let mutex = locks.mutex("m").unwrap();
    let waiter = tokio::spawn(async move { mutex.lock().await.map(drop) });
    locks.engine().inspect(Query::default(), None).await.unwrap();
    until("only the main connection is left", async || guest_sessions(&mut conn).await == main).await;
    held.release().await.unwrap();
    within("the waiter holds", waiter).await.unwrap().unwrap();
}

#[tokio::test]
async fn at_the_connection_limit_one_connection_suffices_and_warns_once() {
    let server = server_with_guest(1).await;
    let ((), findings) = warnings::examine(async {
        let (engine, other) = (open(&guest_url(&server)).await, open(&server.url()).await);
        renew_beside_a_locked_row(&server, &engine).await;
        let name = leasehold_core::Name::new("job").unwrap();
        assert!(engine.jobs().unwrap().swap(&name, None, Some("record")).await.unwrap());
        token(&other.join_one(claim("m", 4)).await);
        ahead(&engine.join_one(claim("m", 5)).await);
        other.release(&key("m", 4)).await;
        let hint = within("the waiter is notified", engine.watch(&key("m", 5)).next()).await;
        assert!(matches!(hint, Some(Hint::Held(_))), "{hint:?}");
    })
    .await;
    let limits: Vec<_> = findings.iter().filter(|finding| finding.check == "limits").collect();
    assert!(matches!(&limits[..], [one] if one.message.contains("connection limit")), "{findings:?}");
}

#[tokio::test]
async fn the_url_can_allow_only_one_connection() {
    let server = server_with_guest(0).await;
    let engine = open(&format!("{}&max_connections=1", guest_url(&server))).await;
    token(&engine.join_one(claim("m", 1)).await);
    assert_eq!(engine.names("", 10).await, ["m"]);
    let findings = engine.examine().await.unwrap();
    assert!(
        findings.iter().any(|finding| finding.message.contains("more clients with 1 each")),
        "{findings:?}"
    );
    assert_eq!(guest_sessions(&mut connect(&server).await).await.len(), 1);
}

#[tokio::test]
async fn only_a_long_listing_opens_the_second_connection() {
    let server = server_with_guest(0).await;
    let (engine, mut conn) = (open(&guest_url(&server)).await, connect(&server).await);
    engine.join(&(100..300).map(|id| claim(&id.to_string(), id)).collect::<Vec<_>>()).await;
    for (prefix, locks, sessions) in [("10", 10, 1), ("", 200, 2)] {
        assert_eq!(engine.names(prefix, 1000).await.len(), locks);
        assert_eq!(guest_sessions(&mut conn).await.len(), sessions);
    }
}

#[tokio::test]
async fn a_swap_waits_for_its_row_on_the_second_connection() {
    let server = server_with_guest(0).await;
    let (engine, mut blocker) = (open(&guest_url(&server)).await, connect(&server).await);
    let (jobs, name) = (engine.jobs().unwrap(), leasehold_core::Name::new("job").unwrap());
    assert!(jobs.swap(&name, None, Some("first")).await.unwrap());
    let lock = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN; UPDATE leasehold_claim SET ttl = 1";
    blocker.query_drop(lock).await.unwrap();
    assert_eq!(guest_sessions(&mut blocker).await.len(), 1);
    let swap = tokio::spawn(async move { jobs.swap(&name, Some("first"), Some("second")).await });
    until("the second connection opens", async || guest_sessions(&mut blocker).await.len() == 2).await;
    token(&engine.join_one(claim("m", 1)).await);
    blocker.query_drop("ROLLBACK").await.unwrap();
    assert!(swap.await.unwrap().unwrap());
}
