//! The dashboard's files and data over HTTP.

use serde_json::{Value, json};

use super::{Guarded, TTL_MS, Waiters, hold, hold_many};
use crate::support::{Http, Service, eventually};

pub(super) async fn overview(http: &Http, query: &str) -> Value {
    http.get(&format!("/dashboard/overview?{query}")).await.expect(200)
}

/// Waits until the overview has these totals of locks, holders, waiters and contended locks, and returns it.
async fn overview_with(http: &Http, query: &str, [locks, holders, waiters, contended]: [u32; 4]) -> Value {
    let totals = json!({"locks": locks, "holders": holders, "waiters": waiters, "contended": contended});
    eventually(async || Some(overview(http, query).await).filter(|overview| overview["totals"] == totals))
        .await
}

fn names(overview: &Value) -> Vec<&str> {
    overview["locks"].as_array().unwrap().iter().map(|lock| lock["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn static_files_need_no_token_and_have_strict_headers() {
    let guarded = Guarded::start().await;
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/src/dashboard/page");
    for file in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        let path = if name == "index.html" { "/".into() } else { format!("/dashboard/{name}") };
        let answer = guarded.service.http.get(&path).await;
        assert_eq!(answer.status, 200, "{path}");
        assert_eq!(answer.text, std::fs::read_to_string(file.path()).unwrap());
        let content_type = match name.rsplit('.').next().unwrap() {
            "js" => "text/javascript; charset=utf-8".into(),
            "svg" => "image/svg+xml".into(),
            extension => format!("text/{extension}; charset=utf-8"),
        };
        assert_eq!(answer.headers["content-type"], content_type);
        assert_eq!(answer.headers["x-content-type-options"], "nosniff");
        let policy = answer.headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none';") && policy.contains("frame-ancestors 'none'"));
        assert!(!policy.contains("unsafe") && !policy.contains(['*', ':']), "{policy}");
    }
}

#[tokio::test]
async fn pages_have_each_lock_once_and_no_companion() {
    let service = Service::start().await;
    let (http, expected) = (&service.http, (100..200).map(|index| format!("job/{index}")));
    let others = ["job/100#leasehold-leader", "other"].map(String::from);
    hold_many(http, 1, expected.clone().chain(others)).await;
    let first = overview_with(http, "prefix=job/", [100, 100, 0, 0]).await;
    let second = overview(http, "prefix=job/&skip=50").await;
    assert_eq!([names(&first), names(&second)].concat(), expected.collect::<Vec<_>>());
    assert_eq!([&first["page"]["next"], &second["page"]["next"]], [&json!(50), &Value::Null]);
    assert_eq!([&first["page"]["previous"], &second["page"]["previous"]], [&Value::Null, &json!(0)]);
    assert_eq!([&first["page"]["skipped"], &second["page"]["skipped"]], [0, 50]);
    assert_eq!(first["truncated"], false);
    http.get("/dashboard/overview?contended=maybe").await.expect(400);
}

#[tokio::test]
async fn the_locks_with_the_most_waiters_come_first() {
    let service = Service::start().await;
    let (http, mut waiters) = (&service.http, Waiters::default());
    hold_many(http, 1, (100..160).map(|index| format!("job/{index}"))).await;
    for name in ["job/159", "job/158", "job/159", "job/120"] {
        waiters.add(http, name, "waiter");
    }
    let first = overview_with(http, "", [60, 60, 4, 3]).await;
    assert_eq!(names(&first)[..4], ["job/159", "job/120", "job/158", "job/100"]);
    assert_eq!(names(&overview(http, "sort=name").await)[..2], ["job/100", "job/101"]);
    assert_eq!(
        overview(http, "skip=500").await["page"]["previous"],
        50,
        "a page that has gone leads to the last"
    );
}

#[tokio::test]
async fn details_read_a_lock_before_reporting_it_free() {
    let guarded = Guarded::start().await;
    let reader = &guarded.reader;
    // The snapshot is older than these locks, and leaves companions out.
    let free = overview(reader, "lock=shop/1").await;
    assert_eq!([&free["lock"], &free["lock_error"]], [&Value::Null; 2]);
    hold_many(
        &guarded.admin,
        1,
        ["shop/1", "shop/1#leasehold-leader", "bank/1"].map(String::from).into_iter(),
    )
    .await;
    for name in ["shop/1", "shop/1%23leasehold-leader"] {
        assert_eq!(overview(reader, &format!("lock={name}")).await["lock"]["holder_count"], 1);
    }
    for (name, why) in
        [("bank/1", "does not cover"), ("bank/free", "does not cover"), ("shop/%01", "control")]
    {
        let unknown = overview(reader, &format!("lock={name}")).await;
        assert!(
            unknown["lock"].is_null() && unknown["lock_error"].as_str().unwrap().contains(why),
            "{unknown}"
        );
    }
}

#[tokio::test]
async fn counts_include_the_claims_that_are_not_listed() {
    let service = Service::start().await;
    let (http, mut waiters) = (&service.http, Waiters::default());
    hold_many(http, 300, std::iter::repeat_n("pool".into(), 201)).await;
    hold(http, "hot", json!({})).await;
    // This is more waiters than the service queues at the engine, so some stay in its backlog.
    (0..70).for_each(|_| waiters.add(http, "hot", "waiter"));
    let overview = overview_with(http, "contended=true&lock=pool", [2, 202, 70, 1]).await;
    assert_eq!(names(&overview), ["hot"]);
    let (hot, pool) = (&overview["locks"][0], &overview["lock"]);
    assert_eq!([&hot["waiter_count"], &pool["holder_count"], &pool["weight_held"]], [70, 201, 201]);
    assert_eq!(pool["holders"].as_array().unwrap().len(), 200);
    let lists_all = |overview: &Value| overview["lock"]["waiters"].as_array().unwrap().len() == 70;
    eventually(async || Some(self::overview(http, "lock=hot").await).filter(lists_all)).await;
}

#[tokio::test]
async fn a_pool_is_shown_to_a_principal_that_may_read_only_its_members() {
    let guarded = Guarded::start().await;
    let names =
        ["shop", "shop/1", "shop/1#leasehold-pool-00000000", "bank/1", "bank/1#leasehold-pool-00000000"];
    hold_many(&guarded.admin, 1, names.map(String::from).into_iter()).await;
    let seen = overview_with(&guarded.reader, "lock=shop", [1, 1, 1, 1]).await;
    assert!(
        seen["lock"].is_null() && seen["lock_error"].is_null() && seen["pool"]["waiter_count"] == 1,
        "{seen}"
    );
    let other = overview(&guarded.reader, "lock=bank&job=bank/1").await;
    assert!(
        other["pool"].is_null() && other["members"] == json!([]) && other["job_error"].is_string(),
        "{other}"
    );
}

#[tokio::test]
async fn locks_with_a_common_prefix_are_no_pool() {
    let service = Service::start().await;
    hold(&service.http, "deploy/migrate", json!({})).await;
    let seen = overview_with(&service.http, "lock=deploy", [1, 1, 0, 0]).await;
    assert_eq!(json!([seen["lock"], seen["pool"], seen["member_count"]]), json!([null, null, 1]));
}

#[tokio::test]
async fn times_are_corrected_for_the_age_of_the_snapshot() {
    let service = Service::start().await;
    hold(&service.http, "job", json!({})).await;
    let is_cached =
        |overview: &Value| overview["totals"]["locks"] == 1 && overview["age_ms"].as_u64() > Some(100);
    let overview = eventually(async || Some(overview(&service.http, "").await).filter(is_cached)).await;
    let (age, holder) = (overview["age_ms"].as_u64().unwrap(), &overview["locks"][0]["holders"][0]);
    assert!(holder["age_ms"].as_u64().is_none_or(|held| held >= age), "{overview}");
    assert!(holder["ttl_left_ms"].as_u64().unwrap() <= TTL_MS - age, "{overview}");
}

#[tokio::test]
async fn overview_shows_a_principal_only_its_prefixes() {
    let guarded = Guarded::start().await;
    let (admin, reader, mut waiters) = (&guarded.admin, &guarded.reader, Waiters::default());
    for name in ["bank/1", "shop/1"] {
        hold(admin, name, json!({})).await;
    }
    for name in ["bank/1", "bank/1", "shop/1"] {
        waiters.add(admin, name, "waiter");
    }
    // The first overview takes a sample, which should have these waiters.
    for (name, count) in [("bank/1", 2), ("shop/1", 1)] {
        let listed = async || admin.get(&format!("/v1/lock?name={name}")).await.expect(200);
        eventually(async || listed().await["waiters"].get(count - 1).map(drop)).await;
    }
    let peak = |overview: &Value| {
        let samples = overview["history"]["samples"].as_array().unwrap().iter();
        samples.map(|sample| ["waiters", "contended"].map(|key| sample[key].as_u64().unwrap())).max()
    };
    eventually(async || (peak(&overview(admin, "").await) == Some([3, 2])).then_some(())).await;
    assert_eq!(peak(&overview(admin, "prefix=bank/").await), Some([2, 1]));

    let own = overview_with(reader, "lock=bank/1", [1, 1, 1, 1]).await;
    assert_eq!((names(&own), peak(&own)), (vec!["shop/1"], Some([1, 1])));
    assert!(!own.to_string().contains("bank"), "{own}");
    assert_eq!(peak(&overview_with(reader, "prefix=bank/", [0; 4]).await), Some([0, 0]));
    guarded.worker.get("/dashboard/overview").await.expect(403);
    guarded.service.http.get("/dashboard/overview").await.expect(401);
}
