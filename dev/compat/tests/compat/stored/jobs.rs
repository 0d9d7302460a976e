//! The job records that the releases stored: their histories are unchanged, and they still decide which calls run.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold::job::{Calendar, History, Ran, Run};
use leasehold::{Client, Engine, ErrorKind, Job, Query};
use serde_json::{Map, Value, json};

use super::engines::{UPTIME, WALL_CLOCK, stopped};
use super::{copy, entries, expected};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn millis(time: SystemTime) -> u128 {
    time.duration_since(UNIX_EPOCH).unwrap().as_millis()
}

/// A run as `expected.json` has it.
fn describe(run: &Run) -> Value {
    json!({
        "owner": run.owner(),
        "token": run.token(),
        "start_ms": millis(run.started()),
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

pub(super) async fn assert_jobs_continue(engine: Arc<dyn Engine>, recorded: &Value) {
    let client = Client::builder_dyn(engine).env(stopped(UPTIME)).spawn().unwrap();
    let mut listed = Map::new();
    for (name, history) in client.jobs(Query { limit: 100, ..Query::default() }, None).await.unwrap().jobs {
        listed.insert(name.to_string(), history.unwrap().runs().iter().map(describe).collect());
    }
    assert_eq!(Value::Object(listed), recorded["jobs"]);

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
    if let Some(outlook) = recorded.get("outlook") {
        assert_companions_continue(&client, outlook).await;
    }
}

/// What only a companion record has: a calendar, the number of starts, and the keys that the main record has dropped.
async fn assert_companions_continue(client: &Client, recorded: &Value) {
    let now = UNIX_EPOCH + Duration::from_micros(WALL_CLOCK);
    let calendar = Calendar::new("30 0 * * *", Some("Europe/Berlin")).unwrap();
    let scheduled = |name| client.job(name).unwrap().schedule(calendar.clone());
    let outlook = scheduled("report").history().await.unwrap().outlook(now).expect("it has a calendar");
    let seen = json!({
        "expression": outlook.expression,
        "zone": outlook.zone,
        "next_due_ms": millis(outlook.next_due),
        "missed_ms": outlook.missed.into_iter().map(millis).collect::<Vec<_>>(),
    });
    assert_eq!(&seen, recorded);
    assert!(!runs(scheduled("report")).await, "it ran half an hour ago");
    assert_eq!(scheduled("report").attempt().unwrap().called_at(now + DAY).settled_by().await.unwrap(), None);

    let import = |key| client.job("import").unwrap().once_for(key);
    for failed_twice in [scheduled("retried"), import("failed")] {
        let call = async |limit| failed_twice.clone().attempts(limit).run(async |_| Ok::<(), ()>(())).await;
        assert_eq!(call(2).await.unwrap_err().kind(), ErrorKind::Refused);
        let third = call(3).await.unwrap();
        assert!(matches!(third, Ran::Here { unrecorded: None, .. }), "{third:?}");
    }
    // That run has rewritten the companion.
    assert!(!runs(import("done")).await, "it has succeeded");
    assert!(!runs(import("final")).await, "it has failed, but runs at most once");
}

/// What 7d93b8f0 added: stopped runs, each run's scheduled time, and the companion's notes of warnings.
pub(super) async fn assert_stopped_runs_continue(engine: Arc<dyn Engine>, recorded: &Value) {
    let client = Client::builder_dyn(engine).env(stopped(UPTIME)).spawn().unwrap();
    let job = |name: &str| client.job(name).unwrap();
    for (name, runs) in recorded.as_object().unwrap() {
        let with_time = |run: &Run| json!([describe(run), run.scheduled().map(millis)]);
        let history = job(name).history().await.unwrap();
        assert_eq!(&history.runs().iter().map(with_time).collect::<Value>(), runs, "{name}");
    }

    let keyed = |key| job("stopped").once_for(key);
    let limited = keyed("v1").attempts(1).run(async |_| Ok::<(), ()>(())).await;
    assert_eq!(limited.unwrap_err().kind(), ErrorKind::Refused, "a stopped run is an attempt");
    assert!(runs(keyed("v1")).await, "it was stopped");
    assert!(!runs(keyed("final")).await, "it was stopped, but runs at most once");

    let scheduled = |name, expression| job(name).schedule(Calendar::new(expression, Some("UTC")).unwrap());
    assert!(runs(scheduled("stopped-nightly", "30 23 * * *")).await, "it was stopped");
    let late = scheduled("warned", "0 0 3 ? 2 1#5").attempt().unwrap();
    let settled = late.settled_by().await.unwrap().expect("it has succeeded");
    assert_eq!(late.skip_warning(Some(&settled)).await, None, "the release has warned of a late call");
}

#[test]
fn a_stored_run_keeps_its_exception_and_its_time_limit() {
    for (name, record) in entries("job-results") {
        let history = History::parse(&name.parse().unwrap(), &record).unwrap();
        let with_details =
            |run: &Run| json!([run.end(), run.exception(), run.time_limit().map(|limit| limit.as_millis())]);
        assert_eq!(history.runs().iter().map(with_details).collect::<Value>(), expected("job-results")[name]);
    }
}

/// The release ran the job for 00:30 on a host whose rules put Berlin four hours further east.
#[tokio::test]
async fn a_stored_local_time_settles_that_time_under_other_rules() {
    let directory = copy("sqlite-local");
    let url = format!("sqlite:{}", directory.path().join("locks.db").display());
    let engine = leasehold::open_on(&url, stopped(UPTIME)).await.unwrap();
    let client = Client::builder_dyn(engine.clone()).env(stopped(UPTIME)).spawn().unwrap();
    let calendar = Calendar::new("30 0 * * *", Some("Europe/Berlin")).unwrap();
    let job = client.job("report").unwrap().schedule(calendar);
    let settled_at = async |micros| {
        let attempt = job.attempt().unwrap().called_at(UNIX_EPOCH + Duration::from_micros(micros));
        attempt.settled_by().await.unwrap().map(|run| describe(&run))
    };
    let recorded = expected("sqlite-local");
    assert_eq!(settled_at(WALL_CLOCK).await.as_ref(), Some(&recorded["run"]));
    assert_eq!(settled_at(WALL_CLOCK + DAY.as_micros() as u64).await, None);

    // A later run rewrites the record.
    assert!(runs(client.job("report").unwrap().once_for("key")).await);
    let record = engine.jobs().unwrap().read(&"report".parse().unwrap()).await.unwrap().unwrap();
    assert_eq!(serde_json::from_str::<Value>(&record).unwrap()["runs"][0]["local"], recorded["local"]);
}
