//! The environment variables that `leasehold` reads, and those that it sets for its command.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc;
use std::thread;

use super::{json, succeed, words};
use crate::support::{BOUND, Running, World, heard};

#[test]
fn the_command_gets_name_token_and_engine() {
    let world = World::new();
    let script = "echo $LEASEHOLD_NAME $LEASEHOLD_TOKEN $LEASEHOLD_ENGINE";
    let arguments =
        ["--engine", "sqlite:other.db", "run", "job", "--at-least", "1h", "--", "sh", "-c", script];
    let out = succeed(world.leasehold(&arguments)).out;
    let [name, token, engine] = words(&out)[..] else { panic!("{out}") };
    assert_eq!(name, "job");
    // The URL must lead to the same locks from any directory.
    assert!(engine.starts_with("sqlite:/"), "{engine}");
    assert_eq!(
        json(&world, &format!("--engine {engine} show job --json"))["holders"][0]["token"].to_string(),
        token
    );
}

#[test]
fn the_engine_comes_from_the_flag_the_variable_or_the_state_directory() {
    let world = World::new();
    let state = world.path("state");
    for (flag, engine, state, created) in [
        ("--engine sqlite:flag.db", Some("sqlite:variable.db"), None, "flag.db"),
        ("", Some("sqlite:variable.db"), None, "variable.db"),
        ("", None, Some(&state), "state/leasehold/locks.db"),
        ("", None, None, ".local/state/leasehold/locks.db"),
    ] {
        let mut command = world.leasehold(&words(&format!("{flag} run job -- true")));
        command.env_remove("LEASEHOLD_ENGINE");
        command
            .envs(engine.map(|url| ("LEASEHOLD_ENGINE", url)))
            .envs(state.map(|path| ("XDG_STATE_HOME", path)));
        assert!(!world.path(created).exists(), "{created}");
        succeed(command);
        assert!(world.path(created).exists(), "{created}");
    }
}

#[test]
fn the_command_gets_its_scheduled_time_in_utc() {
    let world = World::new();
    for (options, expression, time) in [
        ("a --timezone Europe/Berlin", "0 12 29 2 *", "-02-29T11:00:00Z\n"),
        ("b", "30 0 12 29 FEB ?", "-02-29T03:00:30Z\n"),
        ("c", "CRON_TZ=UTC 0 12 29 2 *", "-02-29T12:00:00Z\n"),
        ("d", "@yearly", "-12-31T15:00:00Z\n"),
    ] {
        let mut command = world.leasehold(&words(&format!("run {options}")));
        command
            .args(["--schedule", expression, "--polling", "printenv", "LEASEHOLD_SCHEDULED_TIME"])
            .env("TZ", "Asia/Tokyo");
        let out = succeed(command).out;
        assert!(out.ends_with(time), "{expression}: {out}");
    }
}

#[test]
fn colour_is_forced_or_turned_off() {
    let world = World::new();
    for (no_color, coloured) in [("", true), ("1", false)] {
        let mut command = world.leasehold(&["simulate", "crash"]);
        command.env("CLICOLOR_FORCE", "1").env("NO_COLOR", no_color);
        assert_eq!(succeed(command).out.contains('\u{1b}'), coloured, "NO_COLOR={no_color}");
    }
}

/// `leasehold` without the AWS settings of the user or the machine that runs the tests.
fn without_aws(world: &World, line: &str) -> Command {
    let mut command = world.leasehold(&words(line));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
        command.env_remove(name);
    }
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

/// `schema dynamodb` sends no request.
#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn dynamodb_reads_its_region() {
    let world = World::new();
    for variable in ["AWS_REGION", "AWS_DEFAULT_REGION"] {
        let mut command = without_aws(&world, "--engine dynamodb://locks schema dynamodb");
        command.env(variable, "eu-north-1");
        assert!(succeed(command).out.contains("--region eu-north-1"), "{variable}");
    }
}

