//! How many requests and statements each operation takes.

use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt};
use leasehold_core::claim::{Claim, Leave, Manner};
use leasehold_core::engine::Left;
use leasehold_core::{Engine, Hint, Name, Query, Refresh};
use leasehold_testkit::events::until;
use leasehold_testkit::mariadb::MariaDb as Server;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{forgotten, missing};
use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use crate::proxy::CountingProxy;
use crate::support::*;

/// Counts the statements that other connections run on the server. It keeps its own connection open, because the server
/// also counts connecting and disconnecting.
struct StatementCounter {
    conn: Conn,
    own: u64,
}

impl StatementCounter {
    /// Waits until only the engine's connection is open besides its own. The driver moves from TCP to the server's socket, and the
    /// server can count the first connection's `QUIT` late.
    async fn of(server: &Server) -> Self {
        let (mut conn, mut own) = (connect(server).await, 0);
        until("the others have left", async || {
            own += 1;
            status_counter(&mut conn, "Threads_connected").await == 2
        })
        .await;
        Self { conn, own }
    }

    /// How many statements have been run.
    async fn statements(&mut self) -> u64 {
        self.status_counter("Questions").await
    }

    /// How many statements have been run, including those inside procedures.
    async fn nested_statements(&mut self) -> u64 {
        self.status_counter("Queries").await
    }

    async fn status_counter(&mut self, what: &str) -> u64 {
        self.own += 1;
        status_counter(&mut self.conn, what).await - self.own
    }

    async fn run(&mut self, statement: &str) {
        self.own += 1;
        self.conn.query_drop(statement).await.unwrap();
    }
}

#[tokio::test]
async fn uncontended_lock_and_release_take_one_request_each() {
    // Unless the engine overrides this SQL mode, the fast path's statement would not fail when it must.
    let server = Server::builder().option("sql-mode", "NO_UNSIGNED_SUBTRACTION").start().unwrap();
    let engine = open(&server.url()).await;
    let mut last = token(&engine.join_one(claim("m", 1)).await);
    engine.release(&key("m", 1)).await;
    let mut counter = StatementCounter::of(&server).await;
    // How many requests it takes to lock and release.
    let mut pair = async |counter: &mut StatementCounter, id| {
        let before = counter.statements().await;
        let next = token(&engine.join_one(claim("m", id)).await);
        assert!(next > last);
        last = next;
        engine.release(&key("m", id)).await;
        counter.statements().await - before
    };
    assert_eq!(pair(&mut counter, 2).await, 2);
    // Skipping values makes it look as if another client drew a token after the engine's, and so may have held the lock
    // meanwhile.
    counter.run("ALTER SEQUENCE leasehold_token INCREMENT BY 2").await;
    assert_eq!([pair(&mut counter, 3).await, pair(&mut counter, 4).await], [3, 2], "that is found out once");
    counter.run("ALTER SEQUENCE leasehold_token INCREMENT BY 1").await;
    assert_eq!([pair(&mut counter, 5).await, pair(&mut counter, 6).await], [2, 2]);
    // Taking over an expired row needs a second request, whether another program or a dead leasehold client left it.
    for owner in
        ["plain", "leasehold:00000000000000000000000000000009 0000000030000000 0000000001 0000000000000001 "]
    {
        counter.run(&format!("INSERT INTO distributed_locks VALUES ('m', '{owner}', NOW(6), NOW(6))")).await;
        assert_eq!([pair(&mut counter, 10).await, pair(&mut counter, 11).await], [3, 2]);
    }
    // A waiter on any other lock also costs one extra request, once.
    let other = open(&format!("{}?listen=off", server.url())).await;
    token(&other.join_one(claim("another", 1)).await);
    ahead(&other.join_one(claim("another", 2)).await);
    assert_eq!([pair(&mut counter, 7).await, pair(&mut counter, 8).await], [3, 2]);
}

