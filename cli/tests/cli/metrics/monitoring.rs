//! The alert rules and the dashboard in monitoring/.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold::metrics::{BUCKETS, Metrics, facade};
use leasehold::observe::{Event, Observer, What, fence_refused};
use leasehold::{ClaimId, Client, Name};
use leasehold_testkit::events::until;
use leasehold_testkit::prometheus::{Endpoint, Prometheus, promtool};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};
use serde_json::Value;

use crate::support::World;

/// The prefix of the metrics that only the lock service has. Its own tests check them.
const SERVICE: &str = "leasehold_service_";

const REFERENCE: &str = "docs/reference/metrics.md";

pub(super) fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)
}

fn read(file: &str) -> String {
    fs::read_to_string(path(file)).unwrap()
}

fn words<'a>(text: &'a str, prefix: &str) -> BTreeSet<&'a str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with(prefix) && *word != prefix).collect()
}

pub(super) fn exporter() -> PrometheusBuilder {
    BUCKETS.into_iter().fold(PrometheusBuilder::new(), |builder, (name, bounds)| {
        builder.set_buckets_for_metric(Matcher::Full(name.into()), bounds).unwrap()
    })
}

pub(super) async fn client() -> Client {
    leasehold::connect("memory:").add_observer(Metrics::new()).await.unwrap()
}

/// Reports that this process leads an election.
fn lead() {
    let event =
        Event { name: &Name::new("election").unwrap(), id: ClaimId(1), what: What::Role { leader: true } };
    Metrics::new().for_engine("memory").unwrap().observe(&event);
}

fn textfile_of_a_run(world: &World) -> String {
    assert_eq!(
        world
            .ran(&["run", "--metrics-file", "job.prom", "--daemon", "job", "--schedule", "@daily", "true"])
            .code(),
        0
    );
    world.read("job.prom")
}

#[track_caller]
pub(super) fn assert_succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}

#[test]
fn the_rules_the_dashboard_and_the_manual_name_only_emitted_metrics() {
    let recorder = exporter().build_recorder();
    facade::with_local_recorder(&recorder, lead);
    let exported = textfile_of_a_run(&World::new()) + &recorder.handle().render();
    let emitted = words(&exported, "leasehold_");
    for file in ["monitoring/alerts.yml", "monitoring/dashboard.json", "docs/monitoring.md", REFERENCE] {
        let text = read(file);
        let named = &words(&text, "leasehold_") - &words(&text, SERVICE);
        assert!(
            !named.is_empty() && named.is_subset(&emitted),
            "{file}: {:?}",
            named.difference(&emitted).collect::<Vec<_>>()
        );
    }
    let manual = read(REFERENCE);
    for metric in exported.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(manual.contains(&format!("### `{metric}`")), "{metric} has no entry in {REFERENCE}");
    }
}

#[test]
fn every_alert_is_tested_and_documented() {
    let rules = read("monitoring/alerts.yml");
    for file in ["monitoring/alerts.test.yml", "docs/monitoring.md"] {
        assert_eq!(words(&read(file), "Leasehold"), words(&rules, "Leasehold"), "{file}");
    }
}

#[test]
#[ignore = "long: needs promtool"]
fn every_alert_fires_and_stays_quiet() {
    assert_succeeds(promtool().unwrap().args(["test", "rules"]).arg(path("monitoring/alerts.test.yml")));
}

#[test]
#[ignore = "long: needs promtool"]
fn promtool_accepts_the_example_query_of_each_metric() {
    let (world, page) = (World::new(), read(REFERENCE));
    let rule = |(at, entry): (usize, &str)| {
        let (metric, text) = entry.split_once('`').unwrap();
        let query = text.split_once("**Example:**").unwrap().1.split('`').nth(1).unwrap();
        assert!(query.contains(metric), "the example of {metric} is {query}");
        serde_json::json!({"record": format!("example_{at}"), "expr": query})
    };
    let rules: Vec<_> = page.split("\n### `").skip(1).enumerate().map(rule).collect();
    assert!(rules.len() >= 30, "only {} examples were found", rules.len());
    let file = serde_json::json!({"groups": [{"name": "examples", "rules": rules}]});
    fs::write(world.path("rules.yml"), file.to_string()).unwrap();
    assert_succeeds(promtool().unwrap().args(["check", "rules"]).arg(world.path("rules.yml")));
}

#[test]
#[ignore = "long: needs promtool"]
fn promtool_accepts_the_textfile_of_a_run_on_sqlite() {
    let world = World::new();
    textfile_of_a_run(&world);
    let file = File::open(world.path("job.prom")).unwrap();
    assert_succeeds(promtool().unwrap().args(["check", "metrics"]).stdin(file));
}

/// The dashboard's queries of the library's metrics, with "All" selected for each variable.
fn dashboard_queries() -> Vec<String> {
    let mut text = read("monitoring/dashboard.json").replace("$__rate_interval", "1m");
    for variable in ["$job", "$engine", "$group"] {
        text = text.replace(variable, ".*");
    }
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries = targets.map(|target| target["expr"].as_str().unwrap().to_owned());
    queries.filter(|query| !query.contains(SERVICE)).collect()
}

#[tokio::test]
#[ignore = "long: needs Prometheus"]
async fn every_query_of_the_dashboard_has_data_from_a_run_on_sqlite_and_a_program() {
    let [command, program] = [(); 2].map(|()| Endpoint::reserve().unwrap());
    let world = World::new();
    let _never = world.fifo("never");
    let _run = world.run(&["--metrics", &command.addr().to_string(), "job"], "read go < never");

    let (recorder, server) = exporter().with_http_listener(program.addr()).build().unwrap();
    tokio::spawn(server);
    let _recorder = facade::set_default_local_recorder(&recorder);
    let lock = client().await.mutex("m").unwrap();
    lead();

    let prometheus = Prometheus::start(&[&command, &program]).unwrap();
    let of_the_run =
        r#"sum(rate(leasehold_renewals_total{engine="sqlite",group="other",outcome="ok"}[1m])) > 0"#;
    for query in dashboard_queries().iter().map(String::as_str).chain([of_the_run]) {
        until(&format!("`{query}` has data"), async || {
            lock.lock().await.unwrap().release().await.unwrap();
            fence_refused("m");
            prometheus.query(query).unwrap().iter().any(|value| value.is_finite())
        })
        .await;
    }
}
