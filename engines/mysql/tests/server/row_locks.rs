//! Waiters take a shared lock on a lock's row, so that they delay neither each other nor the holder when commits are slow.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Claim, Engine, Env, Standing};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};
use leasehold_testkit::proxy::{Proxy, Way};
use mysql_async::prelude::Queryable;

use crate::support::*;
use crate::tries::{BUSY, try_one};

#[tokio::test]
async fn waiters_join_renew_and_leave_beside_an_uncommitted_waiter() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let mut conn = connect(&server).await;
    for (name, options, capacity) in [("mutex", "", 1), ("permits", "?listen=off", 2)] {
        let engine = open(&format!("{}{options}", server.url())).await;
        let permit = |id| share(name, id, (1, capacity));
        for id in 1..=3 {
            engine.join_one(permit(id)).await;
        }
        let share_row =
            format!("SELECT 1 FROM distributed_locks WHERE lock_name = '{name}' LOCK IN SHARE MODE");
        conn.query_drop(format!("BEGIN; {share_row}")).await.unwrap();
        assert_eq!(ahead(&engine.join_one(permit(4)).await), 3);
        assert_eq!(ahead(&engine.join_one(permit(5)).await), 4);
        engine.release(&permit(4)).await;
        assert_eq!(try_one(&engine, permit(3)).await, BUSY);
        assert_eq!(ahead(&engine.try_refresh(&permit(5), 3600 * SECOND).await.unwrap()), 2);
        conn.query_drop("ROLLBACK").await.unwrap();
    }
}

#[tokio::test]
async fn two_concurrent_copies_of_a_join_queue_the_claim_once() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let (engine, mut conn) = (open(&server.url()).await, connect(&server).await);
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    let first_copy = format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN;
         CALL leasehold_work('join', 'read', '', 'm', '{:032x}', 30000000, 1, 1, 0, '', NULL)",
        3
    );
    conn.query_drop(first_copy).await.unwrap();
    let is_answered = Cell::new(false);
    let second_copy = async {
        let standing = ask(async || engine.try_join(claim("m", 3)).await).await;
        is_answered.set(true);
        standing
    };
    let commit = async {
        until("the second copy waits or is answered", async || {
            is_answered.get() || status_counter(&mut conn, "Innodb_row_lock_current_waits").await > 0
        })
        .await;
        conn.query_drop("COMMIT").await.unwrap();
    };
    assert_eq!(ahead(&tokio::join!(second_copy, commit).0), 2);
    assert_eq!(server.run("SELECT COUNT(*) FROM leasehold_claim").unwrap(), "3");
}

#[tokio::test]
async fn a_waiter_that_blocks_others_admits_them_when_it_leaves() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    for (id, weight) in [(1, 1), (2, 3), (3, 1), (4, 2), (5, 1)] {
        engine.join_one(share("m", id, (weight, 3))).await;
    }
    let holders = || server.run("SELECT COUNT(*) FROM leasehold_claim WHERE held").unwrap();
    engine.release(&key("m", 2)).await;
    assert_eq!(holders(), "2");
    assert_eq!(try_one(&engine, share("m", 4, (2, 3))).await, BUSY);
    assert_eq!(holders(), "3");
    assert!(matches!(engine.look(&key("m", 5)).await, Standing::Held { .. }));
}

/// MySQL keeps row locks until its binary log is flushed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long, alone: needs another server version, and the CPU to answer sixty callers within 3 s"]
async fn sixty_callers_with_slow_commits_lose_no_lease() {
    let server = Server::builder().flavour(Flavour::MySql).start().unwrap();
    let mut clients = Vec::new();
    for _ in 0..60 {
        clients.push(client(&server.url(), 3 * SECOND).await);
    }
    server.run("SET GLOBAL binlog_group_commit_sync_delay = 50000").unwrap();
    let log = server.log();
    let work = Arc::new(std::sync::Mutex::new(Some(Duration::from_secs(10))));
    let callers = clients.iter().map(|client| {
        let (mutex, work) = (client.mutex("m").unwrap(), Arc::clone(&work));
        tokio::spawn(async move {
            let guard = mutex.lock().await?;
            let work = work.lock().unwrap().take().unwrap_or_default();
            let env = Env::system();
            env.clock.sleep_until(env.now() + work).await;
            guard.release().await
        })
    });
    for finished in join_all(callers).await {
        finished.unwrap().unwrap();
    }
    let logged = server.log().split_off(log.len());
    assert!(!logged.contains("ERROR"), "{logged}");
}

