//! Subcommands, flags and their defaults. `json` and `exit_codes` check the effect of the flags that belong there.

use leasehold_testkit::dynamodb::DynamoDb;
use serde_json::json;

use super::{Holder, json, stdout, succeed, words};
use crate::support::World;

const SUBCOMMANDS: &[&str] = &[
    "run",
    "ls",
    "show",
    "watch",
    "unlock",
    "engines",
    "schema",
    "schema dynamodb",
    "schema fence",
    "schema mariadb",
    "schema mysql",
    "schema postgres",
    "bench",
    "simulate",
    "elect",
    "leader",
    "top",
    "serve",
    "token",
    "token create",
    "token revoke",
    "token list",
    "check",
    "route",
    "doctor",
    "advise",
    "completions",
    "man",
    "history",
    "move",
    "prune",
];

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn every_subcommand_takes_the_global_flags() {
    let world = World::new();
    for subcommand in [""].iter().chain(SUBCOMMANDS) {
        // `--help` ends parsing, so the flags before it have been accepted.
        for line in [
            format!("--engine sqlite: --quiet {subcommand} --help"),
            format!("{subcommand} --engine=sqlite: --password-command=true -q -h"),
            format!("--engine-file url --verbose --password-command true {subcommand} --help"),
            format!("{subcommand} --config leasehold.toml -v -h"),
            format!("help {subcommand}"),
        ] {
            assert!(stdout(&world, &line).contains("Usage: leasehold"), "{line}");
        }
        for flag in ["--version", "-V"] {
            let version = stdout(&world, &format!("{subcommand} {flag}"));
            assert!(
                version.starts_with("leasehold") && version.contains(env!("CARGO_PKG_VERSION")),
                "{version}"
            );
        }
    }
}

#[test]
fn quiet_silences_stderr() {
    let world = World::new();
    assert_ne!(succeed(world.leasehold(&["unlock", "free"])).err, "");
    for flag in ["-q", "--quiet"] {
        assert_eq!(succeed(world.leasehold(&["unlock", "free", flag])).err, "");
    }
}

#[test]
fn run_passes_arguments_and_output_through() {
    let world = World::new();
    assert_eq!(stdout(&world, "run job -- echo --ttl x"), "--ttl x\n");
    assert_eq!(stdout(&world, "run --no-wait job --payload -x -- echo y"), "y\n");
    assert_eq!(stdout(&world, "run job --ttl 0.5m --wait 1h --grace 500ms --at-most=90s -- echo z"), "z\n");
}

#[test]
fn run_selects_the_kind_of_lock() {
    let world = World::new();
    let _holders = [
        Holder::start(&world, "writer", "writer"),
        Holder::start(&world, "reader", "reader --shared"),
        Holder::start(&world, "permits", "permits --permits 2/3"),
    ];
    for (options, code) in [
        ("writer", 75),
        ("writer --shared", 75),
        ("reader", 75),
        ("reader --shared", 0),
        ("permits --permits 2/3", 75),
        ("permits --permits 1/3", 0),
    ] {
        let ended = world.ran(&words(&format!("run --no-wait {options} -- true")));
        assert_eq!(ended.code(), code, "{options}: {ended:?}");
    }
}

#[test]
fn run_sets_the_ttl_and_the_minimum_hold() {
    let world = World::new();
    let ttl_left = |name| json(&world, &format!("show {name} --json"))["holders"][0]["ttl_left_ms"].as_u64();
    let _holders =
        [Holder::start(&world, "default", "default"), Holder::start(&world, "long", "long --ttl 10h")];
    assert!(ttl_left("default").unwrap() <= 30_000);
    assert!(ttl_left("long").unwrap() > 3_600_000);
    stdout(&world, "run kept --at-least 1h -- true");
    assert_eq!(world.ran(&words("run kept --no-wait -- true")).code(), 75);
}

/// The TTL must be at least twice the grace period plus 2 s, which pins the default TTL of 30 s.
#[test]
fn run_keeps_its_default_ttl_and_the_limit_of_the_grace() {
    let world = World::new();
    for (options, code) in
        [("--grace 14s", 0), ("--grace 15s", 64), ("--ttl 12s", 0), ("--ttl 11s --grace 5s", 64)]
    {
        let ended = world.ran(&words(&format!("run job {options} -- true")));
        assert_eq!(ended.code(), code, "{options}: {ended:?}");
    }
}

#[test]
fn ls_show_and_unlock_work_without_json() {
    let world = World::new();
    let (apple, _pear) = (Holder::start(&world, "apple", "apple"), Holder::start(&world, "pear", "pear"));
    let (all, some) = (stdout(&world, "ls"), stdout(&world, "ls app"));
    assert!(all.contains("apple") && all.contains("pear"), "{all}");
    assert!(some.contains("apple") && !some.contains("pear"), "{some}");
    assert!(stdout(&world, "show apple").contains(&apple.token.to_string()));
    assert!(stdout(&world, "engines").contains("sqlite"));
    stdout(&world, "unlock apple --force");
    stdout(&world, "run apple --no-wait -- true");
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn schema_prints_sql() {
    let world = World::new();
    for engine in ["postgres", "mysql", "mariadb"] {
        assert!(stdout(&world, &format!("schema {engine}")).contains("distributed_locks"), "{engine}");
    }
    for dialect in ["postgres", "mysql", "sqlite"] {
        let table = stdout(&world, &format!("schema fence --dialect {dialect}"));
        assert!(table.contains("CREATE TABLE IF NOT EXISTS leasehold_fence"), "{table}");
        let options = "--table stock --lock inventory/{id} --marks my_marks";
        let triggers = stdout(&world, &format!("schema fence --dialect {dialect} {options}"));
        for part in ["CREATE TRIGGER", "ON stock", "INTO my_marks"] {
            assert!(triggers.contains(part), "{part}: {triggers}");
        }
    }
}

#[test]
#[ignore = "needs dynamodb"]
fn schema_dynamodb_prints_or_applies() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let line = format!("--engine {} schema dynamodb", server.url_of("locks", server.addr()));
    let describe = || server.ask("DescribeTable", &json!({ "TableName": "locks" }));
    assert!(stdout(&world, &line).contains("aws dynamodb create-table"));
    describe().unwrap_err();
    stdout(&world, &format!("{line} --apply"));
    assert_eq!(describe().unwrap()["Table"]["KeySchema"][0]["AttributeName"], "lock_name");
}

