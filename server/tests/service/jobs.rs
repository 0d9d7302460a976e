//! Job records through the service, and their metrics.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, UNIX_EPOCH};

use leasehold::job::{Begin, Calendar, End, JobStore, RECORD_BYTES_MAX, Ran};
use leasehold::{Client, Engine, ErrorKind, Name, Query};
use leasehold_core::ListingHandle;
use leasehold_core::job::{Call, Records};
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_server::Right;
use serde_json::{Value, json};

use crate::spy::Spy;
use crate::support::{Http, Service, eventually};
use crate::tokens::TokensFile;

const HOUR_MS: u64 = 3_600_000;

impl Http {
    /// Creates the record of an hourly job. Each entry of `runs` gives how many minutes ago the run started, and how it ended.
    /// Returns the start times in milliseconds.
    pub(crate) async fn record_job(&self, name: &str, runs: &[(u64, Value)]) -> Vec<u64> {
        let now_ms = leasehold::Env::system().clock.wall_micros() / 1000;
        let starts: Vec<u64> =
            runs.iter().map(|(minutes, _)| now_ms / 1000 * 1000 - minutes * 60_000).collect();
        let run = |(start, (_, end)): (&u64, &(u64, Value))| {
            let duration = (!end.is_null()).then_some(2000);
            json!({"owner": "web-1:42", "token": start, "start_ms": start, "duration_ms": duration, "end": end, "period_ms": HOUR_MS})
        };
        let record = json!({"version": 1, "runs": starts.iter().zip(runs).map(run).collect::<Vec<_>>()});
        self.create_record(name, &record.to_string()).await;
        starts
    }

    pub(crate) async fn create_record(&self, name: &str, record: &str) {
        let answer = self.post("/v1/job/swap", json!({"name": name, "new": record})).await;
        assert_eq!(answer.expect(200)["swapped"], true);
    }
}

async fn connect(service: &Service, options: &str) -> Client {
    leasehold::connect(&format!("leasehold://{}{options}", service.address)).await.unwrap()
}

async fn runs(client: &Client, name: &str) -> leasehold::Result<bool> {
    let job = client.job(name)?.once_per(Duration::from_millis(HOUR_MS));
    Ok(matches!(job.run(|_| async { Ok::<_, ()>(()) }).await?, Ran::Here { unrecorded: None, .. }))
}

#[tokio::test]
async fn running_needs_lock_right_and_history_lock_or_read() {
    let tokens = TokensFile::new();
    let secrets = [
        tokens.grant("worker", &["shop/", "mail/"], &[Right::Lock]),
        tokens.grant("reader", &["shop/"], &[Right::Read]),
    ];
    let service = Service::with(|config| config.tokens = Some(tokens.path.clone())).await;
    let worker = connect(&service, &format!("?token={}", secrets[0])).await;
    let reader = connect(&service, &format!("?token={}", secrets[1])).await;
    let name = "shop/a&b=c +%";
    assert!(runs(&worker, name).await.unwrap() && !runs(&worker, name).await.unwrap());
    assert!(runs(&worker, "mail/private").await.unwrap());
    assert!(reader.job(name).unwrap().history().await.unwrap().last_success().is_some());

    let all = || Query { limit: 100, ..Query::default() };
    let listed = reader.jobs(all(), None).await.unwrap().jobs;
    assert_eq!(listed.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), [name]);
    for path in ["/metrics", "/dashboard/overview"] {
        let text = service.client_with(&secrets[1]).get(path).await.text;
        assert!(text.contains(name) && !text.contains("private"), "{text}");
    }
    for refusal in [
        runs(&worker, "other").await.unwrap_err(),
        worker.jobs(all(), None).await.unwrap_err(),
        reader.job(name).unwrap().forget().await.unwrap_err(),
        reader.job("mail/private").unwrap().history().await.unwrap_err(),
    ] {
        assert_eq!(refusal.kind(), ErrorKind::Denied, "{refusal}");
    }
}

#[tokio::test]
async fn invalid_records_are_refused() {
    let service = Service::start().await;
    for record in [String::new(), "a\0".into(), "x".repeat(RECORD_BYTES_MAX + 1)] {
        let problem =
            service.http.post("/v1/job/swap", json!({"name": "job", "new": record})).await.expect(400);
        assert!(problem["detail"].as_str().unwrap().contains("1 to 49152 bytes"), "{problem}");
    }
    assert_eq!(service.http.get("/v1/jobs").await.expect(200), json!({"jobs": [], "next": null}));
}

