//! The service's memory, and another principal's renewals, while one bearer token does its worst.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use leasehold::Env;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};

use super::{LONG_TTL_MS, Service, create_token};
use crate::support::World;

const CONNECTIONS: usize = 1000;
const MEGABYTES_MAX: u64 = 256;
const RELEASE_BINARY_MEGABYTES: u64 = 30;
/// How long each kind of load lasts.
const LOAD_TIME: Duration = Duration::from_secs(3);

/// A service with a full semaphore, a large one and many mutexes, all with the longest owners and payloads.
fn filled_service(world: &World) -> Service {
    let service = Service::with_token(world);
    // JSON needs six bytes for each of these.
    let text = "\u{1}".repeat(1024);
    for (name, count) in [("shop/full", 9984), ("shop/large", 1024), ("shop/mutex", 1024)] {
        let claim = |n: usize| {
            let name = if name == "shop/mutex" { format!("{name}{n}") } else { name.into() };
            json!({"name": name, "key": format!("{n:032}"), "capacity": 10_000, "weight": 1, "ttl_ms": LONG_TTL_MS,
                   "owner": text, "payload": text})
        };
        for first in (0..count).step_by(64) {
            let claims: Vec<_> = (first..first + 64).map(claim).collect();
            let (_, answer) = service.post("batch/join", &json!({"claims": claims}));
            assert_eq!(answer["results"][63]["state"], "held", "{answer}");
        }
    }
    service
}

/// What each connection sends in each kind of load. `{n}` stands for the connection's number.
fn loads(bearer: &str) -> Vec<(&'static str, String)> {
    let padding = "x".repeat(30_000);
    let headers =
        format!("HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {bearer}\r\ncookie: {padding}\r\n");
    let get = |path: &str| format!("GET {path} {headers}\r\n");
    let post = |path: &str, framing: &str, body: &str| {
        format!("POST {path} {headers}content-type: application/json\r\n{framing}\r\n\r\n{body}")
    };
    let check = json!({"name": "shop/full", "token": 1}).to_string();
    vec![
        ("unfinished heads", format!("GET /v1/info {headers}")),
        ("unfinished batches", post("/v1/batch/join", "content-length: 1048576", &padding.repeat(4))),
        ("tiny chunks", post("/v1/check", "transfer-encoding: chunked", &"1\r\n \r\n".repeat(2000))),
        ("checks", post("/v1/check", &format!("content-length: {}", check.len()), &check)),
        ("reads", get("/v1/lock?name=shop/full")),
        ("listings", get("/v1/locks?limit=1000")),
        ("listings of mutexes", get("/v1/locks?limit=1000&prefix=shop/m")),
        ("followers of one lock", get("/v1/lock?name=shop/full&wait_ms=500")),
        ("followers of many locks", get("/v1/lock?name=shop/mutex{n}&wait_ms=500")),
        ("overviews", get("/dashboard/overview?lock=shop/full")),
        ("scrapes", get("/metrics").repeat(2)),
        ("pipelined files", "GET /openapi.json HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(100)),
    ]
}

/// Opens a connection, and sends as much as the kernel takes.
fn open(service: &Service, request: &str, number: usize) -> TcpStream {
    let mut stream = TcpStream::connect(&service.address).unwrap();
    stream.set_nonblocking(true).unwrap();
    drop(stream.write_all(request.replacen("{n}", &number.to_string(), 1).as_bytes()));
    stream
}

/// The peak of the resident memory. The code of a debug build counts only with the size limit of the release binary.
fn peak_megabytes(service: &Service) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", service.process.pid())).unwrap();
    let megabytes = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap();
        line.trim_end_matches("kB").trim().parse::<u64>().unwrap() / 1024
    };
    megabytes("VmHWM:") - megabytes("RssFile:").saturating_sub(RELEASE_BINARY_MEGABYTES)
}

/// Renews throughout the load. Each round, one connection in fifty reads a little, and as many are replaced.
fn renew_under_load(service: &Service, renewal: &Value, requests: &[&str]) {
    let open = |number: usize| open(service, requests[number % requests.len()], number);
    let mut connections: Vec<_> = (0..CONNECTIONS).map(open).collect();
    let env = Env::system();
    let end = env.now() + LOAD_TIME;
    for round in (0..50).cycle().take_while(|_| env.now() < end) {
        let (status, answer) = service.post("renew", renewal);
        assert_eq!(status, 200, "{answer}");
        for number in (round..CONNECTIONS).step_by(50) {
            drop(connections[(number + 25) % CONNECTIONS].read(&mut [0; 1 << 16]));
            connections[number] = open(number);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
#[ignore = "long: loads the service for a minute"]
#[allow(clippy::print_stdout, reason = "the manual quotes these figures")]
fn a_thousand_connections_of_a_reader_take_little_memory_and_fail_no_renewal() {
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, files, files).unwrap();
    let world = World::new();
    let loads = loads(&create_token(&world, "viewer --rights read"));
    let service = filled_service(&world);
    let renewal = service.hold("jobs/backup");
    println!("before: {} MB", peak_megabytes(&service));
    let each = loads.iter().map(|(name, request)| (*name, vec![request.as_str()]));
    let all = loads.iter().map(|(_, request)| request.as_str()).collect();
    for (name, requests) in each.chain([("all at once", all)]) {
        renew_under_load(&service, &renewal, &requests);
        let peak = peak_megabytes(&service);
        println!("after {name}: {peak} MB");
        assert!(peak < MEGABYTES_MAX, "{peak} MB after {name}");
    }
}
