//! TLS and ARNs. Every URL has a key and a loopback endpoint, so no other source of credentials is asked.

use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, Env, ErrorKind, Result};
use leasehold_dynamodb::{Config, DynamoDb};
use leasehold_testkit::dynamodb::{DynamoDb as Server, Kind};
use leasehold_testkit::requests::without_time_outs;
use serde_json::json;

use crate::support::*;

async fn open_with(url: &str, bundle: Option<&str>, env: Env) -> Result<DynamoDb> {
    let url = EngineUrl::parse(url)?.with_variables(bundle.map(|bundle| ("AWS_CA_BUNDLE", bundle)));
    DynamoDb::open(Config::from_url(url)?, env).await
}

#[tokio::test]
async fn https_verification_follows_the_url_and_the_ca_bundle() {
    let server = Server::start_kind(Kind::Tls).unwrap();
    let url = format!("{}&timeout=2m", server.tls_url());
    let [ca, other, missing] =
        ["ca.pem", "client.pem", "missing.pem"].map(|file| server.folder().join(file).display().to_string());
    for (id, (options, bundle, warning)) in (1..).zip([
        (format!("&ca={ca}"), None, None),
        (format!("&sslmode=verify-ca&ca={ca}"), Some(&*other), None),
        (String::new(), Some(&*ca), None),
        (format!("&ca={ca}"), Some(&*missing), Some("AWS_CA_BUNDLE is ignored")),
        ("&sslmode=no-verify".to_owned(), Some(&*other), Some("not verified")),
    ]) {
        let engine = open_with(&format!("{url}{options}"), bundle, Env::system()).await.unwrap();
        token(&engine.join_one(&claim(&format!("m{id}"), id)).await);
        let warnings = engine.info().warnings.join("\n");
        assert!(
            warning.map_or(warnings.is_empty(), |words| warnings.contains(words)),
            "{options}: {warnings}"
        );
    }
    for (options, bundle) in [
        (String::new(), None),
        ("&sslmode=prefer".to_owned(), Some(&*other)),
        (format!("&ca={other}"), Some(&*ca)),
    ] {
        let error = open_with(&format!("{url}{options}"), bundle, Env::system()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.to_string().contains("`ca=FILE`"), "{options}: {error}");
    }
}

#[tokio::test]
async fn an_arn_selects_its_table_and_a_mismatch_warns() {
    let server = Server::start().unwrap();
    token(&open_without_time_outs(&server.url()).await.join_one(&claim("m", 1)).await);
    let table = server.ask("DescribeTable", &json!({ "TableName": server.table() })).unwrap();
    let own = table["Table"]["TableArn"].as_str().unwrap();
    let other = format!("arn:aws:dynamodb:us-east-1:123456789012:table/{}", server.table());
    for (arn, warnings) in [(own, 0), (&other, 1)] {
        let engine = open_with(&server.url_of(arn, server.addr()), None, without_time_outs()).await.unwrap();
        assert_eq!(queue_len(&engine, &claim("m", 1)).await, 1, "{arn}");
        assert_eq!(engine.info().warnings.iter().filter(|warning| warning.contains(own)).count(), warnings);
    }
}
