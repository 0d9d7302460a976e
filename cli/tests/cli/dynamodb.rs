//! What only DynamoDB needs: a table, a region and credentials.

mod identity;

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::mock::{HttpMock, header, response};
use serde_json::{Value, json};

use crate::support::{Ended, Running, World};

#[test]
#[ignore = "needs dynamodb"]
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
    let table = server.ask("DescribeTable", &json!({ "TableName": "locks" })).unwrap();
    assert_eq!(table["Table"]["KeySchema"], request["KeySchema"]);
}

/// Each lock leaves an item there for good.
#[test]
#[ignore = "needs dynamodb"]
fn bench_holds_thousands_of_locks_only_if_it_is_told_to() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let url = server.url_of("locks", server.addr());
    assert_eq!(world.ran(&["--engine", &url, "schema", "dynamodb", "--apply"]).code(), 0);
    let ended = world.ran(&["--engine", &url, "bench", "--tasks", "1", "--seconds", "0.1", "--json"]);
    assert!(ended.out.contains("\"pair\"") && !ended.out.contains("\"renew\""), "{ended:?}");
    assert!(ended.err.contains("--case renew"), "{ended:?}");
}

#[cfg(feature = "server")]
#[test]
#[ignore = "needs dynamodb"]
fn bench_and_doctor_recognize_it_behind_a_service() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let url = server.url_of("locks", server.addr());
    assert_eq!(world.ran(&["--engine", &url, "schema", "dynamodb", "--apply"]).code(), 0);
    let routes = world.path("routes.toml");
    fs::write(&routes, format!("engines.e.url = '{url}'\n[[routes]]\npattern = '**'\nengine = 'e'\n"))
        .unwrap();
    let items = || server.ask("Scan", &json!({ "TableName": "locks" })).unwrap()["Items"].to_string();
    for engine in [url.clone(), format!("config:{}", routes.display())] {
        let service = crate::service::Service::start(&world, &["--engine", &engine]);
        let ended =
            world.ran(&["--engine", &service.url(), "bench", "--tasks", "1", "--seconds", "0.1", "--json"]);
        assert!(ended.out.contains("\"pair\"") && !ended.out.contains("\"renew\""), "{ended:?}");
        let examined = world.ran(&["--engine", &service.url(), "doctor"]);
        assert!(examined.out.contains("the tokens rose"), "{examined:?}");
        assert_eq!(items().matches("leasehold-doctor").count(), 1, "{}", items());
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn another_engine_has_no_such_table() {
    let world = World::new();
    let ended = world.ran(&["--engine", "redis://me:sesame@h", "schema", "dynamodb"]);
    assert_eq!((ended.code(), ended.out.as_str()), (64, ""));
    assert!(ended.err.contains("needs a DynamoDB URL") && !ended.err.contains("sesame"), "{}", ended.err);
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
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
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
#[ignore = "needs dynamodb"]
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
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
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

/// A home directory with AWS profiles.
struct Aws {
    world: World,
}

const PROFILES: &str = r#"
[default]
role_arn = arn:aws:iam::111111111111:role/Locks
source_profile = base
[profile base]
# A comment, and nested settings.
s3 =
  aws_access_key_id = NESTED
[profile role]
role_arn = arn:aws:iam::111111111111:role/Locks
source_profile = process
[profile container-role]
role_arn = arn:aws:iam::111111111111:role/Locks
credential_source = EcsContainer
[profile web]
role_arn = arn:aws:iam::111111111111:role/Locks
web_identity_token_file = token
[profile process]
credential_process = cat "process output"
[profile sso]
sso_session = corp
sso_account_id = 111111111111
sso_role_name = Locks
[sso-session corp]
sso_start_url = http://127.0.0.1/start
sso_region = eu-central-1
[profile logged-out]
sso_start_url = http://127.0.0.1/start
sso_region = eu-central-1
sso_account_id = 111111111111
sso_role_name = Locks
[profile forbidden]
role_arn = arn:aws:iam::111111111111:role/Forbidden
source_profile = base
[profile mfa]
role_arn = arn:aws:iam::111111111111:role/Locks
source_profile = base
mfa_serial = arn:aws:iam::111111111111:mfa/me
[profile cycle]
role_arn = arn:aws:iam::111111111111:role/Locks
source_profile = cycle
[profile failing]
credential_process = sh -c 'echo vault is sealed >&2; exit 1'
[profile empty]
region = eu-central-1
"#;

impl Aws {
    fn new() -> Self {
        let world = World::new();
        fs::create_dir_all(world.path(".aws/sso/cache")).unwrap();
        for (file, content) in [
            (".aws/config", PROFILES),
            (".aws/credentials", "[base]\naws_access_key_id=BASE\naws_secret_access_key=secret\n"),
            // The SHA-1 of `corp`.
            (
                ".aws/sso/cache/ee0bfd2552fbd840c02cc48b6e823320543c450f.json",
                r#"{ "accessToken": "token", "expiresAt": "2099-01-01T00:00:00Z" }"#,
            ),
            ("process output", r#"{ "Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "secret" }"#),
            ("token", "token"),
        ] {
            fs::write(world.path(file), content).unwrap();
        }
        Self { world }
    }

    /// Starts a mock of DynamoDB, STS, SSO and the container's credentials endpoint. It reports the service and the signing
    /// key of each request.
    fn mock() -> (SocketAddr, Receiver<String>) {
        let (sender, requests) = channel();
        let mock = HttpMock::start(move |request| {
            let signature = header(&request, "authorization").unwrap_or_default();
            let key = signature.split_once("Credential=").and_then(|(_, scope)| scope.split('/').next());
            let (service, status, body) =
                Self::respond(&format!("{} {signature} {}", request.uri(), request.body()));
            sender.send(format!("{service}:{}", key.unwrap_or_default())).unwrap();
            response(status, body)
        });
        (mock.addr(), requests)
    }

    fn respond(request: &str) -> (&'static str, u16, String) {
        let assumed = |action| {
            format!(
                "<{action}Response><{action}Result><Credentials><AccessKeyId>ASSUMEDROLE00000</AccessKeyId>\
                 <SecretAccessKey>secret</SecretAccessKey><SessionToken>token</SessionToken>\
                 <Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></{action}Result></{action}Response>"
            )
        };
        if request.contains("Forbidden") {
            let error = "<Error><Code>AccessDenied</Code><Message>not in the trust policy</Message></Error>";
            ("sts", 403, format!("<ErrorResponse>{error}</ErrorResponse>"))
        } else if request.contains("AssumeRoleWithWebIdentity") {
            ("sts", 200, assumed("AssumeRoleWithWebIdentity"))
        } else if request.contains("AssumeRole") {
            ("sts", 200, assumed("AssumeRole"))
        } else if request.contains("/federation/credentials?") {
            let keys = json!({
                "accessKeyId": "SSO", "secretAccessKey": "secret", "sessionToken": "token", "expiration": 4_070_908_800_000u64,
            });
            ("sso", 200, json!({ "roleCredentials": keys }).to_string())
        } else if request.contains("/container") {
            let keys = json!({
                "AccessKeyId": "CONTAINER", "SecretAccessKey": "secret", "Token": "token", "Expiration": "2099-01-01T00:00:00Z",
            });
            ("container", 200, keys.to_string())
        } else if request.contains("Credential=REVOKED") {
            ("dynamodb", 400, json!({ "__type": "UnrecognizedClientException" }).to_string())
        } else {
            ("dynamodb", 400, json!({ "__type": "ResourceNotFoundException" }).to_string())
        }
    }

    /// Runs `leasehold ls` in a container that has a role. Also returns the requests that it made.
    fn ls(&self, options: &str, variables: &[(&str, &str)]) -> (Ended, String) {
        self.ls_at(&format!("dynamodb://locks?timeout=60s{options}"), variables)
    }

    fn ls_at(&self, url: &str, variables: &[(&str, &str)]) -> (Ended, String) {
        let (addr, requests) = Self::mock();
        let endpoint = format!("http://{addr}");
        let mut command = as_nobody(&self.world, url);
        command
            .envs(
                ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL_SSO"]
                    .map(|name| (name, &endpoint)),
            )
            .env("AWS_CONTAINER_CREDENTIALS_FULL_URI", format!("{endpoint}/container"))
            .envs(variables.iter().copied());
        let ended = Running::start(command).end();
        let mut requests: Vec<String> = requests.try_iter().collect();
        requests.dedup();
        (ended, requests.join(" "))
    }
}

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "VARIABLE"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// The command gives a revoked key, and then changes the files as a rotation does.
#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn refused_credentials_are_read_again_from_the_same_profile() {
    let rotated =
        r"printf '[default]\naws_access_key_id=NEW\naws_secret_access_key=secret' > .aws/credentials";
    for (change, expected, message) in [
        (rotated, "dynamodb:REVOKED dynamodb:NEW", "there is no such table"),
        ("rm .aws/config", "dynamodb:REVOKED", "AWS does not know these credentials"),
    ] {
        let aws = Aws::new();
        let given = r#"{ "Version": 1, "AccessKeyId": "REVOKED", "SecretAccessKey": "secret" }"#;
        fs::write(aws.world.path("give"), format!("{change}; echo '{given}'")).unwrap();
        fs::write(aws.world.path(".aws/config"), "[default]\ncredential_process = sh give\n").unwrap();
        let (ended, requests) = aws.ls("", &[]);
        assert!(requests == expected && ended.err.contains(message), "{requests}: {ended:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn a_named_profile_supplies_the_credentials() {
    let aws = Aws::new();
    for (profile, expected) in [
        ("base", "dynamodb:BASE"),
        ("process", "dynamodb:PROCESS"),
        ("sso", "sso: dynamodb:SSO"),
        ("role", "sts:PROCESS dynamodb:ASSUMEDROLE00000"),
        ("container-role", "container: sts:CONTAINER dynamodb:ASSUMEDROLE00000"),
        ("web", "sts: dynamodb:ASSUMEDROLE00000"),
    ] {
        for (ended, requests) in
            [aws.ls(&format!("&profile={profile}"), &KEYS), aws.ls("", &[("AWS_PROFILE", profile)])]
        {
            assert_eq!(requests, expected, "{profile}: {ended:?}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn an_unusable_profile_is_an_error_and_no_other_source_is_tried() {
    let aws = Aws::new();
    for (profile, words, expected) in [
        ("mistyped", "`aws configure list-profiles`", ""),
        ("empty", "it has no credentials", ""),
        ("logged-out", "`aws sso login --profile logged-out`", ""),
        ("mfa", "`mfa_serial` is not supported", ""),
        ("cycle", "form a cycle", ""),
        ("failing", "vault is sealed", ""),
        ("forbidden", "not in the trust policy", "sts:BASE"),
    ] {
        for (ended, requests) in
            [aws.ls(&format!("&profile={profile}"), &KEYS), aws.ls("", &[("AWS_PROFILE", profile)])]
        {
            assert_eq!((ended.code(), requests.as_str()), (69, expected), "{profile}: {ended:?}");
            assert!(ended.err.contains(&format!("profile `{profile}`")), "{}", ended.err);
            assert!(ended.err.contains(words), "{}", ended.err);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn without_a_profile_in_the_url_the_sources_have_the_order_of_the_aws_cli() {
    let aws = Aws::new();
    assert_eq!(aws.ls("", &[KEYS[0], KEYS[1], ("AWS_PROFILE", "base")]).1, "dynamodb:VARIABLE");
    assert_eq!(aws.ls("", &[]).1, "sts:BASE dynamodb:ASSUMEDROLE00000");
    fs::write(aws.world.path(".aws/config"), "[default]\nregion = eu-central-1\n").unwrap();
    assert_eq!(aws.ls("", &[]).1, "container: dynamodb:CONTAINER");
}

#[test]
#[ignore = "needs dynamodb"]
fn keys_that_override_aws_profile_cause_a_warning() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let url = format!("dynamodb://{}?endpoint=http://{}&timeout=60s", server.table(), server.addr());
    let mut command = as_nobody(&world, &url);
    command.envs(KEYS).env("AWS_PROFILE", "work");
    let ended = Running::start(command).end();
    assert!(ended.code() == 0 && ended.err.contains("AWS_PROFILE is ignored"), "{ended:?}");
}

/// Stores a claim with a TTL of one hour, which joined and was first observed at these Unix times.
fn store_holder(server: &DynamoDb, joined: u64, observed: Option<u64>) {
    let number = |n: u64| json!({ "N": n.to_string() });
    let mut claim = json!({
        "id": { "S": format!("{:032x}", 1) }, "owner": { "S": "crashed" }, "weight": number(1), "token": number(1),
        "beat": number(0), "life_ms": number(3_600_000), "since_ms": number(joined * 1000),
    });
    if let Some(observed) = observed {
        claim["seen_s"] = number(observed);
    }
    let item = json!({
        "lock_name": { "S": "job" }, "revision": { "S": "r" }, "token": number(1), "capacity": number(1),
        "claims": { "L": [{ "M": claim }] },
    });
    server.ask("PutItem", &json!({ "TableName": server.table(), "Item": item })).unwrap();
}

const LONG_AGO: u64 = 1_000_000_000;
const FAR_AHEAD: u64 = 4_000_000_000;
const TRY_ONCE: [&str; 7] = ["run", "job", "--permits", "1/1", "--no-wait", "--", "true"];

#[test]
#[ignore = "needs dynamodb"]
fn busy_names_the_takeover_option_if_the_holder_looks_dead() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let url = format!("{}&timeout=60s", server.url());
    let run = |url: &str| world.ran(&[&["--engine", url], &TRY_ONCE[..]].concat());
    for (joined, observed, looks_dead) in
        [(FAR_AHEAD, None, false), (LONG_AGO, None, true), (FAR_AHEAD, Some(LONG_AGO), true)]
    {
        store_holder(&server, joined, observed);
        let ended = run(&url);
        assert_eq!((ended.code(), ended.err.contains("`takeover_margin=5s`")), (75, looks_dead), "{ended:?}");
    }
    let url = format!("{url}&takeover_margin=5s");
    assert_eq!(run(&url).code(), 0);
    // The owner's clock decides nothing.
    store_holder(&server, LONG_AGO, None);
    assert_eq!(run(&url).code(), 75);
}

#[test]
#[ignore = "needs dynamodb"]
fn a_route_that_requires_proven_validity_needs_the_mark_turned_off() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let file = world.path("leasehold.toml");
    for (option, is_proven) in [("", false), ("&takeover_margin=5s", false), ("&takeover_margin=off", true)] {
        let url = format!("{}&timeout=60s{option}", server.url());
        let route = "pattern = '**'\nengine = 'main'\nrequire = ['proven-validity']";
        fs::write(&file, format!("[engines.main]\nurl = '{url}'\n[[routes]]\n{route}\n")).unwrap();
        for command in [&["check", "leasehold.toml"][..], &["run", "job", "true"]] {
            let ended = world.ran(&[&["--engine", &format!("config:{}", file.display())], command].concat());
            let names_remedy = format!("{}{}", ended.out, ended.err).contains("`takeover_margin=off`");
            assert_eq!((ended.code() == 0, names_remedy), (is_proven, !is_proven), "{ended:?}");
        }
    }
}
