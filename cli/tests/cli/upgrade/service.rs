//! A released replica of the lock service and a current one over one engine, with `leasehold://` clients of both versions.

use leasehold_testkit::postgres::Postgres;
use nix::sys::signal::Signal;

use super::fleet::Version::{self, Current, Released};
use super::fleet::{Fleet, MUTEX, ORDERS};
use super::{jobs, pools, reservations, upgrades};
use crate::support::Running;

/// Starts a replica, and returns it with its address.
fn serve(fleet: &Fleet, version: Version, engine: &str) -> (Running, String) {
    let arguments = ["serve", "--listen", "127.0.0.1:0", "--tokens", "tokens.json", "--engine", engine];
    let mut replica = fleet.start(version, &arguments);
    replica.says("listening on http://");
    let address = replica.says("\n").trim_end().to_owned();
    (replica, address)
}

fn rolling_upgrade(mut fleet: Fleet, engine: &str, engine_url: &str) {
    fleet.urls = [engine_url; 2].map(str::to_owned);
    let info = fleet.info(engine);
    let bearer = fleet.start(Released, &["token", "create", "shop", "--tokens", "tokens.json"]).end().out;
    let url = |addresses: &str| format!("leasehold://{addresses}?token={}", bearer.trim_end());

    // The pairs of one version need no test, so each client uses the other version's replica.
    let [(_old, old), (_new, new)] = [Released, Current].map(|version| serve(&fleet, version, engine_url));
    fleet.urls = [url(&new), url(&old)];
    fleet.check_locks("crossed", &info);
    jobs::share_runs(&fleet);
    pools::share(&fleet, &info);
    reservations::share(&fleet, &info);
    let owned = fleet.start(Current, &["reserve", "owned", "--for", "1h", "--owner-id", "7"]).end();
    assert!(owned.code() == 64 && owned.err.contains("the lock service is too old"), "{owned:?}");

    // A hold outlives its replica. The release takes effect only if the other version derives the same claim id from the key.
    for ((first, second), survivor) in ORDERS.into_iter().zip([new, old]) {
        let (replica, address) = serve(&fleet, first, engine_url);
        fleet.urls[first as usize] = url(&format!("{address},{survivor}"));
        fleet.urls[second as usize] = url(&survivor);
        let name = format!("restart-{first:?}");
        let mut holder = fleet.request(first, &name, &[MUTEX, &["--ttl", "1h"]].concat());
        holder.token();
        replica.signal(Signal::SIGTERM);
        assert_eq!(replica.end().code(), 0);
        fleet.assert_busy(second, &name, MUTEX);
        holder.release();
        let ended = fleet.run(second, &name, &["--no-wait"], "true").end();
        assert_eq!(ended.code(), 0, "the {second:?} replica did not release the hold: {ended:?}");
    }
}

upgrades! {
    sqlite: |fleet| rolling_upgrade(fleet, "sqlite", "sqlite:service.db"),
    postgres: |fleet| rolling_upgrade(fleet, "postgres", &Postgres::start().unwrap().url()),
}