#[tokio::test]
async fn relocking_right_after_a_release_stays_on_the_fast_path() {
    let server = Server::start().unwrap();
    let (engine, mut conn) = (open(&server.url()).await, connect(&server).await);
    for turn in 1..4 {
        let tokens: Vec<u64> = lock_again(&engine, turn).await.iter().map(|token| token.get()).collect();
        let rows =
            "SELECT CAST(SUBSTRING(owner_id, 72, 16) AS UNSIGNED) FROM distributed_locks ORDER BY lock_name";
        assert_eq!(conn.query::<u64, _>(rows).await.unwrap(), tokens);
    }
}

#[tokio::test]
async fn expired_rows_are_taken_over() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    for id in [10, 20] {
        let ours = token(&engine.join_one(claim("m", id)).await);
        server.run("UPDATE distributed_locks SET expires_at = NOW(6) WHERE lock_name = 'm'").unwrap();
        assert!(token(&engine.join_one(claim("m", id + 1)).await) > ours);
        engine.release(&key("m", id + 1)).await;
        server.run("INSERT INTO distributed_locks VALUES ('m', 'plain', NOW(6), NOW(6))").unwrap();
        token(&engine.join_one(claim("m", id + 2)).await);
        engine.release(&key("m", id + 2)).await;
        // And while somebody waits.
        token(&engine.join_one(claim("another", 1)).await);
        ahead(&engine.join_one(claim("another", 2)).await);
    }
}

#[tokio::test]
async fn connecting_deletes_rows_that_expired_a_day_ago() {
    let server = Server::start().unwrap();
    let sql = |statements: &str| server.run(statements).unwrap();
    let age = |hours: u64| {
        sql(&format!(
            "UPDATE distributed_locks SET expires_at = expires_at - INTERVAL {hours} HOUR;
             UPDATE leasehold_claim SET deadline = deadline - {hours} * 3600000000"
        ));
    };
    forgotten::is_taken_away(async || open(&server.url()).await, sql, age).await;
}

#[tokio::test]
async fn a_hundred_similar_requests_take_few_statements() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = try_open_in(&format!("{}?listen=off", server.url()), without_hedges()).await.unwrap();
    // The counts include the statements that begin and end a transaction, but not those inside procedures.
    let mut counter = StatementCounter::of(&server).await;
    let renewal = |claim: &Claim| Refresh { claim: claim.key(), ttl: 5 * SECOND, raise: None };
    let queue: Vec<_> = (1..=100).map(|id| claim("m", id)).collect();
    // Besides the queue on one lock, there are a hundred locks with one holder and one waiter each.
    let held: Vec<_> = (0..100).map(|n| claim(&format!("{n}"), 1000 + n)).collect();
    let behind: Vec<_> = (0..100).map(|n| claim(&format!("{n}"), 2000 + n)).collect();
    engine.join(&held).await;
    let before = counter.statements().await;
    assert!(engine.join(&behind).await.into_iter().all(|waits| ahead(&waits.unwrap()) == 1));
    assert_eq!(counter.statements().await - before, 7);
    let before = counter.statements().await;
    let joined: Vec<_> = engine.join(&queue).await.into_iter().map(Result::unwrap).collect();
    token(&joined[0]);
    assert!(joined[1..].iter().map(ahead).eq(1..100), "{joined:?}");
    assert_eq!(counter.statements().await - before, 7);
    let renewals: Vec<_> = queue.iter().chain(&behind).map(renewal).collect();
    let now: Vec<_> = engine.refresh(&renewals).await.into_iter().map(Result::unwrap).collect();
    assert!(now[1..100].iter().map(ahead).eq(1..100), "{now:?}");
    assert!(now[100..].iter().all(|standing| ahead(standing) == 1), "{now:?}");
    assert_eq!(counter.statements().await - before, 19);
    // In one batch, half of the queue leaves, and fifty new claims join and leave again.
    let gone: Vec<_> = queue.iter().step_by(2).cloned().map(Claim::into_leave).collect();
    let new: Vec<_> = (101..=150).map(|id| claim("m", id)).collect();
    let back: Vec<_> =
        new.iter().map(|claim| Leave { claim: claim.key(), manner: Manner::Release }).collect();
    let (left, came, back) = tokio::join!(engine.leave(&gone), engine.join(&new), engine.leave(&back));
    assert!(left.iter().chain(&back).all(Result::is_ok));
    assert!(came.into_iter().map(|came| ahead(&came.unwrap())).eq(50..100));
    assert_eq!(counter.statements().await - before, 28);
    token(&engine.look(&queue[1].key()).await);
    assert_eq!(ahead(&engine.look(&queue[99].key()).await), 49);
}

