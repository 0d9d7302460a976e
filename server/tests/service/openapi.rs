//! `/openapi.json` against the running service.

use std::process::Command;

use crate::support::Service;
use crate::tokens::{ALL_RIGHTS, TokensFile};

#[tokio::test]
async fn documented_operations_exist_and_require_tokens_as_documented() {
    let tokens = TokensFile::new();
    tokens.grant("root", &[], ALL_RIGHTS);
    let service = Service::with(|config| config.tokens = Some(tokens.path.clone())).await;
    let document = service.http.get("/openapi.json").await.expect(200);
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.contains_key("/v1/acquire"));
    for (path, methods) in paths {
        for (method, operation) in methods.as_object().unwrap() {
            let status = if operation["responses"].get("401").is_some() { 401 } else { 200 };
            let answer = service.http.send(&method.to_uppercase(), path, &[], String::new()).await;
            assert_eq!(answer.status, status, "{method} {path}");
            let content_type = answer.headers["content-type"].to_str().unwrap().split(';').next().unwrap();
            let content = &operation["responses"][status.to_string()]["content"];
            assert!(content.get(content_type).is_some(), "{method} {path}: {content_type}");
        }
    }
}

#[tokio::test]
#[ignore = "long: needs schemathesis"]
async fn schemathesis_finds_no_fault() {
    let tokens = TokensFile::new();
    let secret = tokens.grant("root", &[], ALL_RIGHTS);
    let service = Service::with(|config| config.tokens = Some(tokens.path.clone())).await;
    let (settings, directory) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/tests/schemathesis"), leasehold_testkit::scratch().unwrap());
    let mut command = Command::new(leasehold_testkit::python().unwrap());
    command
        .args([
            "-B",
            "-m",
            "schemathesis.cli",
            "--no-color",
            "--config-file",
            &format!("{settings}/schemathesis.toml"),
        ])
        .args(["run", &format!("http://{}/openapi.json", service.address)])
        .env("SCHEMATHESIS_HOOKS", format!("{settings}/hooks.py"))
        .env("LEASEHOLD_BEARER_TOKEN", &secret)
        .env("no_proxy", "*")
        .current_dir(directory.path());
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    // Valid requests must have reached the engine, or only the refusals were tested.
    let scrape = service.client_with(&secret).get("/metrics").await.text;
    assert!(scrape.contains(r#"{route="/v1/acquire",status="200"}"#), "{scrape}");
}
