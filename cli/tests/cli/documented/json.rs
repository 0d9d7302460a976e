//! The output of `--json`: keys, value types, and the words that scripts compare with.

use std::time::Duration;

use leasehold::{ClaimId, ClaimView, Meta};
use leasehold_testkit::events::until;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{Holder, json, stdout, words};
use crate::support::{Running, World};

/// Placeholders for values that differ between runs.
pub(super) const INTEGER: &str = "<integer>";
const NUMBER: &str = "<number>";
pub(super) const STRING: &str = "<string>";
const BOOLEAN: &str = "<boolean>";

/// The capacity of a reader/writer lock, and the weight of its writer.
const ALL: u32 = 2_147_483_647;

/// Asserts that `actual` contains `expected`. Objects may have additional keys.
#[track_caller]
pub(super) fn assert_contains(actual: &Value, expected: &Value) {
    if let Err(difference) = contains(actual, expected) {
        panic!("{difference}, in {actual:#}");
    }
}

fn contains(actual: &Value, expected: &Value) -> Result<(), String> {
    let matches = match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => {
            return expected.iter().try_for_each(|(key, expected)| {
                let actual = actual.get(key).ok_or_else(|| format!(".{key} is missing"))?;
                contains(actual, expected).map_err(|difference| format!(".{key}{difference}"))
            });
        }
        (Value::Array(actual), Value::Array(expected)) if actual.len() == expected.len() => {
            return actual.iter().zip(expected).enumerate().try_for_each(|(index, (actual, expected))| {
                contains(actual, expected).map_err(|difference| format!("[{index}]{difference}"))
            });
        }
        _ => match expected.as_str() {
            Some(INTEGER) => actual.is_u64(),
            Some(NUMBER) => actual.is_number(),
            Some(STRING) => actual.is_string(),
            Some(BOOLEAN) => actual.is_boolean(),
            _ => actual == expected,
        },
    };
    if matches { Ok(()) } else { Err(format!(" is {actual}, expected {expected}")) }
}

/// The element of `array` whose `key` is `value`.
#[track_caller]
pub(super) fn find<'a>(array: &'a Value, key: &str, value: &str) -> &'a Value {
    let found = array.as_array().unwrap().iter().find(|element| element[key] == value);
    found.unwrap_or_else(|| panic!("no element has \"{key}\": \"{value}\" in {array:#}"))
}

fn claim(weight: u32, token: Option<u64>, payload: Option<&str>) -> Value {
    json!({
        "id": STRING, "weight": weight, "token": token, "age_ms": INTEGER, "ttl_left_ms": INTEGER,
        "revoked": false, "owner": STRING, "payload": payload,
    })
}

#[test]
fn ls_and_show() {
    let world = World::new();
    let writer = Holder::start(&world, "writer", "a --payload 10.0.0.7:80");
    let mutex = Holder::start(&world, "mutex", "b --permits 1/1");
    let permits = Holder::start(&world, "permits", "c --permits 2/3");
    let mut reader = world.run(&["a", "--shared"], "true");
    reader.says("waiting");
    let locks = json!([
        {
            "name": "a", "kind": "rwlock", "capacity": ALL,
            "holders": [claim(ALL, Some(writer.token), Some("10.0.0.7:80"))], "waiting": [claim(1, None, None)],
        },
        { "name": "b", "kind": "mutex", "capacity": 1, "holders": [claim(1, Some(mutex.token), None)], "waiting": [] },
        { "name": "c", "kind": "semaphore", "capacity": 3, "holders": [claim(2, Some(permits.token), None)], "waiting": [] },
    ]);
    assert_contains(&json(&world, "ls --json"), &locks);
    assert_contains(&json(&world, "ls b --json"), &json!([locks[1]]));
    assert_contains(&json(&world, "ls free --json"), &json!([]));
    assert_contains(&json(&world, "show a --json"), &locks[0]);
    let free = json!({ "name": "free", "kind": null, "capacity": null, "holders": [], "waiting": [] });
    assert_contains(&json(&world, "show free --json"), &free);
}

