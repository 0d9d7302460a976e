//! A loss that only the release finds.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::observe::{Event, Observer, What};
use leasehold_core::{ClaimRef, Client, Engine, ErrorKind, Lease, Leave, Manner};
use tokio::sync::Semaphore;

use crate::common::Told;

/// Records how holds end.
#[derive(Clone, Debug, Default)]
struct Ends(Arc<Mutex<Vec<&'static str>>>);

impl Observer for Ends {
    fn observe(&self, event: &Event<'_>) {
        match event.what {
            What::Released { .. } => self.0.lock().unwrap().push("released"),
            What::Lost { .. } => self.0.lock().unwrap().push("lost"),
            _ => {}
        }
    }
}

fn observed(engine: &Told) -> (Client, Ends) {
    let ends = Ends::default();
    (Client::builder(engine.clone()).observer(Arc::new(ends.clone())).spawn().unwrap(), ends)
}

fn evict(engine: &Told, lease: &Lease) {
    let claim = ClaimRef { name: lease.name().clone(), id: lease.id() };
    drop(engine.memory.leave(&[Leave { claim, manner: Manner::Evict }]));
}

#[tokio::test]
async fn the_caller_and_the_observers_learn_of_a_removed_claim() {
    let engine = Told::default();
    let (client, ends) = observed(&engine);
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    evict(&engine, &guard);
    let error = guard.release().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(error.to_string().contains("the engine no longer has the lock"), "{error}");
    assert_eq!(*ends.0.lock().unwrap(), ["lost"]);
}

#[tokio::test]
async fn work_under_a_removed_claim_is_lost() {
    let engine = Told::default();
    let (client, _) = observed(&engine);
    let work = |lease| {
        evict(&engine, &lease);
        async { Ok::<(), ()>(()) }
    };
    assert_eq!(client.mutex("m").unwrap().run(work).await.unwrap_err().kind(), ErrorKind::Lost);
    assert_eq!(client.job("j").unwrap().run(work).await.unwrap_err().kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn a_shutdown_during_a_release_is_no_loss() {
    let answers = Arc::new(Semaphore::new(1));
    let (client, ends) = observed(&Told { answers: Some(Arc::clone(&answers)), ..Told::default() });
    let mut release = Box::pin(client.mutex("m").unwrap().lock().await.unwrap().release());
    let mut shutdown = Box::pin(client.shutdown(Duration::from_secs(60)));
    assert!((&mut release).now_or_never().is_none() && (&mut shutdown).now_or_never().is_none());
    answers.add_permits(1);
    release.await.unwrap();
    shutdown.await.unwrap();
    assert_eq!(*ends.0.lock().unwrap(), ["released"]);
}