#[tokio::test]
async fn a_handoff_and_a_waiters_requests_read_no_claims_behind_them() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let (engine, mut conn) = (open(&format!("{}?listen=off", server.url())).await, connect(&server).await);
    let mut rows_read = async |capacity: usize, waiters: usize| {
        let name = format!("{waiters} behind {capacity}");
        let queue: Vec<_> =
            (0..capacity + waiters).map(|id| share(&name, id as u128, (1, capacity as u32))).collect();
        engine.join(&queue).await;
        let before = status_counter(&mut conn, "Handler_read_next").await;
        engine.release(&queue[0]).await;
        let renewed = engine.try_refresh(&queue[capacity + 2].key(), 3600 * SECOND).await.unwrap();
        assert_eq!(ahead(&renewed) as usize, capacity + 1);
        engine.release(&queue[capacity + 2]).await;
        let read = status_counter(&mut conn, "Handler_read_next").await - before;
        token(&engine.look(&queue[capacity].key()).await);
        read
    };
    // The first call of a procedure reads its definition.
    rows_read(1, 3).await;
    for capacity in [1, 20] {
        assert_eq!(rows_read(capacity, 4).await, rows_read(capacity, 100).await, "{capacity} permits");
    }
}

#[tokio::test]
async fn a_thousand_renewals_take_four_calls() {
    let server = Server::start().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    let mut counter = StatementCounter::of(&server).await;
    let mut renewed = async |many: u128| {
        let claims: Vec<_> = (0..many).map(|id| claim(&format!("{many}: {id}"), id)).collect();
        let renewals: Vec<_> =
            claims.iter().map(|claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None }).collect();
        // Split the claims into batches, as a `Client` does.
        let most = engine.info().batch_max;
        for batch in claims.chunks(most) {
            engine.join(batch).await;
        }
        let before = counter.nested_statements().await;
        for batch in renewals.chunks(most) {
            for standing in engine.refresh(batch).await {
                token(&standing.unwrap());
            }
        }
        counter.nested_statements().await - before
    };
    assert_eq!([renewed(10).await, renewed(1000).await], [13, 4 * 13]);
}

/// An overdue renewal is sent again when the server may already be overloaded, so the repeat must cost no more than the
/// first attempt.
#[tokio::test]
async fn hedged_renewals_of_many_locks_share_their_statements() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 0).unwrap();
    let engine = open(&format!("mysql://root@{}/leasehold?sslmode=disable&timeout=60s", proxy.addr())).await;
    let claims: Vec<_> =
        (0..200).map(|id| Claim { ttl: 600 * SECOND, ..claim(&id.to_string(), id) }).collect();
    let renewals: Vec<_> =
        claims.iter().map(|claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None }).collect();
    engine.join(&claims).await;
    let mut conn = connect(&server).await;
    let before = status_counter(&mut conn, "Queries").await;
    proxy.spare_new();
    proxy.black_hole();
    for standing in engine.refresh(&renewals).await {
        token(&standing.unwrap());
    }
    let statements = status_counter(&mut conn, "Queries").await - before;
    assert!(statements < 200, "{statements} statements");
}

