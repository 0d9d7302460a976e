//! The names, types and labels of the documented metrics, which dashboards and alert rules select by.

use std::io::{Read, Write};
use std::net::TcpStream;

use leasehold_testkit::events::until;
use leasehold_testkit::prometheus::Endpoint;
use nix::sys::signal::Signal;

use super::{Holder, stdout, words};
use crate::support::{BOUND, Running, World};

// Each line has a metric's name and type, and its labels. `label=a,b` needs a series for each value.

/// Those of a client and of the service.
const COMMON: &str = "
    leasehold_wait_duration_seconds            histogram  engine group outcome=acquired,busy,timed_out,withdrawn,failed
    leasehold_hold_duration_seconds            histogram  engine group outcome=released,lost
    leasehold_engine_request_duration_seconds  histogram  engine verb=join error_type=none
    leasehold_renewals_total                   counter    engine=sqlite group=other,jobs/* outcome=ok,failed
    leasehold_overloaded_total                 counter    engine group
    leasehold_lost_total                       counter    engine group";

const CLIENT: &str = "
    leasehold_holds                               gauge    engine group textfile=job
    leasehold_waiters                             gauge    engine group
    leasehold_at_risk_total                       counter  engine group
    leasehold_token_unread_total                  counter  engine group
    leasehold_fence_rejected_total                counter  group
    leasehold_leader                              gauge    engine group name=jobs/b
    leasehold_election_leader_changes_total       counter  engine group name=jobs/b
    leasehold_election_last_term_timestamp_seconds  gauge  engine group name=jobs/b
    leasehold_in_flight_limit                     gauge    engine locks=free,taken
    leasehold_engine_failures_total               counter  engine
    leasehold_last_loss_timestamp_seconds         gauge    engine group
    leasehold_run_last_exit_code                  gauge    textfile
    leasehold_run_last_end_timestamp_seconds      gauge    textfile
    leasehold_run_next_success_timestamp_seconds  gauge    textfile
    leasehold_run_last_success_timestamp_seconds  gauge    textfile";

const SERVICE: &str = "
    leasehold_service_holders         gauge    engine group
    leasehold_service_waiters         gauge    engine group
    leasehold_service_backlog         gauge    engine group
    leasehold_service_requests_total  counter  route=/v1/acquire status=200
    leasehold_service_open_requests   gauge";

const JOBS_AND_PRINCIPALS: &str = "
    leasehold_service_job_last_success_timestamp_seconds  gauge    name=report
    leasehold_service_job_period_seconds                  gauge    name=report
    leasehold_service_job_overdue                         gauge    name=report
    leasehold_service_job_failed                          gauge    name=report
    leasehold_service_jobs_incomplete                     gauge
    leasehold_service_principal_requests_total            counter  principal=shop route=/v1/acquire status=200";

const RUNNING_DAEMON: &str = "
    leasehold_oldest_hold_age_seconds  gauge  engine group
    leasehold_oldest_wait_age_seconds  gauge  engine group
    leasehold_run_daemon               gauge";

#[track_caller]
fn assert_metrics(text: &str, expected: &str) {
    for row in expected.trim().lines().map(words) {
        let (name, kind, labels) = (row[0], row[1], &row[2..]);
        assert!(text.contains(&format!("# TYPE {name} {kind}\n")), "no {kind} `{name}` in:\n{text}");
        let series: Vec<_> =
            text.lines().filter(|line| line.starts_with(name)).map(|line| line.replace('{', ",")).collect();
        for label in labels {
            let wanted = match label.split_once('=') {
                Some((label, values)) => {
                    values.split(',').map(|value| format!(",{label}=\"{value}\"")).collect()
                }
                None => vec![format!(",{label}=\"")],
            };
            for wanted in wanted {
                assert!(
                    series.iter().any(|line| line.contains(&wanted)),
                    "`{name}` has no {wanted} in:\n{text}"
                );
            }
        }
    }
}

#[test]
fn of_a_client() {
    let world = World::new();
    let options = "--metrics-file job.prom --metrics-group jobs/*";
    // The file keeps the time of this success.
    stdout(&world, &format!("run jobs/a {options} --schedule @daily --timezone UTC true"));
    let leader = Holder::of(&world, "leader", &format!("elect jobs/b --address a:80 {options}"));
    leader.process.signal(Signal::SIGHUP);
    leader.process.end();
    assert_metrics(&world.read("job.prom"), &format!("{COMMON}{CLIENT}"));
}

#[tokio::test]
async fn of_a_running_daemon() {
    let (world, endpoint) = (World::new(), Endpoint::reserve().unwrap());
    let _daemon = Holder::start(&world, "daemon", &format!("a --daemon --metrics {}", endpoint.addr()));
    let has_ages = |text: String| ["hold", "wait"].iter().all(|age| text.contains(&format!("oldest_{age}")));
    until("the ages are sampled", async || endpoint.scrape().is_ok_and(has_ages)).await;
    assert_metrics(&endpoint.scrape().unwrap(), RUNNING_DAEMON);
}

/// The response to a request with this line, further headers and JSON body.
fn request(endpoint: &Endpoint, line: &str, headers: &str, body: &str) -> String {
    let (address, length) = (endpoint.addr(), body.len());
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    stream.set_read_timeout(Some(BOUND)).unwrap();
    let headers =
        format!("{headers}Host: {address}\r\nContent-Type: application/json\r\nContent-Length: {length}");
    stream.write_all(format!("{line} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Starts the service, and acquires a lock from it.
fn serve(world: &World, options: &str, headers: &str) -> (Running, Endpoint) {
    let endpoint = Endpoint::reserve().unwrap();
    let line = format!("serve --listen {} {options}", endpoint.addr());
    let mut service = Running::start(world.leasehold(&words(&line)));
    service.says("listening on ");
    let response = request(&endpoint, "POST /v1/acquire", headers, r#"{"name": "jobs/a"}"#);
    assert!(response.contains("held"), "{response}");
    (service, endpoint)
}

#[test]
fn of_the_service() {
    let world = World::new();
    let (_service, endpoint) = serve(&world, "--metrics-group jobs/*", "");
    assert_metrics(&endpoint.scrape().unwrap(), &format!("{COMMON}{SERVICE}"));
}

#[test]
fn of_jobs_and_principals() {
    let world = World::new();
    let secret = stdout(&world, "token create shop --tokens tokens.json");
    let bearer = format!("Authorization: Bearer {}\r\n", secret.trim());
    let (_service, endpoint) = serve(&world, "--tokens tokens.json", &bearer);
    let engine = format!("leasehold://{}?token={}", endpoint.addr(), secret.trim());
    stdout(&world, &format!("--engine {engine} run report --once-per 1d true"));
    assert_metrics(&request(&endpoint, "GET /metrics", &bearer, ""), JOBS_AND_PRINCIPALS);
}

/// Any other path returns the metrics.
#[test]
fn an_election_answers_its_probes() {
    let (world, endpoint) = (World::new(), Endpoint::reserve().unwrap());
    let _leader = Holder::of(&world, "leader", "elect e --address a:80");
    let line = format!("elect e --address b:80 --metrics {} true", endpoint.addr());
    let mut standby = Running::start(world.leasehold(&words(&line)));
    standby.says("a:80");
    for (path, status) in [("/healthz", "200"), ("/leader", "503")] {
        let response = request(&endpoint, &format!("GET {path}"), "", "");
        assert!(words(&response)[1] == status && !response.contains("# TYPE"), "{path}: {response}");
    }
}
