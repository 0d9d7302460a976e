//! The first form of `leasehold.toml`. Every name must keep its engine: clients that disagree on it do not exclude each other.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::json::{INTEGER, STRING, assert_contains, find};
use super::{Holder, succeed, words};
use crate::support::World;

fn configured() -> World {
    let world = World::new();
    fs::write(world.path("leasehold.toml"), include_str!("leasehold.toml")).unwrap();
    fs::create_dir(world.path("secrets")).unwrap();
    fs::write(world.path("secrets/c"), "sqlite:c.db\n").unwrap();
    fs::write(world.path("secrets/e"), "2\n").unwrap();
    world
}

fn command(world: &World, line: &str) -> Command {
    let mut command = world.leasehold(&words(&format!("--config leasehold.toml {line} --json")));
    command.env("URL_OF_B", "sqlite:b.db").env("PASSWORD_OF_D", "1");
    command
}

#[track_caller]
fn output(command: Command) -> Value {
    serde_json::from_str(&succeed(command).out).unwrap()
}

#[test]
fn every_name_keeps_its_route_and_engine() {
    let world = configured();
    let route = |name: &str| output(command(&world, &format!("route {name}")));
    let payments = json!({
        "name": "payments/1", "pattern": "payments/**", "file": "leasehold.toml", "line": 25, "region": null, "tier": "a",
        "engine": "sqlite", "location": STRING, "purpose": "correctness", "shards": [], "move": null, "ttl_ms": 10_000,
        "max_ttl_ms": 60_000, "require": ["correctness", "reach-host"], "fencing_required": true,
    });
    let target = json!({
        "phase": "both", "tier": "e", "engine": "sqlite", "location": STRING, "purpose": "correctness", "shards": ["d", "e"],
    });
    for (name, expected) in [
        ("payments/1", payments),
        (
            "users/1",
            json!({ "ttl_ms": 30_000, "max_ttl_ms": null, "require": [], "fencing_required": false }),
        ),
        (
            "inventory/us/1",
            json!({ "region": { "name": "us", "from": "name" }, "tier": "c", "shards": ["c", "d"] }),
        ),
        ("carts/cart-1", json!({ "region": { "name": "eu", "from": "file" }, "tier": "b" })),
        ("orders/1", json!({ "tier": "a", "move": { "phase": "old", "tier": "b" } })),
        ("invoices/1", json!({ "tier": "a", "move": target })),
        ("stock/eu", json!({ "tier": "a", "move": { "phase": "new", "tier": "b" } })),
    ] {
        assert_contains(&route(name), &expected);
    }
    for (user, shard) in (1..).zip(["e2", "d1", "c", "e2", "e2", "a", "c", "d1"]) {
        let location = &route(&format!("users/{user}"))["location"];
        assert!(location.as_str().unwrap().ends_with(&format!("/{shard}.db")), "users/{user}: {location}");
    }
    let mut elsewhere = command(&world, "route carts/cart-1");
    elsewhere.env("LEASEHOLD_REGION", "us");
    assert_contains(
        &output(elsewhere),
        &json!({ "region": { "name": "us", "from": "environment" }, "tier": "c" }),
    );
}

#[test]
fn every_guarantee_keeps_its_word() {
    let require = words(
        "efficiency correctness reach-host reach-network durability-async-replicated durability-quorum durability-single-node \
         durability-consensus tokens-clock-ahead tokens-minority-lost tokens-consensus proven-validity push at-least shared \
         orders-foreign",
    );
    let world = World::new();
    let file = format!(
        "engines.a.url = 'sqlite:a.db'\nroutes = [{{ pattern = '**', engine = 'a', require = {require:?} }}]"
    );
    fs::write(world.path("leasehold.toml"), file).unwrap();
    assert_eq!(output(command(&world, "route job"))["require"], json!(require));
}

#[test]
fn check() {
    let world = configured();
    let checked = output(command(&world, "check --connect"));
    assert_contains(&checked, &json!({ "ok": true, "problems": [] }));
    let connection = json!({
        "line": 47, "region": null, "tier": "a", "target": "b", "status": "ok", "error": null, "warnings": [],
    });
    assert_contains(find(&checked["connections"], "pattern", "orders/**"), &connection);

    fs::write(world.path("bad.toml"), "[").unwrap();
    let ended = world.ran(&words("check bad.toml --json"));
    assert_eq!(ended.code(), 64, "{ended:?}");
    let problem = json!({ "file": "bad.toml", "line": 1, "column": INTEGER, "message": STRING });
    let expected = json!({ "ok": false, "problems": [problem], "connections": [] });
    assert_contains(&serde_json::from_str(&ended.out).unwrap(), &expected);
}

#[test]
fn ls_names_the_tier() {
    let world = configured();
    let _holder = Holder::start(&world, "holder", "users/6 --engine sqlite:a.db");
    assert_contains(&output(command(&world, "ls")), &json!([{ "name": "users/6", "tier": "a" }]));
}

#[test]
fn check_lists_its_warnings() {
    let world = World::new();
    let file = "engines.a.url = 'sqlite:a.db'\nroutes = [{ pattern = 'payments/', engine = 'a' }]";
    fs::write(world.path("leasehold.toml"), file).unwrap();
    let warning = json!({ "file": "leasehold.toml", "line": 2, "column": INTEGER, "message": STRING });
    assert_contains(&output(command(&world, "check")), &json!({ "ok": true, "warnings": [warning] }));
}

#[test]
fn move_reports_each_step() {
    let world = World::new();
    let report = |phase: &str, options: &str| {
        let file = format!(
            "engines = {{ a.url = 'sqlite:a.db', b.url = 'sqlite:b.db' }}\n\
             routes = [{{ pattern = '**', engine = 'a', move = {{ phase = '{phase}', engine = 'b' }} }}]"
        );
        fs::write(world.path("leasehold.toml"), file).unwrap();
        output(command(&world, &format!("move {options}")))
    };
    let expected = |phase: &str, stage: &str, next: &str, engines: &Value| {
        let route = json!({
            "pattern": "**", "region": null, "phase": phase, "stage": stage, "next": next, "engines": engines,
            "warnings": [], "note": STRING, "error": null,
        });
        json!({ "ok": true, "routes": [route] })
    };
    let before = json!([
        { "tier": "a", "role": "old", "reachable": true, "state": null, "offset": 0 },
        { "tier": "b", "role": "new" },
    ]);
    let after = json!([{ "identity": STRING, "state": "retired" }, { "state": "done", "offset": INTEGER }]);
    assert_contains(&report("old", ""), &expected("old", "not-started", "deploy-both", &before));
    assert_contains(&report("both", ""), &expected("both", "not-started", "cut-over", &before));
    assert_contains(&report("both", "--cut-over"), &expected("both", "done", "deploy-new", &after));
    assert_contains(&report("new", ""), &expected("new", "done", "remove-move", &after));
}
