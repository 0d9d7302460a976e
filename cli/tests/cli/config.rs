//! `--config`, `check` and `route`, and the other subcommands with a configuration.

use std::fs;

use leasehold_testkit::redis::Redis;
use serde_json::{Value, json};

use crate::docs::examples::root;
use crate::looking::watching;
use crate::support::{Ended, Running, World};

const ENGINE: &str = "LEASEHOLD_ENGINE";
const CONFIG: &str = "LEASEHOLD_CONFIG";

const SHOP: &str = r#"region = "eu"
[engines]
bank.url = "sqlite:bank.db"
eu.url = "sqlite:eu.db"
us.url = "sqlite:us.db"
[[routes]]
pattern = "payments/**"
engine = "bank"
ttl = "10s"
max_ttl = "1m"
require = ["correctness"]
fencing = "required"
[[routes]]
pattern = "stock/{region}/**"
regions = { eu = "eu", us = ["us", "bank"] }
[[routes]]
pattern = "carts/**"
per_region = true
regions = { eu = "eu", us = "us" }
[[routes]]
pattern = "mail/*"
engine = "eu"
move = { phase = "old", engine = "us" }
"#;

/// A world with this `leasehold.toml`.
fn configured(text: &str) -> World {
    let world = World::new();
    fs::write(world.path("leasehold.toml"), text).unwrap();
    world
}

/// `cache/**` on a server, and all other names in a file.
fn with_server(url: &str, extra: &str) -> World {
    configured(&format!(
        "[engines.local]\nurl = 'sqlite:local.db'\n[engines.cache]\nurl = '{url}'\n{extra}\n\
         [[routes]]\npattern = 'cache/**'\nengine = 'cache'\n[[routes]]\npattern = '**'\nengine = 'local'\n"
    ))
}

/// Runs `line` with these variables instead of the world's engine.
fn ran_with(world: &World, variables: &[(&str, &str)], line: &str) -> Ended {
    let mut command = world.leasehold(&[]);
    command.args(shlex::split(line).unwrap()).env_remove(ENGINE).env_remove("LEASEHOLD_REGION");
    command.envs(variables.iter().copied()).env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
    Running::start(command).end()
}

fn ran(world: &World, line: &str) -> Ended {
    ran_with(world, &[(CONFIG, "leasehold.toml")], line)
}

fn parsed(ended: &Ended) -> Value {
    serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{ended:?}"))
}

/// These keys of each object, as one line per object.
fn columns(objects: &Value, keys: &[&str]) -> Vec<String> {
    let line = |object: &Value| {
        keys.iter().map(|key| object[key].as_str().unwrap_or("-")).collect::<Vec<_>>().join(" ")
    };
    objects.as_array().unwrap().iter().map(line).collect()
}

/// Leaves a lock held.
fn hold(world: &World, name: &str) {
    let ended = ran(world, &format!("run --at-least 1h {name} true"));
    assert_eq!(ended.code(), 0, "{ended:?}");
}