/// After one long queue, the server's statistics suggest that a single name matches the whole table.
#[tokio::test]
async fn requests_for_many_locks_scan_no_table_despite_stale_statistics() {
    const LOCKS: u128 = 50;
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine =
        try_open_in(&format!("{}?listen=off&timeout=60s", server.url()), without_hedges()).await.unwrap();
    let mut conn = connect(&server).await;
    server.run("ALTER TABLE leasehold_claim STATS_AUTO_RECALC = 0").unwrap();
    engine.join(&(1000..2000).map(|id| claim("long", id)).collect::<Vec<_>>()).await;
    server.run("ANALYZE TABLE leasehold_claim; DELETE FROM leasehold_claim").unwrap();
    let [holders, waiters] = [LOCKS, 2 * LOCKS]
        .map(|id| (0..LOCKS).map(|nth| claim(&nth.to_string(), id + nth)).collect::<Vec<_>>());
    let renewals: Vec<_> =
        waiters.iter().map(|claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None }).collect();
    let leaves: Vec<_> =
        holders.iter().map(|claim| Leave { claim: claim.key(), manner: Manner::Release }).collect();

    let before = status_counter(&mut conn, "Handler_read_rnd_next").await;
    engine.join(&holders).await;
    engine.join(&waiters).await;
    assert!(engine.refresh(&renewals).await.into_iter().all(|standing| ahead(&standing.unwrap()) == 1));
    assert!(engine.leave(&leaves).await.iter().all(Result::is_ok));
    // This also counts the rows of the requests' own lists.
    let scanned = status_counter(&mut conn, "Handler_read_rnd_next").await - before;
    assert!(u128::from(scanned) < 50 * LOCKS, "{scanned} rows were scanned");
}

#[tokio::test]
async fn renewing_waiters_keeps_the_fast_path_from_overtaking_them() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let one = open(&server.url()).await;
    let other = try_open_in(&server.url(), without_hedges()).await.unwrap();
    let names: Vec<_> = (0..8).map(|n| format!("{n}")).collect();
    let of = |id: u128| names.iter().zip(id..).map(|(name, id)| claim(name, id)).collect::<Vec<_>>();
    let (held, waiting) = (of(100), of(200));
    one.join(&held).await;
    one.join(&waiting).await;
    // Reset `leasehold_wait`, as if the value that the waiters' joins stored had expired. Only their renewals can advance
    // it now.
    server.run("ALTER SEQUENCE leasehold_wait RESTART 1").unwrap();
    let renewals: Vec<_> =
        waiting.iter().map(|claim| Refresh { claim: claim.key(), ttl: 5 * SECOND, raise: None }).collect();
    assert!(other.refresh(&renewals).await.into_iter().all(|waits| ahead(&waits.unwrap()) == 1));
    server.run("DELETE FROM distributed_locks").unwrap();
    assert_eq!(ahead(&other.join_one(claim("0", 300)).await), 1);
}

#[tokio::test]
async fn a_release_reports_a_missing_claim() {
    let server = Server::start().unwrap();
    missing::is_reported(&open(&server.url()).await, |sql| server.run(sql).unwrap()).await;
}

async fn open_counted(server: &Server) -> (leasehold_mysql::MySql, CountingProxy) {
    let proxy = CountingProxy::before(server.addr());
    let url = format!("mysql://root@{}/leasehold?sslmode=disable&timeout=60s&listen=off", proxy.addr);
    (open(&url).await, proxy)
}

#[tokio::test]
async fn concurrent_reads_of_single_locks_share_requests() {
    let server = Server::start().unwrap();
    let (engine, proxy) = open_counted(&server).await;
    let claims: Vec<_> = (1..=100).map(|id| claim(&id.to_string(), id)).collect();
    let held: Vec<_> =
        claims.iter().step_by(2).map(|held| Claim { ttl: 600 * SECOND, ..held.clone() }).collect();
    engine.join(&held).await;
    let before = proxy.requests();
    let pages = join_all(claims.iter().map(|claim| engine.inspect(Query::exactly(&claim.name), None))).await;
    assert_eq!(proxy.requests() - before, 2);
    for (claim, page) in claims.iter().zip(pages) {
        let found: Vec<_> = page.unwrap().queues.iter().map(|queue| queue.claims[0].id).collect();
        assert_eq!(found, Vec::from_iter((claim.id.0 % 2 == 1).then_some(claim.id)));
    }
}

