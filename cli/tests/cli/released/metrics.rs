//! The names, types and labels of the metrics of 05e0205, which dashboards and alert rules select by.

use std::io::Write;
use std::net::TcpStream;

use leasehold_testkit::prometheus::Endpoint;
use nix::sys::signal::Signal;

use super::{Holder, stdout, words};
use crate::world::{Running, World, heard};

// Each line has a metric's name and type, and its labels. `label=a,b` needs a series for each value.

/// Those of a client and of the service.
const COMMON: &str = "
    leasehold_wait_duration_seconds            histogram  engine group outcome=acquired,busy,timed_out,withdrawn,failed
    leasehold_hold_duration_seconds            histogram  engine group outcome=released,lost
    leasehold_engine_request_duration_seconds  histogram  engine verb=join error_type=none
    leasehold_renewals_total                   counter    engine=sqlite group=other,jobs/* outcome=ok,failed
    leasehold_lost_total                       counter    engine group";

const CLIENT: &str = "
    leasehold_holds                               gauge    engine group textfile=job
    leasehold_waiters                             gauge    engine group
    leasehold_at_risk_total                       counter  engine group
    leasehold_token_unread_total                  counter  engine group
    leasehold_fence_rejected_total                counter  group
    leasehold_leader                              gauge    engine group name=jobs/b
    leasehold_run_last_exit_code                  gauge    textfile
    leasehold_run_last_end_timestamp_seconds      gauge    textfile
    leasehold_run_last_success_timestamp_seconds  gauge    textfile";

const SERVICE: &str = "
    leasehold_service_holders         gauge    engine group
    leasehold_service_waiters         gauge    engine group
    leasehold_service_backlog         gauge    engine group
    leasehold_service_requests_total  counter  route=/v1/acquire status=200
    leasehold_service_open_requests   gauge";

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
    stdout(&world, &format!("run jobs/a {options} true"));
    let leader = Holder::of(&world, "leader", &format!("elect jobs/b --address a:80 {options}"));
    leader.process.signal(Signal::SIGHUP);
    leader.process.end();
    assert_metrics(&world.read("job.prom"), &format!("{COMMON}{CLIENT}"));
}

#[test]
fn of_the_service() {
    let (world, endpoint) = (World::new(), Endpoint::reserve().unwrap());
    let address = endpoint.addr().to_string();
    let mut service =
        Running::start(world.leasehold(&["serve", "--listen", &address, "--metrics-group", "jobs/*"]));
    service.says("listening on ");
    let (mut stream, body) = (TcpStream::connect(&address).unwrap(), r#"{"name": "jobs/a"}"#);
    let headers =
        format!("Host: {address}\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    write!(stream, "POST /v1/acquire HTTP/1.0\r\n{headers}\r\n\r\n{body}").unwrap();
    heard(&mut stream, "held");
    assert_metrics(&endpoint.scrape().unwrap(), &format!("{COMMON}{SERVICE}"));
}
