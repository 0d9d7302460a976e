//! leasehold and plain clients exclude each other. A plain client follows the common SQL recipe: it inserts a row into
//! `distributed_locks` to lock, and deletes the row to unlock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use leasehold_core::{Client, Engine, Query, Result, Standing};
use tokio::task::JoinHandle;

use super::{Database, client};
use crate::events::{SECOND, within};
use crate::requests::{One, ahead, claim, hand_overs, key, share, token};

/// A plain client. The scenarios expect its owner id to be `plain`.
pub trait PlainClient {
    /// Deletes expired rows, then tries to insert a row that lasts for the SQL interval `span`. Returns whether it did.
    fn lock(&mut self, name: &str, span: &str) -> impl Future<Output = bool>;
    /// Deletes its own row. Returns whether there was one.
    fn unlock(&mut self, name: &str) -> impl Future<Output = bool>;
}

/// A plain client cannot lock while any claim holds the resource.
pub async fn holders_exclude_a_plain_client<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
    mut plain: impl PlainClient,
) {
    let engine = open(&server.url()).await.unwrap();
    token(&engine.join_one(claim("m", 1)).await);
    assert!(!plain.lock("m", "1 HOUR").await);
    assert!(!plain.unlock("m").await);
    // A handoff leaves no gap.
    ahead(&engine.join_one(claim("m", 2)).await);
    engine.release(&key("m", 1)).await;
    assert!(!plain.lock("m", "1 HOUR").await);
    engine.release(&key("m", 2)).await;
    assert!(plain.lock("m", "1 HOUR").await);
    // Readers and permits exclude it too, until the last one has left.
    for id in 1..=2 {
        token(&engine.join_one(share("s", id, (1, 3))).await);
    }
    engine.release(&key("s", 1)).await;
    assert!(!plain.lock("s", "1 HOUR").await);
    engine.release(&key("s", 2)).await;
    assert!(plain.lock("s", "1 HOUR").await);
}

/// A claim waits until a plain client's row is deleted or has expired.
pub async fn claims_wait_for_a_plain_client<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
    mut plain: impl PlainClient,
) {
    let locks = client(open(&server.url()).await, 10 * SECOND);
    assert!(plain.lock("m", "1 HOUR").await);
    let mutex = locks.mutex("m").unwrap();
    assert!(mutex.try_lock().await.unwrap().is_none());
    let shown = locks.engine().inspect(Query::exactly(&claim("m", 0).name)).await.unwrap();
    assert!(shown.queues[0].claims[0].is_foreign());
    assert_eq!(&*shown.queues[0].claims[0].meta.owner, "plain");
    let waits = tokio::spawn(async move { mutex.lock().await });
    assert!(plain.unlock("m").await);
    let guard = within("the waiter gets the lock", waits).await.unwrap().unwrap();
    assert!(!plain.lock("m", "1 HOUR").await);
    guard.release().await.unwrap();
    // An expired row is taken over without waiting for its deletion.
    assert!(plain.lock("m", "1000 MICROSECOND").await);
    let guard = within("the expired row is taken over", locks.mutex("m").unwrap().lock()).await.unwrap();
    assert!(!plain.unlock("m").await);
    guard.release().await.unwrap();
}

/// A holder whose row is deleted loses the lock, and later holders have higher tokens.
pub async fn deleting_the_row_ends_the_hold<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
    mut plain: impl PlainClient,
) {
    let engine = open(&server.url()).await.unwrap();
    let first = token(&engine.join_one(claim("m", 1)).await);
    server.query("DELETE FROM distributed_locks").unwrap();
    assert!(plain.lock("m", "1 HOUR").await);
    assert_eq!(engine.look(&key("m", 1)).await, Standing::Gone);
    assert_eq!(ahead(&engine.join_one(claim("m", 2)).await), 1);
    assert!(plain.unlock("m").await);
    let second = token(&engine.look(&key("m", 2)).await);
    assert!(second > first, "{second} after {first}");
    server.query("DELETE FROM distributed_locks").unwrap();
    assert!(token(&engine.join_one(claim("m", 3)).await) > second);
    assert_eq!(engine.look(&key("m", 2)).await, Standing::Gone);
}

/// A handoff updates the row, because a plain client could get in between a `DELETE` and an `INSERT`. `no_gaps` makes both of
/// these fail on `distributed_locks`.
pub async fn handoff_updates_the_row<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
    no_gaps: impl FnOnce(),
) {
    let engine = open(&server.url()).await.unwrap();
    hand_overs(&engine, no_gaps).await;
    let next = "leasehold:00000000000000000000000000000002";
    let owners = server.query("SELECT owner_id FROM distributed_locks ORDER BY lock_name").unwrap();
    assert_eq!(owners.lines().collect::<Vec<_>>(), [next, next, "leasehold:shared"]);
}

/// Claims that wait for uncommitted rows do not block claims for other locks. A plain client must have inserted a row for each
/// of `names` in a transaction, which `roll_back` aborts.
pub async fn uncommitted_rows_block_no_others(locks: &Client, names: &[String], roll_back: impl Future) {
    let mutexes = names.iter().map(|name| locks.mutex(name).unwrap());
    let waiters: Vec<_> = mutexes.map(|mutex| tokio::spawn(async move { mutex.lock().await })).collect();
    // Repeated, because the first may be sent before the waiters' joins.
    for nth in 0..12 {
        let free = locks.mutex(&format!("free {}", nth % 10)).unwrap();
        within("a free lock is acquired", free.lock()).await.unwrap().release().await.unwrap();
    }
    assert!(waiters.iter().all(|waiter| !waiter.is_finished()));
    roll_back.await;
    for waiter in waiters {
        within("each waiter gets its lock", waiter).await.unwrap().unwrap().release().await.unwrap();
    }
}

/// A few named critical sections that detect a second entrant.
#[derive(Debug, Default)]
pub struct CriticalSections([AtomicU32; 3]);

impl CriticalSections {
    /// The name of the lock for this turn. Turns rotate over the sections.
    pub fn name(&self, turn: usize) -> String {
        format!("name {}", turn % self.0.len())
    }

    /// Enters and leaves the section of this turn. Panics if another thread is inside.
    pub fn pass(&self, turn: usize) {
        let inside = &self.0[turn % self.0.len()];
        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two clients hold the lock");
        std::thread::yield_now();
        inside.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Four leasehold clients and three plain clients contend for a few locks, without overlap and without errors. `spawn_plain`
/// starts the plain client with the given number.
pub async fn mixed_clients_exclude_each_other<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
    spawn_plain: impl Fn(usize, Arc<CriticalSections>) -> JoinHandle<()>,
) {
    let sections = Arc::new(CriticalSections::default());
    let mut tasks = Vec::new();
    for nth in 0..4 {
        let (locks, sections) = (client(open(&server.url()).await, 30 * SECOND), sections.clone());
        tasks.push(tokio::spawn(async move {
            for turn in nth..nth + 40 {
                let guard = locks.mutex(&sections.name(turn)).unwrap().lock().await.unwrap();
                sections.pass(turn);
                guard.release().await.unwrap();
            }
        }));
    }
    tasks.extend((0..3).map(|nth| spawn_plain(nth, sections.clone())));
    for task in tasks {
        within("all clients finish", task).await.unwrap();
    }
}
