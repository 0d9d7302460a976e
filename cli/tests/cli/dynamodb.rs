//! What only DynamoDB needs: a table, a region and credentials.

use std::fs;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::process::Command;

use leasehold_testkit::dynamodb::DynamoDb;
use serde_json::Value;

use crate::world::{Running, World};

#[test]
fn the_table_is_printed_or_made() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let url = server.url_of("locks", server.addr());
    let leasehold = |arguments: &[&str]| {
        let mut command = world.leasehold(arguments);
        command.env("LEASEHOLD_ENGINE", &url);
        Running::start(command)
    };
    let refused = leasehold(&["ls"]).end();
    assert_eq!(refused.code(), 64);
    assert!(refused.err.contains("leasehold schema dynamodb --apply"), "{}", refused.err);
    let printed = leasehold(&["schema", "dynamodb"]).end().out;
    let whose = format!(" --endpoint-url http://{}/ ", server.addr());
    assert!(
        printed.contains(&whose) && printed.contains(" --region "),
        "the command is for the server that the URL names: {printed}"
    );
    let request = printed.split('\'').nth(1).unwrap();
    let request: Value = serde_json::from_str(request).unwrap();
    assert_eq!(
        (&request["TableName"], &request["BillingMode"]),
        (&"locks".into(), &"PAY_PER_REQUEST".into())
    );
    for _ in 0..2 {
        // Also when it is there.
        assert_eq!(leasehold(&["schema", "dynamodb", "--apply"]).end().code(), 0);
    }
    let table = server.ask("DescribeTable", &serde_json::json!({ "TableName": "locks" })).unwrap();
    assert_eq!(table["Table"]["KeySchema"], request["KeySchema"]);
}

/// Each lock leaves an item there for good.
#[test]
fn bench_holds_thousands_of_locks_only_if_it_is_told_to() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let url = server.url_of("locks", server.addr());
    assert_eq!(world.ran(&["--engine", &url, "schema", "dynamodb", "--apply"]).code(), 0);
    let ended = world.ran(&["--engine", &url, "bench", "--tasks", "1", "--seconds", "0.1", "--json"]);
    assert!(ended.out.contains("\"pair\"") && !ended.out.contains("\"renew\""), "{ended:?}");
    assert!(ended.err.contains("--case renew"), "{ended:?}");
}

#[test]
fn another_engine_has_no_such_table() {
    let world = World::new();
    let ended = world.ran(&["--engine", "redis://me:sesame@h", "schema", "dynamodb"]);
    assert_eq!((ended.code(), ended.out.as_str()), (64, ""));
    assert!(ended.err.contains("names no table") && !ended.err.contains("sesame"), "{}", ended.err);
}

/// `leasehold ls` with no credentials, neither of whoever runs the tests nor of the machine.
fn as_nobody(world: &World, url: &str) -> Command {
    let mut command = world.leasehold(&["--engine", url, "ls"]);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
        command.env_remove(name);
    }
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

#[test]
fn without_credentials_or_a_region_it_says_what_to_set() {
    let world = World::new();
    for (url, code, words) in [
        (
            "dynamodb://locks?region=eu-central-1&endpoint=http://127.0.0.1:1",
            69,
            "there are no AWS credentials",
        ),
        ("dynamodb://locks", 64, "?region=eu-central-1"),
    ] {
        let ended = Running::start(as_nobody(&world, url)).end();
        assert_eq!(ended.code(), code, "{}", ended.err);
        assert!(ended.err.contains(words), "{}", ended.err);
    }
}

/// They may take longer than DynamoDB for an answer, and are asked for once.
#[test]
fn credentials_may_take_their_time() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let given = r#"{ "Version": 1, "AccessKeyId": "key", "SecretAccessKey": "secret" }"#;
    fs::write(world.path("give"), format!("echo asked >> asked; sleep 1.5; echo '{given}'")).unwrap();
    fs::write(world.path("config"), "[default]\ncredential_process = sh give\n").unwrap();
    let url = format!("dynamodb://{}?endpoint=http://{}&timeout=60s", server.table(), server.addr());
    let mut command = as_nobody(&world, &url);
    command.env("AWS_CONFIG_FILE", world.path("config"));
    let ended = Running::start(command).end();
    assert_eq!((ended.code(), world.read("asked").as_str()), (0, "asked\n"), "{ended:?}");
}

/// Or the machine's would be kept for hours once the container's cannot be had.
#[test]
fn a_container_with_a_role_does_not_ask_for_that_of_its_machine() {
    let (world, machine) = (World::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    machine.set_nonblocking(true).unwrap();
    let mut command = as_nobody(&world, "dynamodb://locks?region=eu-central-1&endpoint=http://127.0.0.1:1");
    command
        .env_remove("AWS_EC2_METADATA_DISABLED")
        .env("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("http://{}", machine.local_addr().unwrap()))
        .env("AWS_WEB_IDENTITY_TOKEN_FILE", world.path("none"));
    let ended = Running::start(command).end();
    assert!(ended.err.contains("there are no AWS credentials"), "{}", ended.err);
    assert_eq!(machine.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}
