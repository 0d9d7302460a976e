//! The connection forms: a URL with environment variables, and what they mean. No request is sent.

use std::fmt::Write;

use super::*;

/// One form on each line: the URL, then the variables. A form names its region and endpoint, so that the test's own environment
/// does not matter.
const FORMS: &str = "\
dynamodb://locks?region=r&endpoint=http://localhost:8000&poll=1s&timeout=500ms&forget=90h
dynamodb://key:sesame%40@locks?region=r&endpoint_url=http://localhost:8000
dynamodb://AKIA7:1/K7+sesame/x@locks?region=r&endpoint=https://h
dynamodb://key:x@locks?region=r&endpoint=http://me:sesame%40@h:1
dynamodb://locks?region=r&endpoint=http://h<LF>
dynamodb://ARN?endpoint=https://dynamodb.eu-central-1.amazonaws.com
dynamodb://key:sesame@ARN?region=eu-central-1&endpoint=http://localhost:8000
dynamodb:ARN?endpoint=https://dynamodb.eu-central-1.api.aws
ARN?endpoint=https://dynamodb.eu-central-1.api.aws
dynamodb://locks?region=r&endpoint=https://h&ca=ca.pem
dynamodb://locks?region=r&endpoint=https://h&sslmode=no-verify&cert=c.pem&key=k.pem
dynamodb://locks?region=r&endpoint=http://h&sslmode=disable
dynamodb://locks?region=r&endpoint=http://h AWS_REGION=r AWS_DEFAULT_REGION=other AWS_ENDPOINT_URL=http://h/
dynamodb://locks?region=r&endpoint=http://h AWS_REGION=other AWS_ENDPOINT_URL_DYNAMODB=http://me:sesame@other
dynamodb:locks
dynamodb://
dynamodb://localhost:8000
dynamodb://key@locks
dynamodb://key:sesame@locks?profile=me
dynamodb://ARN/index/by-owner
dynamodb://arn:aws:s3:::bucket
dynamodb://ARN?region=us-east-1
dynamodb://locks?reigon=x
dynamodb://locks?endpoint=localhost:8000
dynamodb://key:x@locks?endpoint=http://me:sesame@h/path
dynamodb://locks?endpoint=http://h&ca=ca.pem
dynamodb://locks?endpoint=https://h&sslmode=disable
dynamodb://locks?poll=1ms
dynamodb://locks?timeout=0s
dynamodb://locks?forget=1h
dynamodb://locks?layout=java
dynamodb://locks?layout=aws&forget=90h
dynamodb://locks?takeover_margin=0s";

fn parse(form: &str) -> Result<(Endpoint, Config)> {
    let form =
        form.replace("<LF>", "\n").replace("ARN", "arn:aws:dynamodb:eu-central-1:123456789012:table/locks");
    let mut words = form.split(' ');
    let url = EngineUrl::parse(words.next().unwrap())?;
    let config = Config::from_url(url.with_variables(words.map(|word| word.split_once('=').unwrap())))?;
    Ok((Endpoint::of(&config.aws())?, config))
}

/// The table, the settings that differ from the defaults, and the warnings.
fn describe((endpoint, config): (Endpoint, Config)) -> String {
    let settings = |c: &Config| {
        [
            format!("login={:?}", c.login),
            format!("poll={:?}", c.poll),
            format!("timeout={:?}", c.timeout),
            format!("forget={:?}", c.forget),
            format!("{:?} {:?}", c.tls_mode, c.tls),
        ]
    };
    let mut text = format!("{} in {} at {}", config.table_name(&endpoint), endpoint.region, endpoint.url);
    for (setting, default) in settings(&config).into_iter().zip(settings(&Config::new(""))) {
        if setting != default {
            write!(text, " {setting}").unwrap();
        }
    }
    config.warnings.iter().fold(text, |text, warning| format!("{text}\n    warning: {warning}"))
}

#[test]
fn connection_forms() {
    let mut table = String::new();
    for form in FORMS.lines() {
        let parsed = parse(form);
        let shown = format!("{parsed:?} {:?}", parsed.as_ref().map(|(_, config)| &config.warnings));
        assert!(!shown.contains("sesame"), "{form}: {shown}");
        let meaning = parsed.map_or_else(|error| format!("error: {error}"), describe);
        writeln!(table, "{form}\n    {meaning}").unwrap();
    }
    insta::assert_snapshot!(table);
}

#[test]
fn an_endpoint_of_aws_in_the_url_chooses_a_replica() {
    let endpoint =
        Endpoint { url: "https://dynamodb.eu-west-1.amazonaws.com/".into(), region: "eu-west-1".into() };
    Config::new("locks").require_region(&endpoint).unwrap_err();
    Config { endpoint: Some(endpoint.url.clone()), ..Config::new("locks") }
        .require_region(&endpoint)
        .unwrap();
}
