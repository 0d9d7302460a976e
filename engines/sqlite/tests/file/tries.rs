//! Which tries need a write transaction.

use leasehold_core::engine::Refusal;
use leasehold_core::{Claim, Engine, Standing};
use leasehold_sqlite::Sqlite;
use rusqlite::Connection;

use crate::common::*;
use crate::recovery::SECOND;

const BUSY: Standing = Standing::Refused(Refusal::Busy);

async fn attempt(engine: &Sqlite, claim: Claim) -> Standing {
    engine.try_claim(&[claim]).await.remove(0).unwrap()
}

#[tokio::test]
async fn refusing_a_try_does_not_need_the_write_lock() {
    for rig in [Rig::new(), Rig::for_service()] {
        let (holder, other) = (rig.open().await, rig.open().await);
        token(&attempt(&holder, claim("r", 1)).await);
        let writer = Connection::open(rig.path()).unwrap();
        writer.execute_batch("BEGIN IMMEDIATE").unwrap();
        for engine in [&holder, &other] {
            assert_eq!(attempt(engine, claim("r", 2)).await, BUSY);
            let refused = attempt(engine, share("r", 3, (1, 2))).await;
            assert_eq!(refused, Standing::Refused(Refusal::Capacity { current: 1 }));
        }
        drop(writer);
        holder.release(&key("r", 1)).await;
        token(&attempt(&other, claim("r", 4)).await);
        assert_eq!(attempt(&holder, claim("r", 5)).await, BUSY);
    }
}

#[tokio::test]
async fn a_refused_try_still_deletes_withdrawn_and_expired_claims() {
    for rig in [Rig::new(), Rig::for_service()] {
        let engine = rig.open().await;
        let file = Connection::open(rig.path()).unwrap();
        let claims_and_holders = || -> (u32, u32) {
            file.query_row("SELECT count(*), count(token) FROM claim", [], |row| row.try_into()).unwrap()
        };
        token(&engine.join_one(Claim { ttl: SECOND, ..claim("r", 1) }).await);
        for id in [2, 3] {
            ahead(&engine.join_one(claim("r", id)).await);
        }
        assert_eq!(attempt(&engine, claim("r", 2)).await, BUSY);
        assert_eq!(claims_and_holders(), (2, 1));
        rig.clock.advance(SECOND);
        assert_eq!(attempt(&engine, claim("r", 4)).await, BUSY);
        assert_eq!(claims_and_holders(), (1, 1));
    }
}
