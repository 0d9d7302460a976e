//! Runs every example of docs/service.md. Only addresses and absolute paths are replaced.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::Service;
use crate::docs::examples::root;
use crate::support::{Running, World};

/// The address that the guide shows for a service on loopback.
const SHOWN: &str = "127.0.0.1:7421";

#[test]
#[ignore = "needs curl, openssl"]
fn every_example_of_the_guide_runs() {
    let page = fs::read_to_string(root().join("docs/service.md")).unwrap();
    let blocks: Vec<_> =
        page.split("```").skip(1).step_by(2).map(|b| b.split_once('\n').unwrap().1).collect();
    let [serve, greeting, acquire, answer, wait, run, serve_tls, acquire_tls, unit] = blocks[..] else {
        panic!("the guide's blocks have changed: {blocks:#?}")
    };
    let world = World::new();

    let service = start(&world, &format!("{} --listen 127.0.0.1:0", serve.trim_end()));
    let home = world.path("").canonicalize().unwrap();
    let printed = service.greeting.replace(home.to_str().unwrap(), "/home/ann");
    assert_eq!(format!("{printed}http://{SHOWN}\n"), greeting);

    let [held] = answers(&world, &service, acquire);
    let shown: Value = serde_json::from_str(answer).unwrap();
    assert!(held.as_object().unwrap().keys().eq(shown.as_object().unwrap().keys()), "{held}");
    assert_eq!([&held["state"], &held["home"]], [&shown["state"], &shown["home"]]);
    let [busy] = answers(&world, &service, acquire);
    assert_eq!(busy["status"], 409, "{busy}");

    let [renewed, listed] = answers(&world, &service, wait);
    assert!(renewed["ttl_ms"].is_u64(), "{renewed}");
    // `report` has been released.
    assert_eq!(listed["locks"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["locks"][0]["holders"][0]["token"], held["token"], "{listed}");

    symlink("/bin/true", world.path("report.sh")).unwrap();
    let [] = answers(&world, &service, run);
    drop(service);

    succeed(
        &world,
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=locks \
         -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out chain.pem",
    );
    for script in [serve_tls, &command_of_unit(&world, unit)] {
        let service = start(&world, &script.replace("--listen :7421", "--listen 127.0.0.1:0"));
        let [held] = answers(&world, &service, acquire_tls);
        assert_eq!(held["state"], "held", "{script}: {held}");
        let [refused] = answers(&world, &service, &acquire_tls.replace("shop/cart", "payments/1"));
        assert_eq!(refused["status"], 403, "{script}: {refused}");
    }
}

/// The `ExecStart=` of a systemd override, with all its files in the world's directory.
fn command_of_unit(world: &World, unit: &str) -> String {
    fs::write(world.path("engine"), format!("sqlite:{}\n", world.path("unit.db").display())).unwrap();
    let command = unit.rsplit_once("ExecStart=").unwrap().1.replace("\\\n", "");
    ["${CREDENTIALS_DIRECTORY}", "/var/lib/leasehold-service", "/etc/leasehold"]
        .into_iter()
        .fold(command, |command, directory| command.replace(directory, "."))
}

/// Runs a script whose last command is `leasehold serve`.
fn start(world: &World, script: &str) -> Service {
    Service::of(shell(world, &script.replace("leasehold serve", "exec leasehold serve")))
}

/// Runs a script against the service, and returns the JSON values that it prints.
fn answers<const N: usize>(world: &World, service: &Service, script: &str) -> [Value; N] {
    let script = script.replace(SHOWN, &service.address).replace("locks.example.com:7421", &service.address);
    let out = succeed(world, &script);
    let values: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(&out).into_iter().collect();
    values.ok().and_then(|values| values.try_into().ok()).unwrap_or_else(|| panic!("{script}\n{out}"))
}

fn succeed(world: &World, script: &str) -> String {
    let ended = Running::start(shell(world, script)).end();
    assert_eq!(ended.code(), 0, "{script}\n{ended:?}");
    ended.out
}

/// A shell that finds `leasehold`, has no engine set, and trusts the world's `chain.pem`.
fn shell(world: &World, script: &str) -> Command {
    let directory = Path::new(env!("CARGO_BIN_EXE_leasehold")).parent().unwrap();
    let mut shell = Command::new("sh");
    world.at_home(shell.args(["-ec", script]).process_group(0));
    shell
        .env_remove("LEASEHOLD_ENGINE")
        .env_remove("LEASEHOLD_BEARER_TOKEN")
        .env("PATH", format!("{}:{}", directory.display(), std::env::var("PATH").unwrap()))
        .env("CURL_CA_BUNDLE", world.path("chain.pem"))
        .env("no_proxy", "*");
    shell
}
