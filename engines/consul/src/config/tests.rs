//! Tests how URLs and environment variables are parsed.

use std::fmt::Write;

use leasehold_core::url::EngineUrl;

use super::*;

/// One case on each line: the URL, then the variables without their `CONSUL_` prefix. `FILE` stands for a file that
/// contains a token.
const FORMS: &str = "\
consul://a,b:1,[::1]:2/?prefix=locks/&timeout=500ms&lock_delay=0s
consul://:sesame%40@h
consuls://h?token=sesame&dc=east&ns=team&suffix=&ca=ca.pem
consul://h?datacenter=east&namespace=team
consul://h?token=sesame<LF>
consul://:sesame%0A@h
consul://h?token_file=FILE
consul://h?prefix=app/<LF>
consul://http://h:18500
consul://https://h/
consul://:sesame@http://a,http://b:1
consuls://http://h:1
consul://h?sslmode=require
consul://h?ca=ca.pem
consul://h?ssl=true&tls_server_name=server.dc1.consul
consul://h?sslmode=disable
consuls://h?sslmode=no-verify
consuls://h?sslmode=verify-ca&cacert=ca.pem&cert=c.pem&key=k.pem
consul:// HTTP_ADDR=h:18500
consul:// HTTP_ADDR=h
consul://?prefix=a/ HTTP_ADDR=https://h HTTP_TOKEN=sesame NAMESPACE=team CACERT=ca.pem
consul:// HTTP_ADDR=http://h:1 HTTP_SSL=1 CLIENT_CERT=c.pem CLIENT_KEY=k.pem TLS_SERVER_NAME=server.dc1.consul
consul:// HTTP_ADDR=https://h:1 HTTP_SSL_VERIFY=false
consul://?sslmode=verify-full HTTP_ADDR=h HTTP_SSL_VERIFY=false
consul://h HTTP_TOKEN=sesame<LF>
consul://h HTTP_TOKEN=sesame HTTP_TOKEN_FILE=FILE
consul://h HTTP_TOKEN=sesame HTTP_TOKEN_FILE=FILE.missing
consul://h?token=sesame HTTP_TOKEN=other HTTP_TOKEN_FILE=FILE
consul://h?token= HTTP_TOKEN=sesame
consul://localhost HTTP_ADDR=http://127.0.0.1:8500 NAMESPACE=default HTTP_SSL=false
consul://h HTTP_ADDR=https://me:sesame@other:8501
consul://h HTTP_SSL=true CACERT=ca.pem
consul://h:1 HTTP_ADDR=https://h:1
consuls://h CAPATH=cas
consul://h HTTP_SSL=maybe NAMESPACE=team PARTITION=team
consuls://h HTTP_SSL_VERIFY=false CACERT=ca.pem CLIENT_CERT=c.pem
consuls://h?ca=own.pem CACERT=ca.pem
consul://h HTTP_SSL=true HTTP_TOKEN=sesame
consul://h HTTP_SSL=1 HTTP_TOKEN_FILE=FILE
consul://h HTTP_ADDR=https://other HTTP_TOKEN=sesame
consuls://h CAPATH=cas HTTP_TOKEN=sesame
consuls://h?ca=ca.pem HTTP_SSL=true CAPATH=cas HTTP_TOKEN=sesame
consul://h?sslmode=disable HTTP_SSL=true HTTP_TOKEN=sesame
consul://h?token= HTTP_SSL=true HTTP_TOKEN=sesame
consul://:sesame@h HTTP_SSL=true HTTP_TOKEN=other
consul:localhost
consul://
consul:// HTTP_ADDR=unix:///run/consul.sock
consul:// HTTP_ADDR=http://sesame@h
consul:// HTTP_ADDR=h:1 HTTP_SSL=maybe
consul://unix:///run/consul.sock
consul://h:port
consul://[fe80::1%eth0]
consul://h/some/path
consul://me:sesame@h
consul://:sesame@h?token_file=FILE
consul://h?token_file=sesame
consul://h?prefxi=a
consul://h?prefix=/a
consul://h?prefix=a//b
consul://h?prefix=a/../b/
consul://h?prefix=.leasehold/
consul://h?prefix=a%0Ab
consul://h?suffix=/
consul://h?suffix=/.
consul://h?timeout=0s
consul://h?lock_delay=2m
consul://h?sslmode=prefer
consul://h?tls_server_name=other
consul://https://h?sslmode=disable
consuls://h?cert=a.pem";

fn parse(form: &str, file: &str) -> Result<Config> {
    let form = form.replace("<LF>", "\n");
    let mut words = form.split(' ');
    let url = EngineUrl::parse(&words.next().unwrap().replace("=FILE", &format!("={file}")))?;
    let variables = words.map(|word| word.split_once('=').unwrap());
    let variables = variables.map(|(name, value)| (format!("CONSUL_{name}"), value.replace("FILE", file)));
    Config::from_url(url.with_variables(variables))
}

/// The servers, the settings that differ from the defaults, and the warnings.
fn describe(config: Config) -> String {
    let config = config.credentials.clone().unwrap_or_default().complete(config);
    let settings = |c: &Config| {
        [
            format!("token={:?}", c.token),
            format!("dc={:?}", c.dc),
            format!("ns={:?}", c.ns),
            format!("prefix={:?}", c.prefix),
            format!("suffix={:?}", c.suffix),
            format!("lock_delay={:?}", c.lock_delay),
            format!("timeout={:?}", c.timeout),
            format!("{:?}", c.tls.as_ref().map(|files| (c.tls_mode, files))),
            format!("tls_server_name={:?}", c.tls_server_name),
        ]
    };
    let mut text = config.servers();
    for (setting, default) in settings(&config).into_iter().zip(settings(&Config::new(Vec::new()))) {
        if setting != default {
            write!(text, " {setting}").unwrap();
        }
    }
    config.warnings.iter().fold(text, |text, warning| format!("{text}\n    warning: {warning}"))
}

#[test]
fn connection_forms() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "sesame-in-file\n").unwrap();
    let mut table = String::new();
    for form in FORMS.lines() {
        let parsed = parse(form, file.path().to_str().unwrap());
        let shown = format!("{parsed:?} {:?}", parsed.as_ref().map(|config| &config.warnings));
        assert!(!shown.contains("sesame"), "{form}: {shown}");
        let meaning = parsed.map_or_else(|error| format!("error: {error}"), describe);
        writeln!(table, "{form}\n    {meaning}").unwrap();
    }
    insta::assert_snapshot!(table);
}
