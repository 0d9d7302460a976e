//! The code blocks of docs/service.md, run as they are printed.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::front::{Front, Mode};
use super::{LONG_TTL_MS, Service, eventually};
use crate::docs::examples::root;
use crate::world::{Running, World};

/// The counter's third client, for `leasehold run`.
const COUNT_SH: &str = r#"set -e
count=$(curl -fsS -H "Fencing-Token: $LEASEHOLD_TOKEN" "$COUNTER_URL")
curl -fsS -H "Fencing-Token: $LEASEHOLD_TOKEN" -X PUT -d $((count + 1)) "$COUNTER_URL""#;

/// Work that ends only when its lock is lost. The argument is the TTL, and no test keeps the lock for longer.
const HOLD_PY: &str = r#"import sys, time
from locks import lock, now
with lock("python", ttl_ms=int(sys.argv[1])) as lease:
    print("token", lease.token, file=sys.stderr, flush=True)
    latest = now() + int(sys.argv[1])
    while True:
        checked = now()
        lease.check()
        assert checked < latest, "worked past the deadline"
        time.sleep(0.02)
"#;
const HOLD_MJS: &str = r#"import { setTimeout as sleep } from "node:timers/promises";
import { withLock } from "./locks.mjs";
const ttl_ms = Number(process.argv[2]);
await withLock("node", { ttl_ms }, async ({ token, signal, check }) => {
  console.error(`token ${token}`);
  const latest = performance.now() + ttl_ms;
  while (!signal.aborted) {
    const checked = performance.now();
    check();
    if (checked >= latest) throw new Error("worked past the deadline");
    await sleep(20);
  }
});
"#;

/// The page's code blocks in this language.
fn blocks(language: &str) -> Vec<String> {
    let page = fs::read_to_string(root().join("docs/service.md")).unwrap();
    let tag = format!("{language}\n");
    page.split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| block.strip_prefix(&tag))
        .map(str::to_owned)
        .collect()
}

/// A service with bearer tokens behind a [`Front`], and the clients' files.
struct Setup {
    service: Service,
    front: std::sync::Arc<Front>,
    world: World,
}

impl Setup {
    fn new(mode: Mode) -> Self {
        let world = World::new();
        // The first line of each block is a comment with the file's name.
        for block in [blocks("python"), blocks("js")].concat() {
            fs::write(world.path(block.split_whitespace().nth(1).unwrap()), &block).unwrap();
        }
        for (name, text) in [("hold.py", HOLD_PY), ("hold.mjs", HOLD_MJS)] {
            fs::write(world.path(name), text).unwrap();
        }
        let service = Service::with_token(&world);
        Self { front: Front::start(&service.address, mode), service, world }
    }

    fn start(&self, mut command: Command) -> Running {
        command
            .env("LEASEHOLD_URL", format!("http://{}", self.front.address))
            .env("COUNTER_URL", format!("http://{}/counter", self.front.address))
            .env("LEASEHOLD_BEARER_TOKEN", &self.service.bearer)
            .env("no_proxy", "*");
        Running::start(command)
    }

    /// Starts the Python and the Node version of a program.
    fn start_both(&self, program: &str, argument: &str) -> [Running; 2] {
        [("python3", "py"), ("node", "mjs")].map(|(interpreter, extension)| {
            let mut command = Command::new(interpreter);
            self.world.at_home(command.args([&format!("{program}.{extension}"), argument]));
            // A version manager finds the interpreter through the real home directory.
            command.envs(std::env::var_os("HOME").map(|home| ("HOME", home)));
            self.start(command)
        })
    }

    /// Starts `each` clients of each kind while the test holds the lock, so that they contend however they are scheduled.
    fn count(&self, each: usize) {
        let blocker = self.service.hold("counter");
        let mut clients = Vec::new();
        for _ in 0..each {
            clients.extend(self.start_both("count", ""));
            let run = ["--engine", &self.service.url(), "run", "counter", "-c", COUNT_SH];
            clients.push(self.start(self.world.leasehold(&run)));
        }
        eventually(|| {
            let (_, lock) = self.service.get("/v1/locks?prefix=counter");
            lock["locks"][0]["waiters"].as_array().unwrap().len() >= clients.len()
        });
        eventually(|| self.front.state().queued.len() >= 2 * each);
        self.service.release(&blocker);
        for ended in clients.into_iter().map(Running::end) {
            assert_eq!(ended.code(), 0, "{ended:?}");
        }
        let state = self.front.state();
        assert_eq!((state.count, state.writes.len()), (3 * each as u64, 3 * each));
        assert!(state.writes.is_sorted_by(|earlier, later| earlier < later), "{:?}", state.writes);
        // The last holder has released the lock too.
        self.service.hold("counter");
    }
}

fn assert_lost(clients: [Running; 2]) {
    for (client, name) in clients.into_iter().zip(["python", "node"]) {
        let ended = client.end();
        assert!(ended.code() == 1 && ended.err.contains(&format!("lost the lock {name}")), "{ended:?}");
    }
}

#[test]
fn python_node_and_run_share_a_counter_despite_failed_requests() {
    Setup::new(Mode::Faulty).count(2);
}

#[test]
#[ignore = "long: waits for a whole long poll, and for renewals at their real times"]
fn python_node_and_run_share_a_counter_in_real_time() {
    Setup::new(Mode::Transparent).count(1);
}

#[test]
fn the_clients_stop_when_a_renewal_answers_410() {
    let setup = Setup::new(Mode::Faulty);
    let mut clients = setup.start_both("hold", &LONG_TTL_MS.to_string());
    for (client, name) in clients.iter_mut().zip(["python", "node"]) {
        client.says("token ");
        let token: u64 = client.says("\n").trim().parse().unwrap();
        let (status, answer) = setup.service.post("unlock", &json!({"name": name, "token": token}));
        assert!(status < 300, "{answer}");
    }
    assert_lost(clients);
}

#[test]
fn the_clients_stop_at_their_deadline_when_renewals_get_no_answer() {
    let setup = Setup::new(Mode::SilentRenewals);
    assert_lost(setup.start_both("hold", "500"));
}

#[test]
fn the_curl_lines_acquire_renew_release_and_list() {
    let world = World::new();
    let service = Service::start(&world, &[]);
    let script = blocks("sh").into_iter().find(|block| block.contains("curl")).unwrap();
    let script = script.strip_prefix("url=http://127.0.0.1:7421\n").unwrap();
    let mut shell = Command::new("sh");
    world.at_home(
        shell.args(["-ec", script]).env("url", format!("http://{}", service.address)).env("no_proxy", "*"),
    );
    let ended = Running::start(shell).end();
    let answers: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(&ended.out).into_iter().collect();
    let Ok([tried, renewed, listed]) = answers.as_deref() else { panic!("{ended:?}") };
    assert!(tried["state"] == "held" && renewed["ttl_ms"].is_u64(), "{ended:?}");
    // `report` has been released.
    assert_eq!(listed["locks"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["locks"][0]["holders"][0]["token"], tried["token"], "{listed}");
}
