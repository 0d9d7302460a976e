//! The alert rules on what real processes export. A scrape is continued for half an hour, with a sample each minute.

use std::fs;

use leasehold::metrics::facade;
use leasehold_testkit::events::until;
use leasehold_testkit::prometheus::{Endpoint, promtool};
use serde_json::{Value, json};

use super::monitoring::{assert_succeeds, client, exporter, path};
use super::value;
use crate::support::{Running, World};

const HOLD: &str = "leasehold_oldest_hold_age_seconds";
const WAIT: &str = "leasehold_oldest_wait_age_seconds";
const NEVER: u32 = u32::MAX;

/// Asserts which alerts fire at any time. Each process restarts after `life` minutes, and then does the same again.
#[track_caller]
fn assert_alerts(scrapes: &[&str], life: u32, expected: &[&str]) {
    let mut series = Vec::new();
    for (instance, scrape) in scrapes.iter().enumerate() {
        for line in scrape.lines().filter(|line| line.starts_with("leasehold_")) {
            let (key, value) = line.rsplit_once(' ').unwrap();
            let ((name, labels), value) =
                (key.split_once('{').unwrap_or((key, "}")), value.parse::<f64>().unwrap());
            let at = |minute: u32| match name {
                _ if value == 0.0 => 0.0,
                HOLD | WAIT => value + f64::from(minute % life * 60),
                _ if name.ends_with("_timestamp_seconds") => f64::from(1 + minute / life * life * 60),
                // A process that has released locks goes on doing so.
                _ if name.starts_with("leasehold_hold_duration") => value * f64::from(1 + minute % life),
                _ => value,
            };
            let values: Vec<_> = (0..=30).map(|minute| at(minute).to_string()).collect();
            let key = format!(r#"{name}{{job="app",instance="{instance}",{labels}"#);
            series.push(json!({"series": key, "values": values.join(" ")}));
        }
    }
    let sample = |alert| json!({"labels": format!(r#"{{alertname="Leasehold{alert}"}}"#), "value": 1});
    let query = json!({
        "expr": r#"max by (alertname) (last_over_time(ALERTS{alertstate="firing"}[30m]))"#,
        "eval_time": "30m",
        "exp_samples": expected.iter().map(sample).collect::<Value>(),
    });
    let test = json!({"interval": "1m", "input_series": series, "promql_expr_test": [query]});
    let world = World::new();
    let file = world.path("test.yml");
    fs::write(&file, json!({"rule_files": [path("monitoring/alerts.yml")], "tests": [test]}).to_string())
        .unwrap();
    assert_succeeds(promtool().unwrap().args(["test", "rules"]).arg(file));
}

/// Starts a command that never ends, and scrapes it once `gauge` is above 0.
async fn scraped(world: &World, arguments: &[&str], gauge: &str) -> (String, Running) {
    let (endpoint, mut command) = (Endpoint::reserve().unwrap(), world.leasehold(arguments));
    command.args(["--metrics", &endpoint.addr().to_string(), "sleep", "600"]);
    let running = Running::start(command);
    until(gauge, async || endpoint.scrape().is_ok_and(|scrape| value(&scrape, &[gauge]) > Some(0))).await;
    (endpoint.scrape().unwrap(), running)
}

#[tokio::test]
#[ignore = "long: needs promtool"]
async fn only_undeclared_long_holds_and_waits_alert() {
    let world = World::new();
    let daemon = scraped(&world, &["run", "--daemon", "a"], HOLD).await;
    let standby = scraped(&world, &["run", "--daemon", "a"], WAIT).await;
    let holder = scraped(&world, &["run", "b"], HOLD).await;
    let waiter = scraped(&world, &["run", "b"], WAIT).await;
    assert_alerts(&[&daemon.0, &standby.0], NEVER, &[]);
    assert_alerts(&[&daemon.0, &holder.0], NEVER, &["LongHold"]);
    assert_alerts(&[&standby.0, &waiter.0], NEVER, &["LongWait"]);
    assert_alerts(&[&holder.0, &waiter.0], 5, &[]);
}

#[tokio::test]
#[ignore = "long: needs promtool"]
async fn an_election_alerts_only_if_its_leader_keeps_restarting_or_is_missing() {
    let (world, elect) = (World::new(), ["elect", "e", "--address", "a"]);
    let leader = scraped(&world, &elect, "leasehold_election_last_term").await;
    let candidate = scraped(&world, &elect, WAIT).await;
    assert_alerts(&[&leader.0, &candidate.0], NEVER, &[]);
    assert_alerts(&[&leader.0, &candidate.0], 10, &[]);
    assert_alerts(&[&leader.0, &candidate.0], 2, &["LeaderFlapping"]);
    assert_alerts(&[&candidate.0], NEVER, &["NoLeader"]);
}

#[tokio::test]
#[ignore = "long: needs promtool"]
async fn a_hung_hold_alerts_in_a_leader_that_is_busy_with_other_locks() {
    let recorder = exporter().build_recorder();
    let _recorder = facade::set_default_local_recorder(&recorder);
    let (client, scrape) = (client().await, || recorder.handle().render());
    let campaign = client.election("e").unwrap().campaign("a").unwrap();
    let _term = campaign.elected().await.unwrap();
    let hung = client.mutex("hung").unwrap().lock().await.unwrap();
    client.mutex("brief").unwrap().lock().await.unwrap().release().await.unwrap();
    until("the hold has an age", async || value(&scrape(), &[HOLD]) > Some(0)).await;
    assert_alerts(&[&scrape()], NEVER, &["LongHold"]);
    hung.release().await.unwrap();
    until("only the term is left", async || value(&scrape(), &[HOLD]) == Some(0)).await;
    assert_alerts(&[&scrape()], NEVER, &[]);
}
