//! Service mode across processes.
//!
//! A waiting claim expires after 5 s, and a loaded machine can take longer than that. So the child processes of these
//! tests also use a stopped clock.

use std::fs;

use futures_util::StreamExt;
use leasehold_core::{Engine, Hint};
use leasehold_testkit::events::within;

use crate::Child;
use crate::common::*;

async fn hold(service: &mut Child, resource: &str, id: u128) -> u64 {
    service.ask(&format!("hold {resource} {id}")).await.parse().unwrap()
}

pub(crate) async fn a_killed_service_keeps_its_holds_and_queues() {
    let rig = Rig::for_service();
    let mut killed = Child::start(&rig);
    let held = hold(&mut killed, "r", 1).await;
    for id in [2, 3] {
        assert!(killed.ask(&format!("join r {id} 0")).await.starts_with("Queued"));
    }
    let released = hold(&mut killed, "s", 4).await;
    killed.ask("release s 4").await;
    drop(killed);

    rig.clock.set_wall(WALL / 2);
    let engine = rig.open().await;
    assert!(engine.lifeline().is_none() && !engine.info().notices_death);
    assert_eq!(ahead(&engine.join_one(claim("r", 5)).await), 3);
    assert_eq!(ahead(&engine.look(&key("r", 3)).await), 2);
    assert_eq!(token(&engine.look(&key("r", 1)).await).get(), held);
    assert!(token(&engine.join_one(claim("s", 6)).await).get() > released);

    let mut hints = engine.watch(&key("r", 2));
    engine.release(&key("r", 1)).await;
    let hint = within("the waiter of the killed process is notified", hints.next()).await;
    assert_eq!(hint, Some(Hint::Held(token(&engine.look(&key("r", 2)).await))));
    let files = fs::read_dir(rig.dir.path().join("locks.db-peers")).unwrap();
    assert_eq!(files.count(), 3, "the turnstile, the marker and one socket");
}

pub(crate) async fn a_service_killed_during_requests_keeps_every_acknowledged_hold() {
    let rig = Rig::for_service();
    let mut acknowledged = Vec::new();
    for round in 1..=3 {
        let mut service = Child::start(&rig);
        let ids = round * 1000..round * 1000 + 200;
        for id in ids.clone() {
            service.0.say(&format!("hold r{id} {id}")).unwrap();
        }
        for id in ids.take(5) {
            acknowledged.push((id, service.0.line().await.unwrap().parse::<u64>().unwrap()));
        }
    }
    assert!(acknowledged.is_sorted_by(|a, b| a.1 < b.1), "{acknowledged:?}");
    let engine = rig.open().await;
    for (id, held) in acknowledged {
        assert_eq!(token(&engine.look(&key(&format!("r{id}"), id)).await).get(), held);
    }
}

pub(crate) async fn two_services_share_queues_and_notify_each_other() {
    let rig = Rig::for_service();
    let mut old = Child::start(&rig);
    let first = hold(&mut old, "r", 1).await;
    assert!(old.ask("join r 2 0").await.starts_with("Queued"));
    let new = rig.open().await;
    assert_eq!(ahead(&new.join_one(claim("r", 3)).await), 2);
    assert_eq!(token(&new.look(&key("r", 1)).await).get(), first);

    // The waiter joined through the old process, and now polls the new one.
    let mut hints = new.watch(&key("r", 2));
    old.ask("release r 1").await;
    let hint = within("the new process is notified", hints.next()).await;
    let second = token(&new.look(&key("r", 2)).await);
    assert_eq!(hint, Some(Hint::Held(second)));

    new.release(&key("r", 2)).await;
    assert!(old.ask("told r 3").await.starts_with("Held"));
    let third = hold(&mut old, "r", 3).await;
    assert!(first < second.get() && second.get() < third);
    drop(old);
    assert_eq!(ahead(&new.join_one(claim("r", 4)).await), 1);
}
