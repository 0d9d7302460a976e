//! Checks that an SQL engine deletes expired rows.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Claim, Engine, Env};

use crate::events::until;
use crate::requests::{One, ahead, claim, key, token};
use crate::time::{ManualClock, env};

/// Sees that an engine that connects takes away what has been dead for a day, and nothing else. `open` makes a new engine on the
/// server, `sql` runs statements and gives back what they answer, a line a row, and `age` has all claims end so many hours earlier.
///
/// # Panics
/// If something is left, if something else is gone, or if a token falls.
pub async fn is_taken_away<E: Engine>(
    open: impl AsyncFn() -> E,
    sql: impl Fn(&str) -> String,
    age: impl Fn(u64),
) {
    let engine = open().await;
    let mut last = token(&engine.join_one(claim("alone", 1)).await);
    token(&engine.join_one(claim("queue", 2)).await);
    ahead(&engine.join_one(claim("queue", 3)).await);
    token(&engine.join_one(Claim { at_least: Duration::from_secs(30), ..claim("at least", 4) }).await);
    engine.release(&key("at least", 4)).await;
    sql("INSERT INTO distributed_locks VALUES ('plain', 'plain', '2037-01-01', '2020-01-01')");
    ahead(&engine.join_one(claim("plain", 5)).await);
    let left =
        || sql("SELECT lock_name FROM distributed_locks UNION SELECT name FROM leasehold_claim ORDER BY 1");
    let all = left();
    age(1);
    drop(open().await);
    assert_eq!(left(), all, "the clock may have been set forward, and will be set back");
    age(24);
    last = last.max(token(&engine.join_one(claim("alive", 6)).await));
    let other = open().await;
    assert_eq!(left(), "alive\nplain");
    assert_eq!(sql("SELECT name FROM leasehold_claim WHERE name <> 'alive'"), "");
    assert!(token(&other.join_one(claim("alone", 7)).await) > last);
}

/// Checks that many expired rows after many rows of another program are deleted: some by engines that only connect, and all by one that
/// stays. `sql` is as for [`is_taken_away`], and `numbers` is a table whose column `seq` counts from 1 to 11,000.
///
/// # Panics
/// If an expired row stays, or another one is deleted.
pub async fn is_swept_later<E: Engine>(
    open: impl AsyncFn(Env) -> E,
    sql: impl Fn(&str) -> String,
    numbers: &str,
) {
    let clock = Arc::new(ManualClock::default());
    let engine = open(env(&clock)).await;
    sql(&format!(
        "INSERT INTO distributed_locks
         SELECT concat('n', 100000 + seq), CASE WHEN seq > 10400 THEN 'leasehold:shared' ELSE 'plain' END, '2020-01-01', '2020-01-01'
           FROM {numbers}"
    ));
    // One engine in eight reads far enough, so the chance that all of these miss is below 10^-11.
    let mut engines = 0..200;
    while sql("SELECT count(*) FROM distributed_locks") == "11000" {
        engines.next().expect("no engine has swept while it connected");
        drop(open(env(&clock)).await);
    }
    token(&engine.join_one(claim("alive", 1)).await);
    clock.advance(Duration::from_secs(60));
    until("the expired rows are deleted", async || sql("SELECT count(*) FROM distributed_locks") == "10401")
        .await;
}
