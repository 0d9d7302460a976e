//! What the `GET_LOCK` engine refuses, and with which errors.

use leasehold_core::clock::BootClock;
use leasehold_core::{Clock, warnings};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};

use super::*;
use crate::support::{claim, connect, key, mask_port, share, status_counter, token, until};

#[tokio::test]
async fn semaphores_minimum_holds_and_several_servers_are_refused() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let refused = engine.try_join(share("s", 1, (1, 3))).await.unwrap_err();
    insta::assert_snapshot!(refused.to_string());
    let longer = leasehold_core::Claim { at_least: SECOND, ..claim("m", 2) };
    insta::assert_snapshot!(engine.try_join(longer).await.unwrap_err().to_string());
    let two_servers = try_open("mysql+getlock://root@a,b/leasehold").await.unwrap_err();
    insta::assert_snapshot!(two_servers.to_string());
}

#[tokio::test]
async fn a_wrong_password_is_denied() {
    let server = Server::start().unwrap();
    server.run("CREATE USER guest IDENTIFIED BY 'sesame'").unwrap();
    let wrong = url(&server).replace("root@", "guest:wrong@");
    let error = try_open(&wrong).await.unwrap_err();
    assert_eq!(error.kind(), leasehold_core::ErrorKind::Denied);
    insta::assert_snapshot!(mask_port(&server, &error.to_string()));
}

/// The user needs no privilege except to connect, not even on a database.
#[tokio::test]
async fn a_user_without_rights_locks_on_a_server_with_limits() {
    let limit = match Flavour::chosen().unwrap() {
        Flavour::MariaDb => ("max-statement-time", "1"),
        Flavour::MySql => ("max-execution-time", "1000"),
    };
    let server = Server::builder()
        .option("wait-timeout", "1")
        .option("transaction-isolation", "SERIALIZABLE")
        .option(limit.0, limit.1)
        .option("sql-mode", "ANSI_QUOTES,NO_BACKSLASH_ESCAPES")
        .option("character-set-server", "latin1")
        .start()
        .unwrap();
    server.run("CREATE USER guest").unwrap();
    let theirs = url(&server).replace("root@", "guest@").replace("/leasehold", "");
    let (one, two) = (open(&theirs).await, client(&theirs).await);
    token(&one.join_one(claim("m", 1)).await);
    let mutex = two.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await.map(drop) });
    waiting(&server, "1").await;
    // Wait for longer than all of the server's time limits.
    BootClock.sleep_until(BootClock.now() + 2 * SECOND).await;
    waiting(&server, "1").await;
    token(&one.look(&key("m", 1)).await);
    one.release(&key("m", 1)).await;
    within("it gets it", waits).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_waiter_without_a_free_connection_polls() {
    let server = Server::start().unwrap();
    server
        .run("CREATE USER guest WITH MAX_USER_CONNECTIONS 1; GRANT SELECT ON leasehold.* TO guest")
        .unwrap();
    let one = open(&url(&server)).await;
    token(&one.join_one(claim("m", 1)).await);
    let mut conn = connect(&server).await;
    let ((), findings) = warnings::examine(async {
        let two = client(&format!("{}?sslmode=disable", url(&server).replace("root@", "guest@"))).await;
        let refused = status_counter(&mut conn, "Aborted_connects").await;
        let mutex = two.mutex("m").unwrap();
        let waits = tokio::spawn(async move { mutex.lock().await.map(drop) });
        until("it is refused twice", async || {
            status_counter(&mut conn, "Aborted_connects").await >= refused + 2
        })
        .await;
        one.release(&key("m", 1)).await;
        within("it polls", waits).await.unwrap().unwrap();
    })
    .await;
    assert_eq!(findings.iter().filter(|finding| finding.check == "limits").count(), 1, "{findings:?}");
}

/// MariaDB stands in for TiDB, because it can be made to report any version.
#[tokio::test]
async fn tidb_versions_without_a_real_get_lock_are_refused() {
    let start = |version| Server::builder().flavour(Flavour::MariaDb).option("version", version).start();
    let server = start("5.7.25-TiDB-v6.0.0").unwrap();
    let error = try_open(&url(&server)).await.unwrap_err();
    assert_eq!(error.kind(), leasehold_core::ErrorKind::Unsupported);
    assert!(error.to_string().contains("the server is TiDB before 6.1"), "{error}");
    let server = start("5.7.25-TiDB-v6.1.0").unwrap();
    token(&open(&url(&server)).await.join_one(claim("m", 1)).await);
}
