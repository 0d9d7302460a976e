//! Closing the files while the engine still exists.

use std::fs;
use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::{Client, Engine, ErrorKind};

use crate::common::*;

fn files(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn a_closed_engine_creates_no_files_and_fails_requests() {
    for (rig, kept) in [(Rig::new(), &["turnstile"][..]), (Rig::for_service(), &["service", "turnstile"])] {
        let engine = rig.open().await;
        let (jobs, job, peers) = (engine.jobs().unwrap(), name("job"), rig.dir.path().join("locks.db-peers"));
        // A cancelled request keeps running on its thread.
        drop(jobs.swap(&job, None, Some("ran")).now_or_never());
        engine.close_files().await;
        assert_eq!(files(rig.dir.path()), ["locks.db", "locks.db-peers"]);
        assert_eq!(files(&peers), kept);

        fs::remove_dir_all(peers).unwrap();
        fs::remove_file(rig.path()).unwrap();
        let join = engine.join(&[claim("a", 1)]).await.remove(0);
        for error in [join.unwrap_err(), jobs.read(&job).await.unwrap_err()] {
            assert_eq!(error.kind(), ErrorKind::Closed);
            assert!(error.to_string().contains("has been closed; connect again"), "{error}");
        }
        engine.close_files().await;
        drop((engine, jobs));
        assert!(files(rig.dir.path()).is_empty());
    }
}

#[tokio::test]
async fn closing_is_prevented_by_a_holder_but_not_a_minimum_hold() {
    let rig = Rig::new();
    let client = Client::new(rig.open().await).unwrap();
    let _guard = client.mutex("a").unwrap().at_least(Duration::from_secs(3600)).lock().await.unwrap();
    client.engine().close_files().await;
    assert!(is_queued(&rig.open().await.join(&[claim("a", 1)]).await.remove(0).unwrap()));
    client.shutdown(Duration::from_secs(60)).await.unwrap();
    client.engine().close_files().await;
    assert_eq!(files(rig.dir.path()), ["locks.db", "locks.db-peers"]);
}
