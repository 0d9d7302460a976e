//! Both versions on the same reservation.

use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::fleet::{Fleet, ORDERS, Version};

/// Runs a subcommand that must succeed, and returns its output.
fn succeeds(fleet: &Fleet, version: Version, line: &str) -> String {
    let ended = fleet.start(version, &line.split(' ').collect::<Vec<_>>()).end();
    assert_eq!(ended.code(), 0, "{version:?} `{line}`: {ended:?}");
    ended.out.trim().to_owned()
}

pub(super) fn share(fleet: &Fleet, info: &Value) {
    if info["at_least"] == false {
        return;
    }
    for order in ORDERS {
        continues(fleet, order);
        expires(fleet, order);
    }
}

/// `second` respects a reservation of `first` and extends it. It waits for the work of `first` under it, and ends both.
fn continues(fleet: &Fleet, (first, second): (Version, Version)) {
    let name = &format!("reserved-{first:?}");
    let token = &succeeds(fleet, first, &format!("reserve {name} --for 1h"));
    fleet.assert_busy(second, name, &[]);
    let waited = fleet.run(second, name, &["--wait", "500ms"], "true").end();
    assert_eq!(waited.code(), 75, "{waited:?}");

    succeeds(fleet, second, &format!("extend {name} --token {token} --for 3h"));
    let claim = &fleet.json(first, &["show", name, "--json"])["holders"][0];
    assert_eq!((claim["token"].to_string(), &claim["reserved"]), (token.clone(), &Value::Bool(true)));
    assert!(claim["ttl_left_ms"].as_u64().unwrap() > 2 * 3_600_000, "{claim}");

    let mut worker = fleet.request(first, name, &["--token", token, "--ttl", "15s"]);
    assert_eq!(&worker.token().to_string(), token);
    fleet.assert_busy(second, name, &["--token", token]);
    let mut waiter = fleet.request(second, name, &[]);
    waiter.process.says("waiting for");
    succeeds(fleet, second, &format!("release {name} --token {token}"));
    assert_eq!(worker.process.end().code(), 76);
    assert!(waiter.token() > token.parse().unwrap());
    waiter.release();
}

/// No client watches this reservation, so it must expire by the server's clock.
fn expires(fleet: &Fleet, (first, second): (Version, Version)) {
    let name = &format!("expires-{first:?}");
    succeeds(fleet, first, &format!("reserve {name} --for 3s"));
    let is_freed = (0..240).any(|_| {
        thread::sleep(Duration::from_millis(250));
        fleet.run(second, name, &["--no-wait"], "true").end().code() == 0
    });
    assert!(is_freed, "the reservation has not expired for a client that only tries");
}

/// The release respects a reservation with an owner id, and can end it.
pub(super) fn with_an_id(fleet: &Fleet, info: &Value) {
    if info["at_least"] == false {
        return;
    }
    let token = succeeds(fleet, Version::Current, "reserve owned --for 1h --owner-id 7 --payload why");
    fleet.assert_busy(Version::Released, "owned", &[]);
    succeeds(fleet, Version::Released, &format!("extend owned --token {token} --for 2h"));
    assert_eq!(succeeds(fleet, Version::Current, "reserve owned --for 1h --owner-id 7"), token);
    succeeds(fleet, Version::Released, &format!("release owned --token {token}"));
    assert_eq!(fleet.start(Version::Current, &["release", "owned", "--owner-id", "7"]).end().code(), 76);
}