#[tokio::test]
async fn connecting_takes_no_more_requests_with_large_tables() {
    let server = Server::start().unwrap();
    let requests = async || {
        let proxy = CountingProxy::before(server.addr());
        let url = format!("mysql://root@{}/leasehold?sslmode=disable&listen=off", proxy.addr);
        let _engine = try_open_in(&url, leasehold_testkit::wakeups::frozen_clock()).await.unwrap();
        proxy.requests()
    };
    drop(open(&server.url()).await);
    let empty = requests().await;
    server
        .run("INSERT INTO distributed_locks SELECT seq, 'plain', '2037-01-01', NOW() FROM seq_1_to_10000")
        .unwrap();
    assert_eq!(requests().await, empty);
}

#[tokio::test]
async fn a_release_batched_with_a_failed_join_is_not_repeated() {
    let server = Server::start().unwrap();
    let (engine, proxy) = open_counted(&server).await;
    server.run("ALTER TABLE distributed_locks ADD CHECK (lock_name <> '4')").unwrap();
    server.run("INSERT INTO distributed_locks VALUES ('3', 'expired', NOW(6), NOW(6))").unwrap();
    token(&engine.join_one(claim("1", 1)).await);
    let nth = |id: u128| claim(&id.to_string(), id);
    // The last join fails on the fast path, and then in the general procedure, which needs a rollback.
    for (id, requests, is_granted) in [(2, 1, true), (3, 2, true), (4, 3, false)] {
        let (before, leave, join) = (proxy.requests(), [nth(id - 1).into_leave()], [nth(id)]);
        let (mut left, mut joined) = tokio::join!(engine.leave(&leave), engine.join(&join));
        assert_ne!(left.remove(0).unwrap(), Left::Missing);
        assert_eq!(joined.remove(0).map(|held| token(&held)).is_ok(), is_granted);
        assert_eq!(proxy.requests() - before, requests, "{id}");
    }
    assert_eq!(server.run("SELECT COUNT(*) FROM distributed_locks").unwrap(), "0");
}

#[tokio::test]
async fn a_first_swap_and_concurrent_reads_are_one_request_each() {
    let server = Server::start().unwrap();
    let (engine, proxy) = open_counted(&server).await;
    let (jobs, before) = (engine.jobs().unwrap(), proxy.requests());
    let [missing, stored] = ["a", "b"].map(|name| Name::new(name).unwrap());
    assert!(jobs.swap(&stored, None, Some("ran")).await.unwrap());
    let records = tokio::try_join!(jobs.read(&missing), jobs.read(&stored)).unwrap();
    assert_eq!((records, proxy.requests() - before), ((None, Some("ran".into())), 2));
}

#[tokio::test]
async fn a_contended_batch_is_one_request_and_reads_notifications() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let (other, proxy) = (open(&server.url()).await, CountingProxy::before(server.addr()));
    let url = format!("mysql://root@{}/leasehold?sslmode=disable", proxy.addr);
    // With a frozen clock, this engine never polls.
    let engine = try_open_in(&url, leasehold_testkit::wakeups::frozen_clock()).await.unwrap();
    for (holder, name, id) in [(&engine, "a", 10), (&engine, "b", 20), (&other, "c", 30)] {
        token(&holder.join_one(claim(name, id)).await);
        ahead(&engine.join_one(claim(name, id + 1)).await);
    }
    let mut hints = engine.watch(&key("c", 31));
    other.release(&key("c", 30)).await;
    let (before, leave, join) = (proxy.requests(), [claim("a", 10).into_leave()], [claim("b", 22)]);
    let (left, joined) = tokio::join!(engine.leave(&leave), engine.join(&join));
    assert!(left[0].is_ok() && ahead(joined[0].as_ref().unwrap()) == 2);
    assert_eq!(proxy.requests() - before, 1);
    assert!(matches!(hints.next().now_or_never(), Some(Some(Hint::Held(_)))));
}
