//! Set-ups that work for boto3. With each, leasehold locks with the same key and region on S3 and DynamoDB, or refuses it by name.
//! One mock plays every provider of credentials, and forwards the other requests to moto and dynalite.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use leasehold_testkit::dynamodb::{DynamoDb, Kind};
use leasehold_testkit::mock::{HttpMock, Request, Response, forward, header, response};
use leasehold_testkit::python;
use leasehold_testkit::s3::S3;
use serde_json::json;

use crate::support::{Running, World};

/// In the texts, `URL` stands for the mock.
#[derive(Clone, Copy, Debug, Default)]
struct Setup {
    variables: &'static str,
    /// Continues the default profile, which has a region.
    config: &'static str,
    /// The status and the error code of the response to the first request.
    hiccup: Option<(u16, &'static str)>,
    /// What leasehold's error names, if it refuses.
    refusal: Option<&'static str>,
}

const WEB: &str = "AWS_ROLE_ARN=arn:aws:iam::111111111111:role/Locks AWS_WEB_IDENTITY_TOKEN_FILE=token \
                   AWS_STS_REGIONAL_ENDPOINTS=regional AWS_DEFAULT_REGION=eu-west-1";
const POD: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI=URL/pod AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=token \
                   AWS_CONTAINER_AUTHORIZATION_TOKEN=stale";
const ROLE: &str = "role_arn = arn:aws:iam::111111111111:role/Locks\nsource_profile = work";
const SERVICES: &str =
    "services = own\n[services own]\ns3 =\n  endpoint_url = URL\ndynamodb =\n  endpoint_url = URL";

fn setups() -> Vec<Setup> {
    let works = |variables, config| Setup { variables, config, ..Setup::default() };
    let after =
        |status, code, variables, config| Setup { hiccup: Some((status, code)), ..works(variables, config) };
    let refused = |name, variables, config| Setup { refusal: Some(name), ..works(variables, config) };
    vec![
        works("AWS_PROFILE=work", "[profile work]\nregion = ap-south-1\ns3 =\n  addressing_style = path"),
        works("AWS_ENDPOINT_URL=", "endpoint_url = URL"),
        works("AWS_ENDPOINT_URL=", SERVICES),
        works("AWS_ACCESS_KEY_ID=VARIABLE AWS_SECRET_ACCESS_KEY=s AWS_SESSION_TOKEN=", ""),
        works("AWS_ACCESS_KEY_ID=VARIABLE AWS_SECRET_ACCESS_KEY=s AWS_SECURITY_TOKEN=old", ""),
        works("AWS_ACCESS_KEY_ID= AWS_WEB_IDENTITY_TOKEN_FILE=", ""),
        works("", "credential_process = sh -c 'sleep 3.5; cat keys'"),
        after(400, "IDPCommunicationError", WEB, ""),
        after(400, "ThrottlingException", "", ROLE),
        after(429, "", POD, ""),
        after(429, "", "", "metadata_service_num_attempts = 3"),
        refused("AWS_DEFAULT_PROFILE", "AWS_DEFAULT_PROFILE=work AWS_DEFAULT_REGION=eu-west-1", ""),
        refused("profile `bare`", "AWS_PROFILE=bare", "[profile bare]\nregion = eu-west-1"),
        Setup { refusal: Some("IMDSv2"), ..after(405, "", "", "") },
    ]
}

/// The response of STS, of the pod's endpoint or of the instance metadata service.
fn provide(request: &Request) -> Option<Response> {
    let keys = |key: &str| json!({"Code": "Success", "AccessKeyId": key, "SecretAccessKey": "s", "Token": "t", "Expiration": "2099-01-01T00:00:00Z"});
    Some(match request.uri().path() {
        "/pod" => response(200, keys(header(request, "authorization")?)),
        "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => response(200, "role"),
        "/latest/meta-data/iam/security-credentials/role" => response(200, keys("INSTANCE")),
        _ => {
            let text = format!("{}{}", request.uri(), request.body());
            let action = text.split_once("Action=")?.1.split('&').next()?;
            let body = format!(
                "<{action}Response><{action}Result><Credentials><AccessKeyId>ASSUMEDROLE00000</AccessKeyId>\
                 <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
                 <Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></{action}Result></{action}Response>"
            );
            response(200, body)
        }
    })
}

/// The key, the region, the service and the session token of each signed request since the last call.
fn signatures(mock: &HttpMock) -> BTreeSet<String> {
    let signature = |request: &Request| {
        let scope: Vec<_> =
            header(request, "authorization")?.split_once("Credential=")?.1.split('/').collect();
        Some(format!("{} {:?} {:?}", scope[0], &scope[2..4], header(request, "x-amz-security-token")))
    };
    mock.take_requests().iter().filter_map(signature).collect()
}

/// Replaces the whole environment, so that every endpoint is the mock.
fn configure(command: &mut Command, world: &World, mock: SocketAddr, variables: &str) {
    world.at_home(command.env_clear().env("PATH", "/usr/bin:/bin"));
    let all = format!(
        "AWS_ENDPOINT_URL=URL AWS_ENDPOINT_URL_STS=URL AWS_EC2_METADATA_SERVICE_ENDPOINT=URL/ {variables}"
    );
    for (name, value) in all.split(' ').filter_map(|pair| pair.split_once('=')) {
        command.env(name, value.replace("URL", &format!("http://{mock}")));
    }
}

fn home(config: &str) -> World {
    let world = World::new();
    fs::create_dir(world.path(".aws")).unwrap();
    for (file, text) in [
        (".aws/config", &*format!("[default]\nregion = eu-north-1\n{config}\n")),
        (".aws/credentials", "[work]\naws_access_key_id = WORK\naws_secret_access_key = s\n"),
        ("keys", r#"{"Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "s"}"#),
        ("token", "TOKEN"),
    ] {
        fs::write(world.path(file), text).unwrap();
    }
    world
}

#[test]
#[ignore = "long: needs boto3"]
fn what_works_for_boto3_works_on_s3_and_dynamodb_or_is_refused_by_name() {
    let (s3, dynamodb) = (S3::start().unwrap(), DynamoDb::start().unwrap());
    let servers = [s3.addr(), dynamodb.addr()];
    for setup in setups() {
        let mock = HttpMock::start_async(move |request| async move {
            let server = servers[usize::from(header(&request, "x-amz-target").is_some())];
            match provide(&request) {
                None => forward(server, request).await.ok(),
                provided => provided,
            }
        });
        let world = home(&setup.config.replace("URL", &format!("http://{}", mock.addr())));
        let run = |mut command: Command| {
            if let Some((status, code)) = setup.hiccup {
                let error = format!(
                    "<ErrorResponse><Error><Code>{code}</Code><Message>later</Message></Error></ErrorResponse>"
                );
                mock.reply(response(status, error));
            }
            configure(&mut command, &world, mock.addr(), setup.variables);
            Running::start(command).end()
        };
        let mut boto3 = Command::new(python().unwrap());
        boto3.args(["-c", include_str!("boto3_client.py")]);
        let ended = run(boto3);
        assert_eq!(ended.code(), 0, "{setup:?}: {ended:?}");
        let mut expected = signatures(&mock);
        for url in [format!("s3://{}", s3.bucket()), format!("dynamodb://{}", dynamodb.table())] {
            let ended = run(world.leasehold(&["--engine", &url, "run", "--no-wait", "a", "true"]));
            let is_right = setup
                .refusal
                .map_or(ended.code() == 0, |name| ended.code() == 69 && ended.err.contains(name));
            assert!(is_right, "{url}, {setup:?}: {ended:?}");
        }
        if setup.refusal.is_some() {
            expected.clear();
        }
        assert_eq!(signatures(&mock), expected, "{setup:?}");
    }
}

/// There are no credentials, so nothing can be sent.
#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn an_endpoint_that_earlier_releases_would_not_use_is_refused() {
    let world = home("endpoint_url = http://127.0.0.1:2");
    for (variables, code, words) in [
        ("AWS_ENDPOINT_URL=", 69, "127.0.0.1:2"),
        ("AWS_ENDPOINT_URL= AWS_REGION=eu-west-1", 64, "has an `endpoint_url`"),
        ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true", 64, "`ignore_configured_endpoint_urls`"),
    ] {
        let mut command = world.leasehold(&["--engine", "dynamodb://locks", "ls"]);
        configure(&mut command, &world, ([127, 0, 0, 1], 1).into(), variables);
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        let ended = Running::start(command).end();
        assert!(ended.code() == code && ended.all().contains(words), "{variables}: {ended:?}");
    }
}

#[test]
#[ignore = "needs dynamodb"]
fn the_profiles_ca_bundle_is_trusted() {
    let server = DynamoDb::start_kind(Kind::Tls).unwrap();
    let world = home(&format!("ca_bundle = {}", server.folder().join("ca.pem").display()));
    let mut command = world.leasehold(&["--engine", &format!("{}&timeout=60s", server.tls_url()), "ls"]);
    configure(&mut command, &world, server.addr(), "AWS_ENDPOINT_URL= AWS_EC2_METADATA_DISABLED=true");
    let ended = Running::start(command).end();
    assert_eq!(ended.code(), 0, "{ended:?}");
}