#[tokio::test]
async fn the_metrics_tell_which_jobs_are_overdue() {
    let service = Service::start().await;
    let (http, success, failure) = (&service.http, json!({"exit": 0}), json!({"exit": 3}));
    let starts = http.record_job(r#"recent \""#, &[(70, success.clone()), (10, failure.clone())]).await;
    http.record_job("stopped", &[(100, success)]).await;
    http.record_job("failing", &[(1, failure)]).await;
    http.record_job("starting", &[(1, Value::Null)]).await;
    http.record_job("dying", &[(2, Value::Null), (1, Value::Null)]).await;
    http.create_record("damaged", "{").await;
    // Enough jobs to fill more than one page of `/v1/jobs`.
    for nth in 0..40 {
        http.record_job(&format!("a{nth}"), &[(1, json!("succeeded"))]).await;
    }
    http.await_metrics(&[
        &format!(
            r#"service_job_last_success_timestamp_seconds{{name="recent \\\""}} {}"#,
            starts[0] / 1000 + 2
        ),
        r#"service_job_last_success_timestamp_seconds{name="failing"} 0"#,
        r#"service_job_period_seconds{name="stopped"} 3600"#,
        r#"service_job_overdue{name="recent \\\""} 0"#,
        r#"service_job_overdue{name="stopped"} 1"#,
        r#"service_job_overdue{name="failing"} 1"#,
        r#"service_job_overdue{name="starting"} 0"#,
        r#"service_job_overdue{name="dying"} 1"#,
        r#"service_job_overdue{name="damaged"} 1"#,
    ])
    .await;
}

#[tokio::test]
async fn the_dashboard_calls_a_new_job_failed_and_not_overdue() {
    let service = Service::start().await;
    let (http, failure) = (&service.http, json!({"exit": 3}));
    http.record_job("new", &[(1, failure.clone())]).await;
    http.record_job("old", &[(100, failure.clone()), (1, failure)]).await;
    let jobs = http.get("/dashboard/overview").await.expect(200)["jobs"].take();
    let shown = [0, 1].map(|row| ["name", "failed", "overdue"].map(|key| jobs["rows"][row][key].clone()));
    assert_eq!(json!(shown), json!([["new", true, false], ["old", true, true]]));
}

#[tokio::test]
async fn engine_without_records_rejects_jobs_and_lists_none() {
    let (without_records, _directory) = Spy::start().await;
    let service = Service::over(without_records, |_| {}).await;
    let error = runs(&connect(&service, "").await, "job").await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Unsupported && error.to_string().contains("cannot store job records"),
        "{error}"
    );
    let jobs = service.http.get("/dashboard/overview").await.expect(200)["jobs"].take();
    assert_eq!(
        json!(["rows", "total", "truncated", "error"].map(|key| &jobs[key])),
        json!([[], 0, false, null])
    );
}

#[tokio::test]
async fn failed_and_overdue_jobs_are_reported() {
    let service = Service::start().await;
    let client = connect(&service, "").await;
    let job = |name| client.job(name).unwrap();
    let mut guards = Vec::new();
    let (failed, succeeded) = (Some(End::Failed), Some(End::Succeeded));
    for (name, end) in [
        ("failed", failed),
        ("repaired", failed),
        ("repaired", succeeded),
        ("died", None),
        ("retrying", failed),
        ("retrying", None),
    ] {
        let guard = client.mutex(name).unwrap().lock().await.unwrap();
        let Ok(Begin::Started(started)) = job(name).once_for("v1").attempt().unwrap().begin(&guard).await
        else {
            panic!("{name}")
        };
        match end {
            Some(end) => started.finish(end).await.unwrap(),
            None if name == "died" => guard.release().await.unwrap(),
            None => guards.push(guard),
        }
    }
    let yearly = |name| job(name).schedule(Calendar::new("@yearly", Some("UTC")).unwrap());
    drop(yearly("current").run(|_| async { Ok::<_, ()>(()) }).await.unwrap());
    let guard = client.mutex("hung").unwrap().lock().await.unwrap();
    let long_ago = UNIX_EPOCH + Duration::from_secs(1_600_000_000);
    let _started = yearly("hung").attempt().unwrap().called_at(long_ago).begin(&guard).await.unwrap();
    service
        .http
        .await_metrics(&[
            r#"service_job_failed{name="failed"} 1"#,
            r#"service_job_failed{name="repaired"} 0"#,
            r#"service_job_failed{name="died"} 1"#,
            r#"service_job_failed{name="retrying"} 0"#,
            r#"service_job_overdue{name="current"} 0"#,
            r#"service_job_overdue{name="hung"} 1"#,
        ])
        .await;
    let jobs = service.http.get("/dashboard/overview").await.expect(200)["jobs"].take();
    assert!(jobs["total"] == 6 && jobs["in_trouble"] == 3, "{jobs}");
    assert!(jobs["rows"][2]["schedule"]["missed"].as_u64() >= Some(5), "{jobs}");
}