/// `ls`, `show` and `watch` print claims in this form. Only an engine with a server has dead ones.
#[test]
fn a_claim_that_looks_dead() {
    let (age, meta) = (Duration::from_secs(60), Meta { owner: "a:1".into(), payload: None });
    let claim = ClaimView {
        id: ClaimId(1),
        weight: 1,
        token: None,
        age,
        ttl_left: age,
        revoked: false,
        minimum_hold: false,
        is_overdue: true,
        meta,
    };
    assert_contains(&json!(claim), &json!({ "looks_dead": true }));
}

#[test]
fn unlock() {
    let world = World::new();
    for (name, flag, manner) in [("a", "", "revoke"), ("b", "--force", "evict")] {
        let holder = Holder::start(&world, name, name);
        let mut ended =
            json!({ "id": STRING, "owner": STRING, "token": holder.token, "believes_ms": INTEGER });
        if manner == "evict" {
            ended["raise_to"] = json!(holder.token + 1);
        }
        let expected = json!({ "name": name, "manner": manner, "ended": [ended] });
        assert_contains(&json(&world, &format!("unlock {name} {flag} --json")), &expected);
    }
    assert_contains(
        &json(&world, "unlock free --json"),
        &json!({ "name": "free", "manner": "revoke", "ended": [] }),
    );
}

