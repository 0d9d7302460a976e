//! A reservation outlasts the process that has made it, and a restart of the machine. So does a minimum hold.

use std::time::Duration;

use leasehold_core::claim::RESERVATION_MARK;
use leasehold_core::{Claim, Clock, Engine, Meta, Query};
use rusqlite::Connection;

use crate::common::*;
use crate::recovery::SECOND;

fn reservation(name: &str, id: u128) -> Claim {
    let meta = Meta { payload: Some(RESERVATION_MARK.into()), ..Meta::default() };
    Claim { meta, ttl: 1000 * SECOND, ..claim(name, id) }
}

/// A machine with a reservation, a minimum hold that was released and a lease, each of 1000 s.
async fn with_holds(service: bool) -> Rig {
    let rig = Rig { service, ..Rig::new() };
    let engine = rig.open().await;
    token(&engine.join_one(reservation("reserved", 1)).await);
    token(&engine.join_one(Claim { at_least: 1000 * SECOND, ..claim("kept", 2) }).await);
    engine.release(&key("kept", 2)).await;
    token(&engine.join_one(Claim { ttl: 1000 * SECOND, ..claim("leased", 3) }).await);
    rig
}

/// Restarts the machine, which is then up for 10 s, with its wall clock at this many seconds after [`WALL`].
fn restart(rig: &mut Rig, wall: i64) {
    rig.reboot(&format!("{}+", rig.boot), 10 * SECOND);
    rig.clock.set_wall(WALL.saturating_add_signed(wall * 1_000_000));
}

/// How many seconds the holder of each lock has left.
async fn left<const N: usize>(rig: &Rig, names: [&str; N]) -> [u64; N] {
    let page = rig.open().await.inspect(Query { limit: 10, ..Query::default() }, None).await.unwrap();
    let left =
        |lock| page.clone().queue(&name(lock)).map_or(Duration::ZERO, |queue| queue.claims[0].ttl_left);
    names.map(|lock| left(lock).as_secs())
}

const HOLDS: [&str; 3] = ["reserved", "kept", "leased"];

#[tokio::test]
async fn only_a_reservation_that_is_held_outlasts_its_process() {
    let rig = Rig::new();
    let maker = rig.open().await;
    token(&maker.join_one(reservation("at once", 1)).await);
    token(&maker.join_one(claim("after a wait", 2)).await);
    for id in [3, 4] {
        ahead(&maker.join_one(reservation("after a wait", id)).await);
    }
    maker.release(&key("after a wait", 2)).await;
    drop(maker);

    let other = rig.open().await;
    for (name, id) in [("at once", 5), ("after a wait", 6)] {
        assert_eq!(ahead(&other.join_one(claim(name, id)).await), 1, "{name}");
    }
}

#[tokio::test]
async fn after_reboots_only_reservations_and_minimum_holds_count_by_the_wall_clock() {
    for (service, leased) in [(false, [990, 990, 990]), (true, [1000, 1000, 1000])] {
        let mut rig = with_holds(service).await;
        for ((wall, rest), leased) in [(300, 700), (999, 1), (1000, 0)].into_iter().zip(leased) {
            restart(&mut rig, wall);
            assert_eq!(left(&rig, HOLDS).await, [rest, rest, leased], "service: {service}, after {wall} s");
        }
    }
}

/// The holder of a direct client has ended with the machine, but that of a service may still be working.
#[tokio::test]
async fn a_minimum_hold_that_was_not_released_counts_by_the_wall_clock_only_for_direct_clients() {
    for (service, rest) in [(false, 0), (true, 1000)] {
        let mut rig = Rig { service, ..Rig::new() };
        token(&rig.open().await.join_one(Claim { at_least: 1000 * SECOND, ..claim("kept", 1) }).await);
        restart(&mut rig, 2000);
        assert_eq!(left(&rig, ["kept"]).await, [rest]);
    }
}

#[tokio::test]
async fn a_wall_clock_that_is_behind_the_last_write_ends_nothing_even_after_it_is_corrected() {
    for (service, rest) in [(false, 990), (true, 1000)] {
        let mut rig = with_holds(service).await;
        for wall in [-1_000_000, 100] {
            restart(&mut rig, wall);
            assert_eq!(left(&rig, HOLDS).await, [rest; 3], "service: {service}, at {wall} s");
        }
        restart(&mut rig, 200);
        assert_eq!(left(&rig, ["reserved"]).await, [rest - 100]);
    }
}

#[tokio::test]
async fn an_extension_counts_from_the_wall_clock_of_its_own_time() {
    let mut rig = with_holds(false).await;
    let engine = rig.open().await;
    rig.clock.set_wall(rig.clock.wall_micros() + 5_000_000_000);
    token(&engine.try_refresh(&key("reserved", 1), 2000 * SECOND).await.unwrap());
    drop(engine);
    restart(&mut rig, 5500);
    assert_eq!(left(&rig, ["reserved"]).await, [1500]);
}

/// An earlier release stores no reading of the wall clock, which may have been set since the last one.
#[tokio::test]
async fn what_an_earlier_release_has_written_last_keeps_its_time() {
    for change in ["UPDATE claim SET written_ns = written_ns + 1", "UPDATE meta SET boot = 'later'"] {
        let mut rig = with_holds(false).await;
        Connection::open(rig.path()).unwrap().execute_batch(change).unwrap();
        restart(&mut rig, 2000);
        assert!(left(&rig, HOLDS).await.iter().all(|left| *left >= 989), "{change}");
    }
}
