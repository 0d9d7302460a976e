//! Connection strings as users paste them from other clients, and the configuration that each must produce.

use std::fmt::Write;

use leasehold_core::Result;
use leasehold_core::url::EngineUrl;

use super::*;

fn parse(text: &str) -> Result<Config> {
    let mut url = EngineUrl::parse(text)?.with_variables([("", ""); 0]);
    if url.scheme() != "redlock" {
        return Config::from_url(url);
    }
    let last = Config::nodes_from_url(&mut url)?.pop().unwrap();
    Ok(Config { warnings: url.finish()?, ..last })
}

/// Describes a configuration by its target and the settings that differ from the defaults.
fn summary(config: &Config) -> String {
    let Access { user, password, db, tls, tls_mode, sentinel, .. } = &config.access;
    let files = tls.clone().unwrap_or_default();
    assert_eq!(tls.is_some(), tls_mode.is_some());
    let parts = [
        ("user", user.clone()),
        ("password", password.clone()),
        ("db", (*db != 0).then(|| db.to_string())),
        (
            "sentinel",
            sentinel.clone().map(|(user, password)| format!("{}:{password}", user.unwrap_or_default())),
        ),
        ("tls", tls_mode.map(|mode| format!("{mode:?}"))),
        ("ca", files.ca.map(|ca| ca.display().to_string())),
        ("cert", files.identity.map(|(cert, key)| format!("{},{}", cert.display(), key.display()))),
        ("prefix", (config.prefix != PREFIX_DEFAULT).then(|| config.prefix.clone())),
        ("timeout", (config.timeout != TIMEOUT_DEFAULT).then(|| format!("{:?}", config.timeout))),
        ("replicas", config.wait_replicas.map(|count| count.to_string())),
        ("warnings", (!config.warnings.is_empty()).then(|| config.warnings.len().to_string())),
    ];
    let mut text = config.target.to_string();
    for (name, value) in parts {
        if let Some(value) = value {
            write!(text, " {name}={value}").unwrap();
        }
    }
    text
}

