//! Checks what a release finds on each path of an SQL engine.

use std::time::Duration;

use leasehold_core::engine::Left::{Done, Missing};
use leasehold_core::{Claim, Engine, Manner};

use crate::requests::{One, claim, share};

/// Releases claims of each shape twice, alone and in batches. `sql` runs a statement.
///
/// # Panics
/// If a release reports an existing claim as missing, or the reverse.
pub async fn is_reported(engine: &impl Engine, sql: impl Fn(&str) -> String) {
    let release = async |claims: &[Claim]| -> Vec<_> {
        let leaves: Vec<_> = claims.iter().cloned().map(Claim::into_leave).collect();
        engine.leave(&leaves).await.into_iter().map(Result::unwrap).collect()
    };
    let permit = |id| share("permits", id, (1, 2));
    for (claims, released) in [
        (vec![claim("alone", 1)], 1),
        (vec![claim("a", 2), claim("b", 3)], 2),
        (vec![claim("queue", 4), claim("queue", 5)], 1),
        (vec![permit(6), permit(7), permit(8)], 2),
    ] {
        engine.join(&claims).await;
        for expected in [Done, Missing] {
            assert_eq!(release(&claims[..released]).await, vec![expected; released], "{claims:?}");
        }
    }
    let minimum = Claim { at_least: Duration::from_secs(30), ..claim("minimum", 9) };
    let claims = [minimum, claim("revoked", 10), claim("deleted", 11)];
    for claim in &claims {
        engine.join_one(claim).await;
        engine.look(claim).await;
    }
    engine.try_leave(&claims[1], Manner::Revoke).await.unwrap();
    sql("DELETE FROM distributed_locks WHERE lock_name = 'deleted'");
    assert_eq!(release(&claims).await, [Done, Done, Missing]);
}
