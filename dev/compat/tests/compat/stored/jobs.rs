//! The job records that 2d243c0d stored: their histories are unchanged, and they still decide which calls run.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use leasehold::job::{Ran, Run};
use leasehold::{Client, Engine, Job, Query};
use serde_json::{Map, Value, json};

use super::engines::{UPTIME, stopped};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A run as `expected.json` has it.
fn describe(run: &Run) -> Value {
    json!({
        "owner": run.owner(),
        "token": run.token(),
        "start_ms": run.started().duration_since(UNIX_EPOCH).unwrap().as_millis(),
        "duration_ms": run.duration().map(|span| span.as_millis()),
        "end": run.end(),
        "key": run.key(),
        "period_ms": run.period().map(|span| span.as_millis()),
    })
}

/// Calls the job, and returns whether it ran. A run must follow the stored ones, with a higher token.
async fn runs(job: Job) -> bool {
    let before = job.history().await.unwrap();
    match job.run(async |_| Ok::<(), ()>(())).await.unwrap() {
        Ran::Here { unrecorded: None, .. } => {}
        Ran::Elsewhere(_) => return false,
        other => panic!("{other:?}"),
    }
    let after = job.history().await.unwrap();
    let (new, stored) = after.runs().split_last().unwrap();
    assert_eq!(stored, before.runs());
    assert!(new.is_success() && stored.iter().all(|run| run.token() < new.token()), "{after:?}");
    true
}

pub(super) async fn assert_jobs_continue(engine: Arc<dyn Engine>, histories: &Value) {
    let client = Client::builder_dyn(engine).env(stopped(UPTIME)).spawn().unwrap();
    let mut listed = Map::new();
    for (name, history) in client.jobs(Query { limit: 100, ..Query::default() }).await.unwrap().jobs {
        listed.insert(name.to_string(), history.unwrap().runs().iter().map(describe).collect());
    }
    assert_eq!(&Value::Object(listed), histories);

    let job = |name| client.job(name).unwrap();
    let nightly = job("nightly").once_per(DAY);
    assert!(!runs(nightly.clone()).await, "the last run was a minute ago");
    let last = nightly.history().await.unwrap().last_scheduled().unwrap().started();
    assert_eq!(nightly.attempt().unwrap().called_at(last + DAY).settled_by().await.unwrap(), None);

    let migration = |key| job("migrate/zürich {1}").once_for(key);
    assert!(!runs(migration("v1 'é' \"x\"")).await, "it has succeeded");
    assert!(runs(migration("v2")).await, "it has failed");
    assert!(!runs(migration("v3")).await, "it has no end, but runs at most once");
    assert!(runs(job("failing")).await);
    assert!(runs(job("forgotten").once_for("v1")).await, "its record was removed");
}