#[test]
fn bench_and_simulate_work_without_json() {
    let world = World::new();
    assert!(stdout(&world, "bench --case pair --tasks 1 --hold 0s --seconds 0.1").contains("pair"));
    // This case runs for at least 10 s, so it is only parsed.
    stdout(&world, "bench --case renew --help");
    assert_ne!(stdout(&world, "simulate fencing --svg picture.svg"), "");
    assert!(world.read("picture.svg").contains("<svg"));
}

/// Further documented flags, with their aliases and values. The tests of each subcommand check their effects.
#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn the_flags_of_later_releases_are_accepted() {
    const LINES: &str = "
        run -n -x -E 1 --fenced --no-engine-env -c true
        run --nonblock --exclusive --command true
        run --nb -e --ttl 30 --grace 1m30s --at-least 1d
        run --nonblocking -s
        run -w 1 --permits 4
        run --timeout 1 --metrics :9464 --metrics-file a.prom --metrics-group a/* --metrics-group b/**
        elect --address a:1 --ttl 9 --grace 1 --fenced --no-engine-env -c true
        elect --metrics localhost:9464 --metrics-file a.prom --metrics-group a/* --command true
        leader -f --json
        leader --follow
        top prefix --every 2s
        serve --listen :7421 --tokens t --tls-cert c --tls-key k --behind-proxy --metrics-group a --metrics-group b
        serve --max-ttl 1h --max-polls 1 --max-claims 1 --max-connections 2
        token create name --tokens t --prefix a --prefix b --rights read,lock,admin --max-ttl 5m
        token revoke name --tokens t
        check file --connect --json
        doctor --ttl 10s --timeout 1m --json
        man --dir d
        man run
        advise --running postgres,postgresql,mysql,mariadb,redis,valkey,etcd,zookeeper,consul,dynamodb,sqlite,none,nothing
        run --once-per 1w12h --at-most-once --record --kill-on-loss
        run --once-per 1mo
        run --once-for v42
        elect --keep-trying --survive-reload --kill-on-loss --check true --check-interval 1s --check-start-period 1m
        history job --max-age 2weeks --json
        history job --forget
        move a/** --region eu --cut-over --json
        move a/** --forget
        run --schedule @daily --timezone Europe/Berlin --attempts 3
        history --prefix a/ --max-age 1d
        prune prefix --older-than 1w --dry-run
        run --schedule @daily --polling --finishes-on-stop
        run --daemon
        unlock --token 7
        history --prefix a/ --forget-older-than 1w --yes --json";
    let values = [
        ("completions", "bash zsh fish elvish powershell"),
        (
            "advise --alternative",
            "idempotence transaction optimistic optimistic-locking partitioning queue none no",
        ),
        ("advise --second-holder", "damage correctness nuisance efficiency"),
        ("advise --speed", "critical yes y normal no n"),
    ];
    let values = values
        .iter()
        .flat_map(|(flag, values)| values.split(' ').map(move |value| format!("{flag} {value}")));
    let world = World::new();
    for line in LINES.trim().lines().map(str::to_owned).chain(values) {
        assert!(stdout(&world, &format!("{line} --help")).contains("Usage: leasehold"), "{line}");
    }
}

#[test]
fn run_takes_the_flags_of_flock_and_needs_no_separator() {
    let world = World::new();
    assert_eq!(stdout(&world, "run job echo -n x"), "x");
    assert_eq!(succeed(world.leasehold(&["run", "job", "-c", "echo a && echo b"])).out, "a\nb\n");
    let _reader = Holder::start(&world, "reader", "job -s");
    for (options, code) in [("-n -s", 0), ("-n -x", 75), ("-n -s -e", 75), ("-w 0.1 -E 1", 1)] {
        assert_eq!(world.ran(&words(&format!("run {options} job true"))).code(), code, "{options}");
    }
}

#[test]
fn run_skips_a_job_that_is_done() {
    let world = World::new();
    for (options, second_output) in
        [("a --once-per 1d", ""), ("b --once-for v1", ""), ("c --record", "ran\n")]
    {
        assert_eq!(stdout(&world, &format!("run {options} echo ran")), "ran\n", "{options}");
        assert_eq!(stdout(&world, &format!("run {options} echo ran")), second_output, "{options}");
    }
    assert_eq!(world.ran(&words("run d --once-per 1d --at-most-once false")).code(), 1);
    assert_eq!(stdout(&world, "run d --once-per 1d --at-most-once echo ran"), "");
}

/// Callers that expand a list differently would lock different names.
#[test]
fn run_takes_the_members_of_a_pool_in_order() {
    let world = World::new();
    let call = || {
        world
            .run(
                &["gpu", "-n", "--at-least", "1h", "--one-of", "eu-1, 0..1\n09-10"],
                "echo $LEASEHOLD_MEMBER $LEASEHOLD_NAME",
            )
            .end()
    };
    for member in ["eu-1", "0", "1", "09", "10"] {
        assert_eq!(call().out, format!("{member} gpu/{member}\n"));
    }
    assert_eq!(call().code(), 75);
}