/// A request fails while its transaction has locked the lock's row, and its client never learns of that, as if its host had
/// failed.
async fn a_dead_client_keeps_no_row_locked(flavour: Flavour) {
    // Inside a transaction, MariaDB prefers these settings to `wait_timeout`.
    let server = Server::builder()
        .flavour(flavour)
        .option("loose-idle-transaction-timeout", "600")
        .option("loose-idle-write-transaction-timeout", "600")
        .option("loose-idle-readonly-transaction-timeout", "600")
        .start()
        .unwrap();
    let proxy = Proxy::before(server.addr(), 0).unwrap();
    let dying = async || open(&format!("mysql://root@{}/leasehold?timeout=600s", proxy.addr())).await;
    let (joining, trying) = (dying().await, dying().await);
    let (healthy, failed) = (open(&server.url()).await, open(&server.url()).await);
    let trigger = "CREATE TRIGGER refuse BEFORE INSERT ON leasehold_claim FOR EACH ROW
                   IF NEW.owner = 'doomed' THEN SIGNAL SQLSTATE '45000'; END IF";
    connect(&server).await.query_drop(trigger).await.unwrap();
    let doomed = |name, id| {
        let mut claim = share(name, id, (1, 2));
        claim.meta.owner = "doomed".into();
        claim
    };
    token(&healthy.join_one(share("other", 1, (1, 2))).await);
    failed.try_join(doomed("failed", 2)).await.unwrap_err();
    let sessions = "SELECT COUNT(*) FROM information_schema.processlist WHERE db = 'leasehold' AND id <> CONNECTION_ID()";
    until_query(&server, sessions, "4").await;

    proxy.drop_way(Way::ToClient);
    let (join, try_claim) = (doomed("joined", 3), Claim { weight: 2, ..doomed("tried", 4) });
    let requests = async { tokio::join!(joining.try_join(join), trying.try_claim(&[try_claim])) };
    let recovery = async {
        // On MariaDB, the try needs no row of `leasehold_claim`, so it succeeds.
        until_query(&server, sessions, if flavour == Flavour::MySql { "2" } else { "3" }).await;
        token(&healthy.join_one(claim("joined", 5)).await);
        // These connections have been idle for longer than the dead ones.
        token(&failed.join_one(claim("failed", 6)).await);
    };
    tokio::select! {
        answers = requests => panic!("{answers:?}"),
        () = recovery => {}
    }
}

#[tokio::test]
async fn a_dead_client_keeps_no_row_locked_on_mariadb() {
    a_dead_client_keeps_no_row_locked(Flavour::MariaDb).await;
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn a_dead_client_keeps_no_row_locked_on_mysql() {
    a_dead_client_keeps_no_row_locked(Flavour::MySql).await;
}

/// A client dies while it connects, just after it has got the named lock `gate`. The server must end its session.
async fn dies_while_connecting(server: &Server, gate: &str) {
    let (mut conn, proxy) = (connect(server).await, Proxy::before(server.addr(), 0).unwrap());
    conn.query_drop(format!("DO GET_LOCK({gate}, 0)")).await.unwrap();
    let recovery = async {
        let waiting = "SELECT id FROM information_schema.processlist WHERE state = 'User lock'";
        until("it waits", async || !server.run(waiting).unwrap().is_empty()).await;
        let session = server.run(waiting).unwrap();
        proxy.drop_way(Way::ToClient);
        conn.query_drop(format!("DO RELEASE_LOCK({gate})")).await.unwrap();
        let exists = format!("SELECT COUNT(*) FROM information_schema.processlist WHERE id = {session}");
        until_query(server, &exists, "0").await;
    };
    let url = format!("mysql://root@{}/leasehold?timeout=600s", proxy.addr());
    tokio::select! {
        opened = try_open(&url) => panic!("{opened:?}"),
        () = recovery => {}
    }
}

#[tokio::test]
async fn a_client_that_dies_while_it_creates_the_schema_blocks_no_other() {
    let server = Server::start().unwrap();
    dies_while_connecting(&server, "CONCAT('leasehold schema ', LEFT(SHA2(DATABASE(), 256), 40))").await;
    token(&open(&server.url()).await.join_one(claim("m", 1)).await);
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn a_client_that_dies_while_it_raises_the_tokens_leaves_no_transaction() {
    let server = Server::builder().flavour(Flavour::MySql).start().unwrap();
    drop(open(&server.url()).await);
    let trigger = "CREATE TRIGGER refuse AFTER INSERT ON leasehold_claim FOR EACH ROW
                   IF GET_LOCK('gate', 600) THEN SIGNAL SQLSTATE '45000'; END IF";
    connect(&server).await.query_drop(trigger).await.unwrap();
    dies_while_connecting(&server, "'gate'").await;
}
