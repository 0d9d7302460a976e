//! The database's wall clock steps. The server needs a fake clock.

use leasehold_core::{Engine, Result, Standing};

use super::Database;
use crate::events::SECOND;
use crate::requests::{One, ahead, claim, key, token};

const HOUR: f64 = 3600.0;

/// After a backward step the holder keeps its lock and tokens keep rising, also across a crash.
pub async fn step_back_keeps_holds_and_token_order<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    let engine = open(&server.url()).await.unwrap();
    let first = token(&engine.join_one(claim("m", 1)).await);
    server.shift_clock(-HOUR).unwrap();
    ahead(&engine.join_one(claim("m", 2)).await);
    assert_eq!(token(&engine.look(&key("m", 1)).await), first, "the holder keeps its lock");
    // A holder that dies now expires after its TTL, not after an hour.
    let standing = engine.look(&key("m", 2)).await;
    let Standing::Queued { look_again, .. } = standing else { panic!("{standing:?}") };
    assert!(look_again <= 30 * SECOND, "{look_again:?}");
    server.shift_clock(-HOUR + 31.0).unwrap();
    let mut last = token(&engine.join_one(claim("m", 3)).await);
    assert!(last > first, "{last} after {first}");
    // A new engine finds a clock that is behind the last token. The crash must not reset the tokens to that clock.
    server.kill().unwrap();
    server.restart().unwrap();
    let again = open(&server.url()).await.unwrap();
    for id in 10..14 {
        let next = token(&again.join_one(claim("n", id)).await);
        assert!(next > last, "{next} after {last}");
        last = next;
        again.release(&key("n", id)).await;
    }
}

/// A forward step ends a hold early, and the next holder has a higher token.
pub async fn step_forward_ends_holds_early<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    let engine = open(&server.url()).await.unwrap();
    let first = token(&engine.join_one(claim("m", 1)).await);
    server.shift_clock(HOUR).unwrap();
    // The first holder still considers its lease valid, so only a fence can tell the two apart.
    let second = token(&engine.join_one(claim("m", 2)).await);
    assert!(second > first, "{second} after {first}");
    assert_eq!(engine.look(&key("m", 1)).await, Standing::Gone);
}
