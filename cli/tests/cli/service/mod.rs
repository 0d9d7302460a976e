//! `leasehold serve` and `leasehold token`, the other subcommands through the service, and the examples of docs/service.md.

mod clients;
mod commands;
mod display;
mod http;
mod outages;
mod overload;
mod refusals;
mod replaced;
mod replicas;
mod stopping;
mod tokens;

use std::fs;
use std::process::Command;
use std::time::Duration;

use leasehold::Env;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::engine_source::rotation;
use crate::support::{BOUND, Ended, Running, World};

/// A TTL that no test outlasts.
const LONG_TTL_MS: u64 = 3_600_000;

/// A running `leasehold serve`.
pub(crate) struct Service {
    process: Running,
    /// Its stderr up to the line with the address.
    greeting: String,
    address: String,
    /// The bearer token that the test's requests carry.
    bearer: String,
}

/// `leasehold serve` on a free port. Without an engine option it uses the default file, in the world's directory `state`.
fn serve(world: &World, options: &[&str]) -> Command {
    let mut command = world.leasehold(&["serve", "--listen", "127.0.0.1:0"]);
    command.args(options).env_remove("LEASEHOLD_ENGINE").env("XDG_STATE_HOME", world.path("state"));
    command
}

impl Service {
    pub(crate) fn start(world: &World, options: &[&str]) -> Self {
        Self::of(serve(world, options))
    }

    /// A service that requires bearer tokens, and has one with all rights for the principal `tester`.
    fn with_token(world: &World) -> Self {
        let bearer = create_token(world, "tester --rights read,lock,admin");
        Self { bearer, ..Self::start(world, &["--tokens", "tokens.json"]) }
    }

    fn of(command: Command) -> Self {
        let mut process = Running::start(command);
        let greeting = process.says("listening on ");
        process.says("://");
        let address = process.says("\n").trim_end().to_owned();
        Self { process, greeting, address, bearer: String::new() }
    }

    pub(crate) fn url(&self) -> String {
        format!("leasehold://{}", self.address)
    }

    fn get(&self, path: &str) -> (u16, Value) {
        self.send("GET", path, "")
    }

    fn post(&self, route: &str, body: &Value) -> (u16, Value) {
        self.send("POST", &format!("/v1/{route}"), &body.to_string())
    }