/// `schema dynamodb` sends no request.
#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn dynamodb_reads_the_region_of_its_profile() {
    let world = World::new();
    fs::write(world.path("aws"), "[profile work]\nregion = eu-north-1\n").unwrap();
    let mut command = without_aws(&world, "--engine dynamodb://locks schema dynamodb");
    command.env("AWS_CONFIG_FILE", "aws").env("AWS_PROFILE", "work");
    let out = succeed(command).out;
    assert!(out.contains("--region eu-north-1"), "{out}");
}

/// The head of the first HTTP request that `command` sends to `listener`.
fn first_request(command: Command, listener: TcpListener) -> String {
    let shown = format!("{command:?}");
    let _running = Running::start(command);
    let (sender, accepted) = mpsc::channel();
    thread::spawn(move || sender.send(listener.accept().unwrap().0));
    let mut connection =
        accepted.recv_timeout(BOUND).unwrap_or_else(|_| panic!("no request came from {shown}"));
    heard(&mut connection, "\r\n\r\n")
}

/// No region is set, so the command has no endpoint other than the listener of this test.
#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn dynamodb_and_s3_read_their_endpoint_and_credentials() {
    let world = World::new();
    fs::create_dir(world.path(".aws")).unwrap();
    let profile = "[work]\naws_access_key_id = FROMPROFILE\naws_secret_access_key = secret\n";
    fs::write(world.path(".aws/credentials"), profile).unwrap();
    let keys = [("AWS_ACCESS_KEY_ID", "FROMVARIABLE"), ("AWS_SECRET_ACCESS_KEY", "secret")];
    for (scheme, endpoint, credentials, key) in [
        ("dynamodb", "AWS_ENDPOINT_URL_DYNAMODB", &keys[..], "FROMVARIABLE"),
        ("dynamodb", "AWS_ENDPOINT_URL", &[("AWS_PROFILE", "work")], "FROMPROFILE"),
        ("s3", "AWS_ENDPOINT_URL_S3", &keys[..], "FROMVARIABLE"),
        ("s3", "AWS_ENDPOINT_URL", &[("AWS_PROFILE", "work")], "FROMPROFILE"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut command = without_aws(&world, &format!("--engine {scheme}://locks?timeout=60s ls"));
        command
            .env(endpoint, format!("http://{}", listener.local_addr().unwrap()))
            .envs(credentials.iter().copied());
        let request = first_request(command, listener);
        assert!(request.contains(&format!("Credential={key}/")), "{request}");
    }
}

/// No region is set, so the command has no endpoint other than the listener of this test.
#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn dynamodb_and_s3_read_the_endpoint_of_their_profile() {
    let world = World::new();
    for scheme in ["dynamodb", "s3"] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let keys = "aws_access_key_id = FROMPROFILE\naws_secret_access_key = secret";
        let profile =
            format!("[default]\n{keys}\nendpoint_url = http://{}\n", listener.local_addr().unwrap());
        fs::write(world.path("aws"), profile).unwrap();
        let mut command = without_aws(&world, &format!("--engine {scheme}://locks?timeout=60s ls"));
        command.env("AWS_CONFIG_FILE", "aws");
        let request = first_request(command, listener);
        assert!(request.contains("Credential=FROMPROFILE/"), "{request}");
    }
}

#[test]
fn an_engine_file_or_a_configuration_is_read_and_passed_on() {
    let world = World::new();
    let url = format!("sqlite:{}", world.path("file.db").display());
    fs::write(world.path("url"), format!("{url}\n")).unwrap();
    fs::write(
        world.path("toml"),
        format!("engines.a.url = '{url}'\nroutes = [{{ pattern = '**', engine = 'a' }}]"),
    )
    .unwrap();
    for (flag, variable, file) in
        [("--engine-file", "LEASEHOLD_ENGINE_FILE", "url"), ("--config", "LEASEHOLD_CONFIG", "toml")]
    {
        let script = format!("echo \"$LEASEHOLD_ENGINE${variable}\"");
        let mut command = world.leasehold(&["run", "job", "-c", &script]);
        command.env_remove("LEASEHOLD_ENGINE").env(variable, file);
        let passed_on = succeed(command).out;
        assert!(passed_on.starts_with('/') && passed_on.ends_with(&format!("/{file}\n")), "{passed_on}");
        assert_eq!(succeed(world.leasehold(&[flag, file, "run", "job", "-c", &script])).out, passed_on);
        let hidden = world.leasehold(&[flag, file, "run", "job", "--no-engine-env", "-c", &script]);
        assert_eq!(succeed(hidden).out, "\n");
    }
    assert!(world.path("file.db").exists() && !world.path("locks.db").exists());
}

