//! What SQLite stores for the time after a restart: a reading of the wall clock, and the lock service's pause.

use std::time::Duration;

use leasehold::sqlite::{Config, Sqlite};
use leasehold::{Engine, Name, Query};

use super::copy;
use super::engines::stopped;

/// Opens a fixture one second after it was written, on a machine that has restarted since. Returns how many seconds the holder
/// of this lock has left.
async fn seconds_left(mut config: Config, name: &str) -> u64 {
    config.boot_id = Some("00000000-0000-4000-8000-000000000002".to_owned());
    let (engine, name) =
        (Sqlite::open(config, stopped(Duration::ZERO)).await.unwrap(), Name::new(name).unwrap());
    let queue = engine.inspect(Query::exactly(&name), None).await.unwrap().queue(&name).unwrap();
    queue.claims[0].ttl_left.as_secs()
}

#[tokio::test]
async fn holds_of_an_hour_count_by_the_wall_clock() {
    for name in ["reserved", "kept"] {
        let directory = copy("sqlite-wall-clock");
        assert_eq!(seconds_left(Config::new(directory.path().join("locks.db")), name).await, 3599);
    }
}

#[tokio::test]
async fn the_pause_of_a_service_goes_on() {
    let directory = copy("service-pause");
    assert_eq!(
        seconds_left(Config::new(directory.path().join("service.db")).for_service(), "free").await,
        29
    );
}
