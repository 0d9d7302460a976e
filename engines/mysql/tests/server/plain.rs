//! MySQL-specific behaviour when other programs use `distributed_locks` with the common SQL recipe. The conformance suite
//! checks that they and leasehold exclude each other.

use std::sync::Arc;

use leasehold_core::Engine;
use leasehold_testkit::mariadb::MariaDb as Server;
use mysql_async::prelude::Queryable;

use crate::support::*;

#[tokio::test]
async fn rollback_on_timeout_reports_no_rolled_back_grant() {
    let server = Server::builder().option("innodb-rollback-on-timeout", "ON").start().unwrap();
    let engine = open(&server.url()).await;
    let mut plain = connect(&server).await;
    plain.query_drop("START TRANSACTION").await.unwrap();
    let insert = "INSERT INTO distributed_locks VALUES ('kept', 'plain', NOW(6) + INTERVAL 1 HOUR, NOW(6))";
    plain.query_drop(insert).await.unwrap();
    let answers = engine.join(&[claim("a", 1), claim("kept", 2), claim("z", 3)]).await;
    assert!(answers[1].as_ref().unwrap_err().is_transient());
    for (name, id, held) in [("a", 1, &answers[0]), ("z", 3, &answers[2])] {
        assert_eq!(token(held.as_ref().unwrap()), token(&engine.look(&key(name, id)).await));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_rolled_back_by_a_deadlock_is_retried() {
    let server = Server::start().unwrap();
    let engine = Arc::new(open(&server.url()).await);
    let (mut plain, mut observer) = (connect(&server).await, connect(&server).await);
    plain.query_drop("CREATE TABLE ballast (n INT PRIMARY KEY)").await.unwrap();
    // In a deadlock the server rolls back the smaller transaction, so make this one large.
    plain.query_drop("START TRANSACTION").await.unwrap();
    plain.query_drop("INSERT INTO ballast SELECT seq FROM seq_1_to_1000").await.unwrap();
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    plain.query_drop("SELECT * FROM leasehold_claim FOR UPDATE").await.unwrap();
    let ours = {
        let engine = engine.clone();
        tokio::spawn(async move { engine.look(&key("m", 2)).await })
    };
    within("we have the row of `m` and wait for its queue", async {
        while status_counter(&mut observer, "Innodb_row_lock_current_waits").await == 0 {}
    })
    .await;
    // This completes the deadlock. It waits for the lock's row until the server has rolled the engine's transaction back.
    plain.query_drop("SELECT * FROM distributed_locks FOR UPDATE").await.unwrap();
    assert_eq!(status_counter(&mut observer, "Innodb_deadlocks").await, 1);
    plain.query_drop("ROLLBACK").await.unwrap();
    assert_eq!(ahead(&within("we are answered", ours).await.unwrap()), 1);
}