    fn send(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let (status, text) = http::send(&self.address, method, path, &self.bearer, body).unwrap();
        (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    /// Takes a free lock, and returns the body of a renewal.
    fn hold(&self, name: &str) -> Value {
        let (status, held) = self.post("acquire", &json!({"name": name, "ttl_ms": LONG_TTL_MS}));
        assert_eq!(status, 200, "{held}");
        renewal(name, &held)
    }

    fn release(&self, hold: &Value) {
        let body = json!({"name": hold["name"], "key": hold["key"], "home": hold["home"]});
        assert_eq!(self.post("release", &body), (204, json!("")));
    }

    /// Stops it gracefully. The result has its log after the greeting.
    fn stop(self, signal: Signal) -> Ended {
        self.process.signal(signal);
        let ended = self.process.end();
        assert_eq!((ended.code(), ended.out.as_str()), (0, ""), "{ended:?}");
        ended
    }
}

fn renewal(name: &str, held: &Value) -> Value {
    json!({"name": name, "key": held["key"], "home": held["home"], "token": held["token"], "ttl_ms": held["ttl_ms"]})
}

/// Runs `leasehold` with this line, split as a shell would.
fn ran(world: &World, line: &str) -> Ended {
    let mut command = world.leasehold(&[]);
    command.args(shlex::split(line).unwrap()).env_remove("LEASEHOLD_BEARER_TOKEN");
    Running::start(command).end()
}

/// Adds a bearer token to the world's `tokens.json`, and returns its secret.
fn create_token(world: &World, arguments: &str) -> String {
    let ended = ran(world, &format!("token create {arguments} --tokens tokens.json"));
    assert_eq!((ended.code(), ended.out.lines().count()), (0, 1), "{ended:?}");
    ended.out.trim_end().to_owned()
}

/// Polls until `is_done`.
#[track_caller]
fn eventually(mut is_done: impl FnMut() -> bool) {
    let env = Env::system();
    let give_up = env.now() + BOUND;
    while !is_done() {
        assert!(env.now() < give_up, "it did not happen within {BOUND:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_holder_reads_its_token_file_again() {
    let world = World::new();
    let [old, new] = [(); 2].map(|()| create_token(&world, "shop --rights read,lock"));
    let service = Service { bearer: old.clone(), ..Service::start(&world, &["--tokens", "tokens.json"]) };
    let url = format!("{}?token_file=token", service.url());
    rotation::write(&world, "token", &old);
    rotation::across(&world, &["--engine", &url], &url, || {
        assert_eq!(ran(&world, &format!("token revoke {old} --tokens tokens.json")).code(), 0);
        eventually(|| service.get("/v1/locks").0 == 401);
        rotation::write(&world, "token", &new);
    });
}

#[test]
fn without_an_engine_it_serves_a_sqlite_file_of_its_own() {
    let world = World::new();
    let service = Service::start(&world, &[]);
    let file = world.path("state/leasehold/service.db").canonicalize().unwrap();
    for line in [&format!("engine sqlite at {}\n", file.display()), "claims are not bound to this replica"] {
        assert!(service.greeting.contains(line), "{}", service.greeting);
    }
    service.hold("job");

    let direct = ran(&world, &format!("--engine sqlite:{} run -n job touch ran", file.display()));
    assert!(direct.code() != 0 && direct.err.contains("leasehold://"), "{direct:?}");
    assert!(!world.path("ran").exists());
    // The default file of the other subcommands stays usable.
    let mut other = world.leasehold(&["--engine", "sqlite:", "run", "-n", "job", "true"]);
    other.env("XDG_STATE_HOME", world.path("state"));
    assert_eq!(Running::start(other).end().code(), 0);
}

#[test]
fn a_configuration_gives_the_routes_and_the_metric_groups() {
    let world = World::new();
    let file = format!(
        "[metrics]\ngroups = ['jobs/*']\n[engines.local]\nurl = 'sqlite:{}'\n\
         [[routes]]\npattern = 'jobs/**'\nengine = 'local'\n",
        world.path("service.db").display()
    );
    fs::write(world.path("leasehold.toml"), file).unwrap();
    for (options, group) in [(&[][..], "jobs/*"), (&["--metrics-group", "jobs/a*"], "jobs/a*")] {
        let service = Service::start(&world, &[&["--config", "leasehold.toml"], options].concat());
        assert!(service.greeting.contains("/leasehold.toml\n"), "{}", service.greeting);
        service.release(&service.hold("jobs/a"));
        assert_eq!(service.post("acquire", &json!({"name": "unrouted"})).0, 400);
        let (_, metrics) = service.get("/metrics");
        assert!(metrics.as_str().unwrap_or_default().contains(&format!("group=\"{group}\"")), "{metrics}");
    }
}

#[test]
fn the_limit_options_reach_the_service() {
    let world = World::new();
    let service = Service::start(&world, &["--max-ttl", "1h", "--max-claims", "1"]);
    assert_eq!(service.post("acquire", &json!({"name": "a", "ttl_ms": LONG_TTL_MS + 1})).0, 400);
    service.hold("a");
    assert_eq!(service.post("acquire", &json!({"name": "b"})).0, 429);
}

#[test]
fn an_unlock_is_logged_without_secrets() {
    let world = World::new();
    let service = Service::with_token(&world);
    let (_, held) = service.post("acquire", &json!({"name": "job", "ttl_ms": LONG_TTL_MS, "owner": "a\nb"}));
    let (status, answer) =
        service.post("unlock", &json!({"name": "job", "token": held["token"], "force": true}));
    assert!(status < 300, "{answer}");
    let bearer = service.bearer.clone();
    let log = service.stop(Signal::SIGTERM).err;
    let record = log.lines().find(|line| line.starts_with("warning: ")).unwrap_or_else(|| panic!("{log}"));
    for part in ["tester", "job", "a\\nb", &held["token"].to_string()] {
        assert!(record.contains(part), "{part}: {log}");
    }
    assert!(!log.contains(&bearer) && !log.contains(held["key"].as_str().unwrap()), "{log}");
}

#[test]
fn a_blocked_stderr_delays_no_request() {
    let world = World::new();
    let mut service = Service::start(&world, &[]);
    // The test reads no further, and the records exceed the pipe's 64 KiB: each character is escaped to 5 or more bytes.
    let lock = json!({"name": "job", "ttl_ms": LONG_TTL_MS, "owner": "\u{1b}".repeat(1024)});
    for _ in 0..20 {
        let (_, held) = service.post("acquire", &lock);
        assert!(
            service.post("unlock", &json!({"name": "job", "token": held["token"], "force": true})).0 < 300
        );
    }
    assert_eq!(service.post("renew", &service.hold("job")).0, 200);
    assert!(service.process.says("outcome=").len() * 20 > 64 * 1024);
}
