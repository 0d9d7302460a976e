//! A restored snapshot brings back claims that have ended, under a session that is still renewed.

use leasehold_core::kit::ordered::Store;
use leasehold_core::{ClaimId, Result};
use leasehold_testkit::consul::Consul as Server;

use crate::support::*;

fn snapshot(server: &Server, verb: &str) {
    server.ctl(["snapshot", verb, &server.folder().join("snapshot").display().to_string()]).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restore_only_released_locks_become_free() {
    let server = Server::start().unwrap();
    let url = format!("{}?timeout=2m", server.url());
    let (service, other) = (client(&url, LONG).await, client(&url, LONG).await);
    let leader = service.mutex("leader").unwrap().lock().await.unwrap();
    let job = service.mutex("job").unwrap().lock().await.unwrap();
    snapshot(&server, "save");
    let before = job.token();
    job.release().await.unwrap();
    snapshot(&server, "restore");
    let job = within("the lock comes free", other.mutex("job").unwrap().lock()).await.unwrap();
    assert!(job.token() > before);
    assert!(leader.is_valid() && lock_session(&server, "leader").is_some());
}

/// If a sweep ran between their release and the restore, the client has forgotten the released claims, and must still
/// find them.
#[tokio::test]
async fn sweeps_find_restored_claims_however_long_ago_they_left() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?timeout=2m", server.url())).await;
    let store = engine.store();
    let session = store.open(LONG).await.unwrap().id;
    let sweep = async || -> Result<Vec<ClaimId>> {
        let mut ids: Vec<_> = store.owned(&session).await?.iter().map(|owned| owned.id).collect();
        ids.sort();
        Ok(ids)
    };
    let release = async || {
        for owned in store.owned(&session).await.unwrap() {
            store.exit(&owned.name, &owned.key).await.unwrap();
        }
    };
    let claims = [claim("m", 1), claim("m", 2), share("s", 3, (1, 2)), share("s", 4, (1, 2))];
    for sweeps_between in [2, 0] {
        for claim in &claims {
            store.enter(&session, claim).await.unwrap();
        }
        snapshot(&server, "save");
        release().await;
        for _ in 0..sweeps_between {
            assert_eq!(sweep().await.unwrap(), []);
        }
        snapshot(&server, "restore");
        // Sweeps keep reporting the restored claims until they have been removed.
        for _ in 0..2 {
            assert_eq!(ask(sweep).await, [1, 2, 3, 4].map(ClaimId));
        }
        release().await;
        assert_eq!(sweep().await.unwrap(), []);
    }
}