/// Each URL with its expected summary, or with a part of its expected error. `hunter2` stands for a secret, and must
/// not appear in debug output.
#[rustfmt::skip]
const FORMS: &[(&str, std::result::Result<&str, &str>)] = &[
    ("redis://me:p%40ss@h:7/3?prefix=&timeout=500ms", Ok("h:7 user=me password=p@ss db=3 prefix= timeout=500ms")),
    (" redis://:hunter2@h:7/0\n", Ok("h:7 password=hunter2")),
    ("redis://h?prefix=app:\n", Ok("h:6379 prefix=app:")),
    ("redis://h?prefix=a#insecure", Ok("h:6379 prefix=a#insecure warnings=1")),
    ("redis://hunter2@h", Ok("h:6379 user=hunter2")),
    ("redis://h/2/", Ok("h:6379 db=2")),
    ("redis://h?db=2&password=hunter2", Ok("h:6379 password=hunter2 db=2")),
    ("redis://me:@h/2?database=2&username=me&password=hunter2", Ok("h:6379 user=me password=hunter2 db=2")),
    ("redis://h?timeout=5", Ok("h:6379 timeout=5s")),
    ("redis://h?protocol=3&family=0&socket_timeout=5&pool_size=9&clientName=a", Ok("h:6379")),
    ("redis://h/1?db=2", Err("two different databases")),
    ("redis://h?db=1&database=2", Err("two different databases")),
    ("redis://:hunter2@h?password=other", Err("two different passwords")),
    ("redis://hunter2@h?user=me", Err("two different users")),
    ("redis://h/x", Err("`x` is not a database number")),
    ("redis://h?db=-1", Err("`-1` is not a database number")),
    ("redis:localhost", Err("write `redis://localhost:6379`")),
    ("redis://", Err("names no host")),
    ("redis://:hunter2@:6380/0", Err("names no host")),
    ("redis://me:hunter2", Err("write `redis://localhost:6379`")),
    ("redis://a,b", Err("takes one server")),
    ("redis://a?addr=b:6379", Err("takes one server")),
    ("redis://a?master_name=main", Err("`redis+sentinel://")),
    ("redis://h?prefxi=a", Err("did you mean `prefix`?")),
    ("redis://h?pass=a&hunter2=b", Err("unknown option")),
    ("redis://h?keyPrefix=app:", Err("write `prefix=`")),
    ("redis://h?timeout=0s", Err("more than zero")),

    ("rediss://h", Ok("h:6379 tls=VerifyFull")),
    ("redis://h?ssl=true", Ok("h:6379 tls=VerifyFull")),
    ("redis://h?tls=true", Ok("h:6379 tls=VerifyFull")),
    ("redis://h?ca=a.pem", Ok("h:6379 tls=VerifyFull ca=a.pem")),
    ("redis://h?sslmode=disable&skip_verify=false", Ok("h:6379")),
    ("rediss://h?ssl_cert_reqs=required", Ok("h:6379 tls=VerifyFull")),
    ("rediss://h?ssl_ca_certs=a&ssl_certfile=c&ssl_keyfile=k", Ok("h:6379 tls=VerifyFull ca=a cert=c,k")),
    ("rediss://h?ssl_ca_certs=a&ssl_check_hostname=False", Ok("h:6379 tls=VerifyCa ca=a")),
    ("rediss://h?verifyPeer=CA&ca=a", Ok("h:6379 tls=VerifyCa ca=a")),
    ("rediss://h?ssl_cert_reqs=none", Ok("h:6379 tls=NoVerify warnings=1")),
    ("rediss://h?ssl_cert_reqs=CERT_NONE&ssl_check_hostname=false", Ok("h:6379 tls=NoVerify warnings=1")),
    ("rediss://h?skip_verify=true", Ok("h:6379 tls=NoVerify warnings=1")),
    ("rediss://h?verifyPeer=NONE", Ok("h:6379 tls=NoVerify warnings=1")),
    ("rediss://h:7#insecure", Ok("h:7 tls=NoVerify warnings=1")),
    ("rediss://h:7/#insecure", Ok("h:7 tls=NoVerify warnings=1")),
    ("rediss://h:7/2?protocol=resp3#insecure", Ok("h:7 db=2 tls=NoVerify warnings=1")),
    ("redis://h#insecure", Err("does not turn TLS on")),
    ("rediss://h?sslmode=verify-full&skip_verify=true", Err("contradict")),
    ("rediss://h?skip_verify=maybe", Err("unknown value")),
    ("rediss://h?ssl=false", Err("turns it off")),
    ("redis://h?sslmode=prefer", Err("cannot negotiate")),
    ("rediss://h?sslmode=allow", Err("cannot negotiate")),
    ("rediss://h?cert=a.pem", Err("`cert` and `key` go together")),

    ("redis+unix:/run/r.sock?db=1&user=me&password=hunter2", Ok("/run/r.sock user=me password=hunter2 db=1")),
    ("redis+unix:/run/r@1.sock?pass=hunter2&protocol=resp3", Ok("/run/r@1.sock password=hunter2")),
    ("redis+unix:///run/r.sock?virtual_host=2", Ok("///run/r.sock db=2")),
    ("redis+unix://me:hunter2@/run/r%20.sock?db=2", Ok("/run/r .sock user=me password=hunter2 db=2")),
    ("redis+unix:r.sock", Err("absolute path")),
    ("redis+unix://:hunter2@run/r.sock", Err("absolute path")),
    ("redis+unix://run/r.sock", Err("absolute path")),
    ("redis+unix:/r.sock?sslmode=require", Err("does not use TLS")),

    ("redis+sentinel://a,b:1,[::1]:2/main/4/?wait_replicas=1", Ok("main of a:26379,b:1,[::1]:2 db=4 replicas=1")),
    ("redis+sentinel://a/7?db=2", Ok("7 of a:26379 db=2")),
    ("redis+sentinel://a/7?sentinelMasterId=main", Ok("main of a:26379 db=7")),
    ("redis+sentinel://a/7#main", Ok("main of a:26379 db=7")),
    ("redis+sentinel://a/main#1", Ok("main#1 of a:26379")),
    ("redis+sentinel://a?master_name=main&addr=b:1", Ok("main of a:26379,b:1")),
    ("redis+sentinel://a/main?sentinel_username=me&sentinel_password=hunter2", Ok("main of a:26379 sentinel=me:hunter2")),
    ("redis+sentinel://a/main?sslmode=verify-ca&ca=c", Ok("main of a:26379 tls=VerifyCa ca=c")),
    ("rediss+sentinel://a/main", Ok("main of a:26379 tls=VerifyFull")),
    ("redis+sentinel://a", Err("names no master")),
    ("redis+sentinel://a/main?master_name=other", Err("two different masters")),
    ("redis+sentinel://a/main?sentinel_user=me", Err("needs a password")),

    ("redis+cluster://a/0?addr=b:1&addr=c&tls=false&max_redirects=3", Ok("a:6379,b:1,c:6379")),
    ("redis+cluster://a?tls=true&skip_verify=true", Ok("a:6379 tls=NoVerify warnings=1")),
    ("redis+cluster://a/3", Err("only database 0")),
    ("redis+cluster://a?db=3", Err("only database 0")),
    ("redis+cluster://a?wait_replicas=1", Err("only `wait_replicas=0`")),
    ("redis+cluster://a?wait_replicas=0", Ok("a:6379 replicas=0")),
    ("redis+cluster://a:6380,password=hunter2,ssl=True", Err("list of hosts")),

    ("redlock://a,b,c:1/2/?password=hunter2&family=0", Ok("c:1 password=hunter2 db=2")),
    ("redlock://a,b,c?sslmode=no-verify", Ok("c:6379 tls=NoVerify warnings=1")),
    ("redlock://a,b,c?sslmode=prefer", Err("cannot negotiate")),
    ("redlock://a,b,c/1?db=2", Err("two different databases")),
];

#[test]
fn urls_of_other_clients_are_parsed_without_revealing_secrets() {
    for (url, expected) in FORMS {
        let parsed = parse(url);
        assert!(!format!("{parsed:?}").contains("hunter2"), "{url}: {parsed:?}");
        match (&parsed, expected) {
            (Ok(config), Ok(expected)) => assert_eq!(summary(config), *expected, "{url}"),
            (Err(error), Err(words)) => {
                assert_eq!(error.kind(), ErrorKind::InvalidInput, "{url}");
                assert!(error.to_string().contains(words), "{url}: {error}");
            }
            _ => panic!("{url}: {parsed:?}, expected {expected:?}"),
        }
    }
}