#[tokio::test]
async fn overdue_job_is_reported_beyond_the_series_limit() {
    let directory = leasehold_testkit::scratch().unwrap();
    let engine =
        leasehold_server::open(&format!("sqlite:{}/locks.db", directory.path().display())).await.unwrap();
    let healthy = r#"{"version":1,"runs":[{"owner":"a","token":1,"start_ms":1,"end":"succeeded"}]}"#;
    for nth in 0..2100 {
        leasehold_testkit::jobs::create(&*engine, &format!("billing/{nth}"), healthy).await;
    }
    leasehold_testkit::jobs::create(&*engine, "shop/fine", healthy).await;
    leasehold_testkit::jobs::create(&*engine, "shop/sync", "{").await;
    let tokens = TokensFile::new();
    let secrets =
        [tokens.grant("shop", &["shop/"], &[Right::Read]), tokens.grant("all", &[], &[Right::Read])];
    let service = Service::over(engine, |config| config.tokens = Some(tokens.path.clone())).await;
    for secret in &secrets {
        service
            .client_with(secret)
            .await_metrics(&[r#"service_job_overdue{name="shop/sync"} 1"#, "service_jobs_incomplete 0"])
            .await;
    }
    service.client_with(&secrets[0]).await_metrics(&[r#"service_job_overdue{name="shop/fine"} 0"#]).await;
}

/// An engine whose listings of jobs are incomplete.
#[derive(Debug, Clone)]
struct Resharding(Arc<dyn Engine>);

impl Wrapper for Resharding {
    fn inner(&self) -> &dyn Engine {
        &*self.0
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(Arc::new(self.clone()))
    }
}

impl JobStore for Resharding {
    fn read<'a>(&'a self, _: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(ready(Ok(None)))
    }

    fn swap<'a>(&'a self, _: &'a Name, _: Option<&'a str>, _: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(ready(Ok(true)))
    }

    fn list<'a>(&'a self, _: &'a Query, _: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(ready(Ok(Records { incomplete: Some("keys are moving"), ..Records::default() })))
    }

    leasehold_core::without!(warning);
}

#[tokio::test]
async fn an_incomplete_listing_of_jobs_reaches_the_metrics_and_the_clients() {
    let (spy, _directory) = Spy::start().await;
    let service = Service::over(Arc::new(Resharding(spy)), |_| {}).await;
    service.http.await_metrics(&["service_jobs_incomplete 1"]).await;
    let client = leasehold::connect(&format!("leasehold://{}", service.address)).await.unwrap();
    let page = client.jobs(Query { limit: 9, ..Query::default() }, None).await.unwrap();
    assert!(page.incomplete.is_some());
}

/// An engine whose listings of jobs never end. It counts them.
#[derive(Debug, Clone)]
struct Stalled(Arc<dyn Engine>, Arc<AtomicUsize>);

impl Wrapper for Stalled {
    fn inner(&self) -> &dyn Engine {
        &*self.0
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(Arc::new(self.clone()))
    }
}

impl JobStore for Stalled {
    fn read<'a>(&'a self, _: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(ready(Ok(None)))
    }

    fn swap<'a>(&'a self, _: &'a Name, _: Option<&'a str>, _: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(ready(Ok(true)))
    }

    fn list<'a>(&'a self, _: &'a Query, _: Option<&'a ListingHandle>) -> Call<'a, Records> {
        self.1.fetch_add(1, SeqCst);
        Box::pin(pending())
    }

    leasehold_core::without!(warning);
}

#[tokio::test]
async fn slow_job_listings_delay_no_other_read() {
    let ((spy, _directory), begun) = (Spy::start().await, Arc::new(AtomicUsize::new(0)));
    let service = Service::over(Arc::new(Stalled(spy, begun.clone())), |_| {}).await;
    for http in [service.http.clone(), service.http.clone()] {
        tokio::spawn(async move { http.try_send("GET", "/v1/jobs", &[], String::new()).await });
    }
    eventually(async || (begun.load(SeqCst) == 2).then_some(())).await;
    for path in ["/v1/job?name=a", "/v1/locks"] {
        service.http.get(path).await.expect(200);
    }
    service.http.create_record("a", "{}").await;
}
