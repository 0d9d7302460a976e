//! The pauses that the releases stored one second before [`WALL_CLOCK`]: after the loss of lock tables, a failover, and a restart of Redis.

use leasehold::IfFree;
use leasehold_testkit::Server;

use super::engines::WALL_CLOCK;
use super::expected;

/// Locks are busy until the pause ends, and their tokens then follow those from before the loss.
pub(super) async fn assert_pause_continues(server: &Server, url: &str, directory: &str) {
    let last = expected(directory)["lost_token"].as_u64().unwrap();
    for (seconds, is_paused) in [(0, true), (28, true), (31, false)] {
        server.stop_clock_at(WALL_CLOCK + seconds * 1_000_000).unwrap();
        let locks = leasehold::connect(url).await.unwrap();
        let warnings = &locks.info().warnings;
        if !url.starts_with("redis") {
            assert_eq!(warnings.iter().any(|text| text.contains("paused")), is_paused, "{warnings:?}");
        }
        // The release has asked for the first of these during the pause.
        for name in ["asked", &format!("new/{seconds}")] {
            let token = locks
                .mutex(name)
                .unwrap()
                .try_lock()
                .await
                .if_free()
                .unwrap()
                .map(|guard| guard.token().get());
            assert_eq!(token.is_none(), is_paused, "`{name}` after {seconds} s");
            assert!(token.is_none_or(|token| token > last), "`{name}`: token {token:?} after {last}");
        }
    }
}