#[test]
fn rust_log_turns_the_log_on() {
    let world = World::new();
    let mut command = world.leasehold(&["run", "job", "true"]);
    command.env("RUST_LOG", "leasehold=debug");
    assert_ne!(succeed(command).err, "");
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn the_client_of_the_service_reads_its_bearer_token() {
    let world = World::new();
    fs::write(world.path("token"), "from-file\n").unwrap();
    for (options, token) in
        [("", "from-variable"), ("&token=from-url", "from-url"), ("&token_file=token", "from-file")]
    {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("leasehold://{}/proxy?timeout=60s{options}", listener.local_addr().unwrap());
        let mut command = world.leasehold(&["--engine", &url, "ls"]);
        command.env("LEASEHOLD_BEARER_TOKEN", "from-variable");
        let request = first_request(command, listener);
        assert!(
            request.starts_with("GET /proxy/v1/") && request.contains(&format!("Bearer {token}\r")),
            "{request}"
        );
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn the_password_command_comes_from_the_flag_or_the_variable() {
    let world = World::new();
    for (flag, token) in
        [(&[][..], "from-variable"), (&["--password-command", "echo from-flag"], "from-flag")]
    {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("leasehold://{}?timeout=60s", listener.local_addr().unwrap());
        let mut command = world.leasehold(&[flag, &["ls"]].concat());
        command.env("LEASEHOLD_ENGINE", url).env("LEASEHOLD_PASSWORD_COMMAND", "echo from-variable");
        let request = first_request(command, listener);
        assert!(request.contains(&format!("Bearer {token}\r")), "{request}");
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn kubernetes_finds_its_kubeconfig() {
    let world = World::new();
    fs::create_dir(world.path(".kube")).unwrap();
    for (variable, file) in [(Some("named"), "named"), (None, ".kube/config")] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let config = serde_json::json!({
            "current-context": "c",
            "contexts": [{ "name": "c", "context": { "cluster": "c", "user": "u" } }],
            "clusters": [{ "name": "c", "cluster": { "server": format!("http://{}", listener.local_addr().unwrap()) } }],
            "users": [{ "name": "u", "user": { "token": "secret" } }],
        });
        fs::write(world.path(file), config.to_string()).unwrap();
        let mut command = world.leasehold(&words("--engine kubernetes://locks?timeout=60s ls"));
        command.env_remove("KUBERNETES_SERVICE_HOST").env_remove("KUBECONFIG");
        command.envs(variable.map(|file| ("KUBECONFIG", file)));
        let request = first_request(command, listener);
        assert!(request.contains("Bearer secret\r"), "{request}");
    }
}

#[test]
fn a_variable_declares_that_jobs_finish_on_a_stop() {
    let world = World::new();
    // It polls, because a shell can miss a signal just before a blocking call.
    let script = "trap 'exit 0' TERM; echo trapped >&2; while :; do sleep 0.02; done";
    for (value, outcome) in [("0", "failed"), ("1", "succeeded")] {
        let mut command = world.leasehold(&["run", "job", "--record", "--", "sh", "-c", script]);
        command.env("LEASEHOLD_FINISHES_ON_STOP", value);
        let mut runner = Running::start(command);
        runner.says("trapped");
        runner.signal(nix::sys::signal::Signal::SIGTERM);
        assert_eq!(runner.end().code(), 0);
        assert_eq!(json(&world, "history job --json")["runs"][0]["outcome"], outcome);
    }
}