#[test]
fn check_validates_without_connecting() {
    let world = configured(SHOP);
    for line in ["check", "check leasehold.toml", "--config leasehold.toml check"] {
        let ended = ran_with(&world, &[], line);
        assert_eq!(
            (ended.code(), &*ended.out),
            (0, "leasehold.toml is valid: 3 engines, 4 routes, region eu\n")
        );
    }
    assert!(!world.path("bank.db").exists());
    assert_eq!(parsed(&ran(&world, "check --json")), json!({"ok": true, "problems": [], "connections": []}));
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn the_examples_of_the_reference_form_a_valid_file() {
    let page = fs::read_to_string(root().join("docs/reference/configuration.md")).unwrap();
    let mut file = String::new();
    for entry in page.split("\n### `").skip(1) {
        let (key, text) = entry.split_once('`').unwrap();
        let example = text.split("```").nth(1).and_then(|block| block.strip_prefix("toml")).unwrap();
        assert!(text.contains("**Default:**") && example.contains(&format!("\n{key} = ")), "{key}");
        file += example;
    }
    assert_eq!(page.matches("```toml").count(), page.matches("\n### `").count());

    let world = configured(&file);
    fs::create_dir(world.path("secrets")).unwrap();
    fs::write(world.path("secrets/redis-eu"), "redis://127.0.0.1").unwrap();
    fs::write(world.path("secrets/redis-password"), "secret").unwrap();
    let variables = [("DATABASE_URL", "postgres://app@127.0.0.1/app"), ("REDIS_PASSWORD", "secret")];
    let checked = ran_with(&world, &variables, "check");
    assert_eq!(
        (checked.code(), &*checked.out, &*checked.err),
        (0, "leasehold.toml is valid: 5 engines, 10 routes, region eu\n", "")
    );
    let routed = ran_with(&world, &variables, "--config leasehold.toml route reports/shop/daily-sales");
    assert!(routed.out.contains("reports/*/daily-*"), "{routed:?}");
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn every_problem_is_reported_before_any_lock_is_taken() {
    let text =
        SHOP.replace("sqlite:bank.db", "redis://:sesame@127.0.0.1").replace("sqlite:us.db", "sqlit:us.db");
    let world = configured(&text.replace("\"10s\"", "\"1ms\"").replace("fencing", "fenceing"));
    let checked = ran(&world, "check");
    insta::assert_snapshot!("problems", checked.all());
    let json = parsed(&ran(&world, "check --json"));
    assert_eq!(
        [&json["ok"], &json["problems"][0]["line"], &json["problems"][0]["column"]],
        [&json!(false), &json!(5), &json!(10)]
    );
    let run = ran(&world, "run carts/1 touch ran");
    assert!(run.code() == 64 && run.err.contains("leasehold.toml:12:1: unknown key"), "{run:?}");
    assert!(!world.path("ran").exists());
}

#[test]
fn check_connect_reaches_every_region_and_shard() {
    let world = configured(SHOP);
    let ended = ran(&world, "check --connect --json");
    assert_eq!(ended.code(), 0, "{ended:?}");
    let expected = [
        "payments/** - bank - ok",
        "stock/{region}/** eu eu - ok",
        "stock/{region}/** us bank - ok",
        "stock/{region}/** us us - ok",
        "carts/** eu eu - ok",
        "mail/* - eu us ok",
    ];
    assert_eq!(
        columns(&parsed(&ended)["connections"], &["pattern", "region", "tier", "target", "status"]),
        expected
    );
}

#[test]
#[ignore = "needs redis"]
fn check_connect_tells_a_missing_guarantee_from_an_outage() {
    let server = Redis::start().unwrap();
    let world =
        with_server(&server.url(), "[[routes]]\npattern = 'pay'\nengine = 'cache'\nrequire = 'correctness'");
    let statuses = |ended: &Ended| columns(&parsed(ended)["connections"], &["status"]);
    assert_eq!(ran(&world, "check").code(), 64);
    let ended = ran(&world, "check --connect --json");
    assert!(ended.code() == 64 && statuses(&ended) == ["refused", "ok", "ok"], "{ended:?}");

    server.kill().unwrap();
    let ended = ran(&with_server(&server.url(), ""), "check --connect");
    assert!(ended.code() == 69 && ended.err.contains("leasehold.toml:7: route `cache/**`"), "{ended:?}");
}

#[test]
fn route_explains_where_a_name_goes() {
    let world = configured(SHOP);
    let names = ["payments/1", "stock/us/1", "carts/1", "mail/1", "stock/ap/1", "other"];
    let text = names.map(|name| ran(&world, &format!("route {name}"))).map(|ended| ended.out + &ended.err);
    let text = text.join("\n").replace(&*world.path("").canonicalize().unwrap().to_string_lossy(), "");
    insta::assert_snapshot!("routes", text);
    assert!(!world.path("bank.db").exists());

    let variables = [(CONFIG, "leasehold.toml"), ("LEASEHOLD_REGION", "us")];
    let mut carts = parsed(&ran_with(&world, &variables, "route carts/1 --json"));
    assert!(carts["location"].take().as_str().unwrap().ends_with("/us.db"));
    let expected = json!({
        "name": "carts/1", "pattern": "carts/**", "file": "leasehold.toml", "line": 17,
        "region": {"name": "us", "from": "environment"},
        "tier": "us", "engine": "sqlite", "location": null, "purpose": "correctness", "shards": [], "move": null,
        "ttl_ms": 30_000, "max_ttl_ms": null, "require": [], "fencing_required": false,
    });
    assert_eq!(carts, expected);
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn a_missing_or_ambiguous_configuration_is_refused() {
    let world = configured(SHOP);
    fs::write(world.path("url"), "config:leasehold.toml").unwrap();
    fs::write(
        world.path("memory.toml"),
        "engines.a.url = 'memory:'\nroutes = [{ pattern = '**', engine = 'a' }]",
    )
    .unwrap();
    for (variables, line, message) in [
        (&[(CONFIG, "")][..], "ls", "LEASEHOLD_CONFIG is empty"),
        (&[(CONFIG, "leasehold.toml"), (ENGINE, "sqlite:")], "ls", "are both set"),
        (&[], "--config leasehold.toml --engine sqlite: ls", "were both given"),
        (&[], "--config missing.toml ls", "missing.toml: cannot read the configuration"),
        (&[], "--config redis://:sesame@127.0.0.1 ls", "is a URL"),
        (&[], "--engine leasehold.toml ls", "use `--config`"),
        (&[], "--engine config: ls", "needs the path"),
        (&[], "--engine-file url ls", "use an absolute path"),
        (&[], "check .", "regular file"),
        (&[], "route job", "needs a configuration file"),
        (&[], "--config memory.toml show job", "only within one process"),
        (&[], "--config leasehold.toml show other", "no route matches"),
        (&[], "--config leasehold.toml bench", "needs a route for `leasehold-bench/**`"),
        (&[], "--config leasehold.toml schema dynamodb", "no DynamoDB engine"),
    ] {
        let ended = ran_with(&world, variables, line);
        assert!(ended.code() == 64 && ended.err.contains(message), "{line}: {ended:?}");
        assert!(!ended.err.contains("sesame"), "{ended:?}");
    }
}

#[test]
#[ignore = "needs redis"]
fn a_nested_command_inherits_the_file_or_none_of_its_secrets() {
    let server = Redis::builder().password("sesame@").start().unwrap();
    let world = with_server(&format!("redis://:${{password}}@{}", server.addr()), "password_env = 'SECRET'");
    let variables =
        [(ENGINE, "sqlite:"), ("SECRET", "sesame@"), ("REDISCLI_AUTH", "sesame@"), ("PGPASSWORD", "kept")];
    let nested = |name| format!("{name} -c 'env; cd /; $LEASEHOLD run -n {name} true'");
    for (option, name) in [("--config leasehold.toml", "job"), ("--engine config:leasehold.toml", "cache/1")]
    {
        let ended = ran_with(&world, &variables, &format!("run -v {option} {}", nested(name)));
        assert!(ended.code() == 75 && !ended.err.contains("sesame"), "{ended:?}");
    }
    let ended = ran_with(
        &world,
        &variables,
        &format!("run --config leasehold.toml --no-engine-env {}", nested("job")),
    );
    assert!(!ended.all().contains("sesame") && ended.out.contains("PGPASSWORD=kept"), "{ended:?}");
    assert!(ended.code() == 64 && ended.err.contains("LEASEHOLD_ENGINE is empty"), "{ended:?}");
}

#[test]
#[ignore = "needs redis"]
fn ls_merges_the_tiers_and_names_one_that_is_down() {
    let server = Redis::start().unwrap();
    let world = with_server(&server.url(), "");
    for name in ["a", "cache/1", "z", "z#leasehold-leader"] {
        hold(&world, name);
    }
    let all = ran(&world, "ls --json");
    assert_eq!(all.code(), 0, "{all:?}");
    assert_eq!(columns(&parsed(&all), &["name", "tier"]), ["a local", "cache/1 cache", "z local"]);

    server.kill().unwrap();
    let rest = ran(&world, "ls");
    let rows: Vec<Vec<_>> = rest.out.lines().map(|line| line.split_whitespace().take(2).collect()).collect();
    assert_eq!(rows, [["NAME", "TIER"], ["a", "local"], ["z", "local"]]);
    assert!(rest.code() == 69 && rest.err.contains("the tier `cache` are not listed"), "{rest:?}");

    assert!(ran(&world, "show a").out.contains("exclusive"));
    assert!(ran(&world, "unlock --force a").out.starts_with("took `a`"));
    assert_eq!(ran(&world, "show a").out, "`a` is free\n");
}

#[test]
#[ignore = "needs redis"]
fn watch_keeps_the_locks_of_a_tier_that_is_down() {
    let server = Redis::start().unwrap();
    let world = with_server(&server.url(), "");
    hold(&world, "cache/1");
    let (mut said, mut watch) = watching(&world, &["--config", "leasehold.toml", "--json"]);
    let mut next = || {
        columns(&json!([serde_json::from_str::<Value>(&said.line()).unwrap()]), &["event", "name", "tier"])
    };
    assert_eq!(next(), ["holds cache/1 cache"]);
    server.kill().unwrap();
    watch.says("the tier `cache` is down");
    // It keeps running, because a release would be one more event.
    let _gate = world.fifo("gate");
    let _job = world.run(&["--config", "leasehold.toml", "--ttl", "1h", "job"], "read go < gate");
    assert_eq!(next(), ["holds job local"]);

    // The server has no persistence, so the lock ends only now.
    server.restart().unwrap();
    watch.says("the tier `cache` is reachable again");
    assert_eq!(next(), ["ended cache/1 cache"]);
}

#[test]
#[ignore = "long: waits for the timeout of a tier"]
fn ls_gives_up_on_a_redis_tier_that_hangs() {
    let server = Redis::start().unwrap();
    let world = with_server(&format!("{}?timeout=1h", server.url()), "");
    hold(&world, "job");
    server.pause().unwrap();
    let ended = ran(&world, "ls --json");
    assert!(ended.code() == 69 && ended.err.contains("no answer within"), "{ended:?}");
    assert_eq!(columns(&parsed(&ended), &["name"]), ["job"]);
}
