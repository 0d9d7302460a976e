//! Service mode: the pause after a holder has shown a token that the file lacks.

use std::fs;
use std::time::Duration;

use leasehold_core::engine::Refusal;
use leasehold_core::{Claim, Engine, Leave, Manner, Query, Refresh, Standing, Token};
use leasehold_sqlite::Sqlite;

use crate::common::*;
use crate::recovery::SECOND;

/// Tells the engine that the missing claim 1 on `r` has had this token.
async fn report(engine: &Sqlite, token: Token) {
    let refresh = Refresh { claim: key("r", 1), ttl: SECOND, raise: Some(token) };
    assert_eq!(engine.refresh(&[refresh]).await.remove(0).unwrap(), Standing::Gone);
}

async fn is_paused(engine: &Sqlite) -> bool {
    let standing = engine.try_claim(&[claim("unused", 99)]).await.remove(0).unwrap();
    engine.release(&key("unused", 99)).await;
    standing == Standing::Refused(Refusal::Busy)
}

/// A machine without a file, and a token of the file that it had a second ago.
async fn replaced(service: bool) -> (Rig, Token) {
    let [old, new] = [(); 2].map(|()| Rig { service, ..Rig::new() });
    let lost = token(&old.open().await.join_one(claim("r", 1)).await);
    new.clock.advance(SECOND);
    (new, lost)
}

#[tokio::test]
async fn a_pause_holds_everybody_back_until_30_s_after_the_file_was_created() {
    let (rig, lost) = replaced(true).await;
    let (engine, other) = (rig.open().await, rig.open().await);
    let holder = Claim { ttl: 60 * SECOND, ..claim("granted", 2) };
    let held = token(&engine.join_one(&holder).await);
    rig.clock.advance(27 * SECOND);
    ahead(&engine.join_one(claim("granted", 3)).await);
    assert!(!is_paused(&other).await);

    report(&engine, lost).await;
    assert!(is_paused(&other).await);
    let listed = other.inspect(Query::exactly(&name("r")), None).await.unwrap().queues.remove(0).claims;
    assert!(listed[0].is_held() && listed[0].meta.owner.starts_with("leasehold pause ("), "{listed:?}");
    assert_eq!(listed[0].ttl_left, 3 * SECOND);
    assert_eq!(token(&engine.look(&holder).await), held);
    engine.release(&holder).await;
    let pause = Leave { claim: key("granted", listed[0].id.0), manner: Manner::Evict };
    engine.leave(&[pause]).await.remove(0).unwrap();
    let waiters = [claim("granted", 3), share("permits", 4, (1, 5))];
    drop((engine, other));

    let engine = rig.open().await;
    for waiter in &waiters {
        let standing = engine.join_one(waiter).await;
        assert!(matches!(standing, Standing::Queued { look_again, .. } if look_again == 3 * SECOND));
    }
    rig.clock.advance(3 * SECOND - Duration::from_micros(1));
    assert!(is_paused(&engine).await);
    rig.clock.advance(Duration::from_micros(1));
    for waiter in &waiters {
        assert!(token(&engine.look(waiter).await) > lost);
    }
    report(&engine, lost).await;
    assert!(!is_paused(&engine).await);
}

#[tokio::test]
async fn a_new_file_is_recognized_after_another_restart_but_only_by_a_service() {
    for service in [true, false] {
        let (rig, lost) = replaced(service).await;
        rig.open_and_close().await;
        rig.clock.advance(SECOND);
        let engine = rig.open().await;
        report(&engine, lost).await;
        assert_eq!(is_paused(&engine).await, service);
    }
}

#[tokio::test]
async fn an_older_copy_of_the_file_starts_a_pause_and_an_eviction_does_not() {
    for is_restored in [true, false] {
        let rig = Rig::for_service();
        let backup = fs::read(rig.open_and_close().await).unwrap();
        let engine = rig.open().await;
        let held = token(&engine.join_one(claim("r", 1)).await);
        engine.leave(&[Leave { claim: key("r", 1), manner: Manner::Evict }]).await.remove(0).unwrap();
        report(&engine, held).await;
        assert!(!is_paused(&engine).await);
        drop(engine);
        if is_restored {
            fs::write(rig.path(), backup).unwrap();
        }
        rig.clock.advance(SECOND);
        let engine = rig.open().await;
        report(&engine, held).await;
        assert_eq!(is_paused(&engine).await, is_restored);
    }
}