#[test]
fn watch() {
    let world = World::new();
    let _unwatched = Holder::start(&world, "unwatched", "another");
    // The long grace period keeps the revoked claim in the queue until `watch` has seen it.
    let holder = Holder::start(&world, "holder", "job --ttl 1h --grace 10m");
    let mut events = world.fifo("events");
    let mut command = world.leasehold(&words("watch jo --every 50ms --json"));
    command.stdout(std::fs::OpenOptions::new().write(true).open(world.path("events")).unwrap());
    let _watch = Running::start(command);
    let mut expect = |event: &str, share: &str, mut claim: Value| {
        (claim["event"], claim["name"], claim["as"]) = (event.into(), "job".into(), share.into());
        claim["kind"] = "rwlock".into();
        assert_contains(&serde_json::from_str(&events.line()).unwrap(), &claim);
    };

    let mut held = claim(ALL, Some(holder.token), None);
    expect("holds", "exclusive", held.clone());
    let reader = world.run(&["job", "--shared"], "true");
    // A claim that has just joined may have no age yet.
    let waiting = json!({ "id": STRING, "weight": 1, "token": null, "revoked": false });
    expect("waits", "shared", waiting.clone());
    reader.signal(Signal::SIGTERM);
    expect("left", "shared", waiting);
    json(&world, "unlock job --json");
    held["revoked"] = true.into();
    expect("revoked", "exclusive", held.clone());
    holder.finish();
    expect("ended", "exclusive", held);
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn engines() {
    const TABLE: &str = "
        engine             purpose      reach    durability        clock        wakeups  validity   tokens_rise
        memory             efficiency   process  volatile          server-boot  push     proven     clock-ahead
        consul             correctness  network  consensus         session      push     estimated  consensus
        dynamodb           correctness  network  consensus         observed     poll     estimated  clock-ahead
        etcd               correctness  network  consensus         session      push     estimated  consensus
        kubernetes         correctness  network  consensus         observed     push     estimated  clock-ahead
        leasehold          efficiency   network  volatile          observed     poll     estimated  with-data
        mysql              correctness  network  single-node       server-wall  push     estimated  clock-ahead
        mysql+getlock      efficiency   network  volatile          session      push     estimated  clock-ahead
        postgres           correctness  network  single-node       server-wall  push     estimated  clock-ahead
        postgres+advisory  efficiency   network  volatile          session      push     estimated  clock-ahead
        redis              efficiency   network  async-replicated  server-wall  push     estimated  clock-ahead
        redlock            efficiency   network  quorum            server-wall  push     estimated  clock-ahead
        s3                 correctness  network  consensus         observed     poll     estimated  clock-ahead
        sqlite             correctness  host     single-node       server-boot  push     proven     clock-ahead
        zookeeper          correctness  network  consensus         session      push     estimated  consensus";
    let engines = json(&World::new(), "engines --json");
    let mut rows = TABLE.trim().lines().map(words);
    let keys = rows.next().unwrap();
    for row in rows {
        let mut expected = json!({
            "ttl_min_ms": INTEGER, "ttl_max_ms": INTEGER, "ttl_step_ms": INTEGER, "batch_max": INTEGER,
            "shared": BOOLEAN, "at_least": BOOLEAN, "orders_foreign": BOOLEAN, "shared_fate": BOOLEAN,
            "own_queues": BOOLEAN, "raise": BOOLEAN, "notices_death": BOOLEAN, "dead_ttls": INTEGER, "url": STRING,
            "readers_only": BOOLEAN, "portable_claims": BOOLEAN, "majority": BOOLEAN,
        });
        for (key, word) in keys.iter().zip(&row) {
            expected[key] = (*word).into();
        }
        assert_contains(find(&engines, "engine", row[0]), &expected);
    }
}

#[test]
fn bench() {
    let world = World::new();
    for case in ["pair", "handoff"] {
        let rows = json(&world, &format!("bench --case {case} --tasks 2 --hold 1ms --seconds 0.1 --json"));
        let row = json!({
            "engine": "sqlite", "case": case, "tasks": 2, "hold_us": 1000, "rate_per_s": NUMBER, "peers": {}, "beside": {},
        });
        assert_contains(&rows, &json!([row]));
        // A figure is `null` if the case does not measure it.
        let figures = "floor_per_s ratio ratio_per_cpu p50_us p99_us wait_max_us jain requests_per_s cpu";
        for key in words(figures) {
            assert!(
                rows[0].get(key).is_some_and(|value| value.is_null() || value.is_number()),
                "{key}: {rows:#}"
            );
        }
    }
}

#[test]
fn simulate() {
    let tokens = [("token of A", "number"), ("token of B", "number")];
    let fence = [("refused", "at_ms"), ("with a fence", "number"), ("without", "number")];
    // Each walk, its default number of nodes, its figures with the key of their value, and its kinds of span.
    let walks = [
        (
            "normal",
            5,
            [&[("elapsed", "ms"), ("drift", "ms"), ("validity", "ms")][..], &tokens].concat(),
            "waits",
        ),
        ("crash", 1, vec![("crash", "at_ms"), ("next holder", "at_ms"), ("nobody held", "ms")], "dead"),
        (
            "partition",
            5,
            [&[("split", "at_ms"), ("two believers", "at_ms")][..], &tokens, &fence].concat(),
            "",
        ),
        ("fencing", 1, [&tokens[..], &fence].concat(), "overdue paused"),
    ];
    let world = World::new();
    for (walk, nodes, figures, spans) in walks {
        let story = json(&world, &format!("simulate {walk} --json"));
        let head = json!({
            "walk": walk, "title": STRING, "setting": STRING, "ttl_ms": 10_000.0, "nodes": nodes, "latency_ms": 1.0,
            "ends_ms": NUMBER,
        });
        assert_contains(&story, &head);
        for (name, key) in figures {
            assert_contains(find(&story["figures"], "name", name), &json!({ key: NUMBER, "says": STRING }));
        }
        assert_contains(find(&story["lines"], "who", "A"), &json!({ "at_ms": NUMBER, "what": STRING }));
        for what in words(spans).into_iter().chain(["holds", "lease-of-a", "lease-of-b"]) {
            let span = json!({ "who": STRING, "from_ms": NUMBER, "to_ms": NUMBER });
            assert_contains(find(&story["spans"], "what", what), &span);
        }
        let message = json!({ "from": "A", "to": STRING, "sent_ms": NUMBER, "applied_ms": NUMBER, "answered_ms": NUMBER });
        assert_contains(find(&story["messages"], "verb", "join"), &message);
        for verb in ["refresh", "leave"] {
            find(&story["messages"], "verb", verb);
        }
    }
    let story = json(&world, "simulate fencing --ttl 3s --nodes 3 --latency 2ms --json");
    assert_contains(&story, &json!({ "ttl_ms": 3000.0, "nodes": 3, "latency_ms": 2.0 }));
}

#[test]
fn leader() {
    let world = World::new();
    let none = serde_json::from_str(&world.ran(&words("leader e --json")).out).unwrap();
    assert_contains(&none, &json!({ "name": "e", "address": null, "term": null, "owner": null }));
    let leader = Holder::of(&world, "leader", "elect e --address a:80");
    let expected = json!({ "name": "e", "address": "a:80", "term": leader.token, "owner": STRING });
    assert_contains(&json(&world, "leader e --json"), &expected);
    // The documented way to the address is `cut -f1`.
    assert!(stdout(&world, "leader e").starts_with(&format!("a:80\t{}\t", leader.token)));
}

#[test]
#[cfg(feature = "server")]
fn token_list() {
    let world = World::new();
    let secret = stdout(&world, "token create shop --tokens tokens.json --prefix shop/ --max-ttl 5m");
    assert!(secret.starts_with("lht_") && secret.lines().count() == 1, "{secret}");
    stdout(&world, "token create root --tokens tokens.json --rights admin");
    let tokens = json(&world, "token list --tokens tokens.json --json");
    let shop =
        json!({ "id": STRING, "prefixes": ["shop/"], "rights": ["read", "lock"], "max_ttl_ms": 300_000 });
    assert_contains(find(&tokens, "name", "shop"), &shop);
    assert_contains(
        find(&tokens, "name", "root"),
        &json!({ "prefixes": [], "rights": ["admin"], "max_ttl_ms": null }),
    );
}

#[test]
fn doctor() {
    let report: Value =
        serde_json::from_str(&World::new().ran(&words("doctor --ttl 1ms --json")).out).unwrap();
    assert_eq!(report["verdict"], "warning");
    let mut finding = json!({
        "tier": null, "engine": "sqlite", "route": null, "severity": "warning", "message": STRING, "remedy": STRING,
    });
    assert_contains(find(&report["findings"], "check", "ttl"), &finding);
    (finding["severity"], finding["remedy"]) = ("fine".into(), Value::Null);
    for check in ["connection", "purpose", "lock", "tokens"] {
        assert_contains(find(&report["findings"], "check", check), &finding);
    }
    for check in words("version lock-space clock persistence rights limits compaction round-trip") {
        find(&report["findings"], "check", check);
    }
}

#[test]
#[cfg(feature = "server")]
fn doctor_of_replicas_that_share_no_locks() {
    let world = World::new();
    let start = |engine| crate::service::Service::start(&world, &["--engine", engine]);
    let (a, b) = (start("sqlite:a.db"), start("sqlite:b.db"));
    let url = format!("{},{}", a.url(), b.url().trim_start_matches("leasehold://"));
    let ended = world.ran(&["--engine", &url, "doctor", "--json"]);
    assert_eq!(ended.code(), 2, "{ended:?}");
    let report: Value = serde_json::from_str(&ended.out).unwrap();
    assert_contains(find(&report["findings"], "check", "replicas"), &json!({ "severity": "unsafe" }));
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn advise() {
    let world = World::new();
    let no_lock =
        json!({ "lock_needed": false, "alternative": "queue", "engine": null, "url": null, "ttl_ms": null });
    assert_contains(&json(&world, "advise --alternative queue --json"), &no_lock);
    let advice =
        json(&world, "advise --alternative none --second-holder damage --speed normal --running etcd --json");
    let lock = json!({
        "lock_needed": true, "alternative": null, "engine": "etcd", "url": STRING, "ttl_ms": INTEGER, "fence": true,
    });
    assert_contains(&advice, &lock);
    for key in ["reasons", "commands", "rust"] {
        assert!(advice[key][0].is_string(), "{key}: {advice:#}");
    }
}

#[test]
fn history() {
    let world = World::new();
    stdout(&world, "run job --once-per 1d true");
    world.run(&words("job --once-for v1"), "exit 3").end();
    world.run(&words("job --record"), "kill -TERM $$").end();
    let evicted = Holder::start(&world, "evicted", "job --record --grace 100ms");
    stdout(&world, "unlock job --force");
    evicted.process.end();
    let killed = Holder::start(&world, "killed", "job --record");
    killed.process.signal(Signal::SIGKILL);
    killed.process.end();
    stdout(&world, "unlock job --force");
    let running = Holder::start(&world, "running", "job --record");

    let success = json!({
        "owner": STRING, "started": STRING, "start_ms": INTEGER, "duration_ms": INTEGER, "token": INTEGER, "key": null,
        "period_ms": 86_400_000, "outcome": "succeeded", "exit_code": 0, "signal": null,
    });
    let runs = json!([
        { "outcome": "running", "token": running.token, "duration_ms": null, "exit_code": null },
        { "outcome": "no-end" },
        { "outcome": "lock-lost" },
        { "outcome": "failed", "exit_code": null, "signal": 15 },
        { "outcome": "failed", "exit_code": 3, "key": "v1", "period_ms": null },
        success,
    ]);
    let job =
        json!({ "name": "job", "runs": runs, "last_success": success, "overdue": null, "schedule": null });
    assert_contains(&json(&world, "history job --json"), &job);
    let all = json!([{ "name": "job", "runs": [runs[0]], "last_success": success, "overdue": false }]);
    assert_contains(&json(&world, "history --max-age 1h --json"), &all);
    running.finish();
    assert_contains(
        &json(&world, "history job --forget --json"),
        &json!({ "name": "job", "forgotten": true }),
    );
    assert_contains(&json(&world, "history job --json"), &json!({ "runs": [], "last_success": null }));
}

#[test]
fn history_of_old_jobs() {
    let world = World::new();
    stdout(&world, "run order/1 --record true");
    let old = |options: &str| {
        json(&world, &format!("history --prefix order/ --json --forget-older-than {options}"))
    };
    let job = |forgotten| json!([{ "name": "order/1", "last_run": STRING, "forgotten": forgotten }]);
    assert_contains(&old("86400s --yes"), &json!([]));
    assert_contains(&old("0s"), &job(false));
    assert_contains(&old("0s --yes"), &job(true));
    assert_contains(&old("0s"), &json!([]));
}

#[test]
fn history_of_a_schedule() {
    let world = World::new();
    world.run(&["daily/a", "--schedule", "0 12 * * *", "--timezone", "Asia/Tokyo"], "true").end();
    stdout(&world, "run other --record true");
    let schedule = json!({
        "expression": "0 12 * * *", "timezone": "Asia/Tokyo", "next_due": STRING, "missed": [], "overdue": false,
    });
    for line in ["history --prefix dai --json", "history daily/ --json"] {
        let jobs = json(&world, line);
        assert_contains(&jobs, &json!([{ "name": "daily/a", "schedule": schedule }]));
        assert!(jobs[0]["schedule"]["next_due"].as_str().unwrap().ends_with("T03:00:00Z"), "{jobs:#}");
        assert!(jobs[0]["runs"][0]["scheduled"].as_str().unwrap().ends_with("T03:00:00Z"), "{jobs:#}");
    }
}

#[test]
fn history_of_a_stopped_run() {
    let world = World::new();
    // It polls, because a shell can miss a signal just before a blocking call.
    let script = "trap 'exit 0' TERM; echo trapped >&2; while :; do sleep 0.02; done";
    for (flag, outcome, stopped) in [("", "failed", true), ("--finishes-on-stop", "succeeded", false)] {
        let mut runner = world.run(&words(&format!("job --record {flag}")), script);
        runner.says("trapped");
        runner.signal(Signal::SIGTERM);
        assert_eq!(runner.end().code(), 0);
        let run = json!({ "outcome": outcome, "stopped": stopped, "scheduled": null });
        assert_contains(&json(&world, "history job --json")["runs"][0], &run);
    }
}

#[tokio::test]
async fn show_of_a_pool() {
    let world = World::new();
    let holders = ["a", "b"].map(|label| Holder::start(&world, label, "gpu --one-of a,b"));
    let _waiter = world.run(&words("gpu --one-of a,b"), "true");
    let shown = || json(&world, "show gpu --json");
    until("the waiter is shown", async || shown()["pool_waiting"][0].is_object()).await;
    let member = |name, holder: &Holder| json!({ "name": name, "holders": [{ "token": holder.token }] });
    let members = [member("gpu/a", &holders[0]), member("gpu/b", &holders[1])];
    let waiting = json!([{ "id": STRING, "owner": STRING }]);
    assert_contains(&shown(), &json!({ "name": "gpu", "members": members, "pool_waiting": waiting }));
}
