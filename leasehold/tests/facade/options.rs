//! Options that are given beside a URL.

use leasehold::url::EngineUrl;
use leasehold::{ErrorKind, IfFree, blocking, url_with_options};

fn is_built(url: &str) -> bool {
    let scheme = EngineUrl::parse(url).map_or("postgres".into(), |url| url.scheme().to_owned());
    leasehold::schemes().any(|built| leasehold::feature_of(built) == leasehold::feature_of(&scheme))
}

/// Joins `options`, which are written as `NAME=VALUE NAME=VALUE`.
fn join(url: &str, options: &str) -> leasehold::Result<String> {
    url_with_options(url, options.split(' ').map(|pair| pair.split_once('=').unwrap()))
}

fn refusal(url: &str, options: &str) -> String {
    let error = join(url, options).expect_err(&format!("{url} with {options}"));
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(!error.report().contains("hunter"), "{error}");
    error.to_string()
}

#[test]
fn options_follow_every_form_of_url() {
    for (url, options, joined) in [
        ("postgres://u:a%3Fb@h/d", "schema=s", "postgres://u:a%3Fb@h/d?schema=s"),
        ("postgres://u@h/d?sslmode=require\n", "schema=s", "postgres://u@h/d?sslmode=require&schema=s"),
        ("postgres://u@h/d?", "schema=s", "postgres://u@h/d?&schema=s"),
        ("postgres://u@h/d?port=1&", "schema=s", "postgres://u@h/d?port=1&&schema=s"),
        ("jdbc:postgresql://a,b/d", "user=u@x port=1", "jdbc:postgresql://a,b/d?user=u%40x&port=1"),
        ("host=h dbname='a b' user=u", "schema=s", "postgres://?host=h&dbname=a%20b&user=u&schema=s"),
        ("postgres://u@h/d", "listen=false", "postgres://u@h/d?listen=off"),
        ("mysql://u@localhost/d", "socket=/s", "mysql://u@localhost/d?socket=%2Fs"),
        ("mysql://h/d", "timeout=5", "mysql://h/d?timeout=5"),
        ("rediss://h/0#insecure", "prefix=p", "rediss://h/0#insecure?prefix=p"),
        ("rediss://h", "cert=c key=k", "rediss://h?cert=c&key=k"),
        ("redis://h?dial_timeout=1", "timeout=5", "redis://h?dial_timeout=1&timeout=5"),
        ("redlock://a,b,c/1", "prefix=p ask=together", "redlock://a,b,c/1?prefix=p&ask=together"),
        ("etcd://a:1,b:2", "user=u", "etcd://a:1,b:2?user=u"),
        ("leasehold://h/base", "token=t", "leasehold://h/base?token=t"),
        ("sqlite:a%3Fb.db", "mode=rw", "sqlite:a%3Fb.db?mode=rw"),
        ("memory", "min_in_flight=3", "memory:?min_in_flight=3"),
    ] {
        if is_built(url) {
            assert_eq!(join(url, options).unwrap(), joined);
        }
    }
    assert_eq!(url_with_options(" not a URL ", [("", ""); 0]).unwrap(), " not a URL ");
}

#[cfg(feature = "redis")]
#[test]
fn a_value_stays_text() {
    for value in ["a&db=1", "a?db=1", "a+b c ", "%41%", "a # b", "é@:/", "file:+x", ""] {
        let url = url_with_options("redis://h", [("prefix", value)]).unwrap();
        let config = leasehold::redis::Config::from_url(EngineUrl::parse(&url).unwrap()).unwrap();
        assert_eq!((&*config.prefix, config.access.db, config.warnings.len()), (value, 0, 0));
    }
}

#[test]
fn every_engine_takes_a_known_option_and_names_an_unknown_one() {
    for form in leasehold::url_forms() {
        let url =
            form.replace("BUCKET", "bucket").replace("NAMESPACE", "namespace").replace("REGION", "eu-west-1");
        let joined = join(&url, "min_in_flight=7").unwrap();
        assert_eq!(EngineUrl::parse(&joined).unwrap().min_in_flight(), Some(7), "{url}");
        assert_eq!(EngineUrl::parse(&joined).unwrap().raw(), EngineUrl::parse(&url).unwrap().raw());
        join(&joined, "min_in_flight=7").unwrap();
        assert!(refusal(&joined, "MIN_IN_FLIGHT=8").contains("`MIN_IN_FLIGHT` contradicts"), "{url}");
        for (options, name) in [("shema=hunter2 min_in_flight=7", "`shema`"), ("secret=hunter2", "`secret`")]
        {
            assert!(refusal(&url, options).contains(name), "{url}: {}", refusal(&url, options));
        }
    }
}

#[test]
fn an_option_may_repeat_the_url_but_not_contradict_it() {
    for (url, name, equal, other) in [
        ("postgres://u@h/d?Schema=a%20b", "schema", "a b", "a+b"),
        ("postgres://u@h/d?currentSchema=a", "search_path", "a", "b"),
        ("postgres://u@h/d?search_path=a", "options", "-csearch_path=a", "-csearch_path=b"),
        ("postgres://u@h/d?options=-csearch_path%3Da%20-cjit%3Doff", "search_path", "a", "b"),
        ("postgres://u@h/d?sslrootcert=a", "ca", "a", "b"),
        ("postgres://u:hunter%32@h/d", "password", "hunter2", "hunter3"),
        ("postgres://u@h/d", "username", "u", "v"),
        ("postgres+advisory://u@h/d", "database", "d", "e"),
        ("postgres://u@a:1,b:1/d", "host", "a,b", "a"),
        ("postgres://u@[::1]/d", "host", "::1", "h"),
        ("postgres://u@a:1,b:2/d", "port", "1,2", "1"),
        ("postgres://u@h/d?listen=on", "listen", "true", "false"),
        ("host=h user=u dbname=d", "database", "d", "e"),
        ("mysql://u@/d?unix_socket=/a", "socket", "/a", "/b"),
        ("mysql+getlock://u:hunter2@h/d", "passwd", "hunter2", "hunter3"),
        ("redis://h/1", "db", "1", "2"),
        ("redis+sentinel://h/m/1", "master_name", "m", "n"),
        ("rediss://h", "sslmode", "verify-full", "disable"),
        ("redlock://a,b,c?database=1", "db", "1", "2"),
        ("etcd://u:hunter2@h", "user", "u", "v"),
        ("etcd://h?dial-timeout=1s", "timeout", "1s", "2s"),
        ("consul://:hunter2@h", "token", "hunter2", "hunter3"),
        ("consul://h?datacenter=a", "dc", "a", "b"),
        ("s3://bucket?region=r&endpoint_url=http://a", "endpoint", "http://a", "http://b"),
        ("arn:aws:dynamodb:eu-west-1:123456789012:table/locks", "region", "eu-west-1", "eu-west-2"),
        ("sqlite:a.db?mode=rw", "mode", "rw", "rwc"),
    ] {
        if is_built(url) {
            url_with_options(url, [(name, equal)]).unwrap();
            let error = refusal(url, &format!("{name}={other}"));
            assert!(error.contains(&format!("the option `{name}`")), "{url}: {error}");
        }
    }
}

#[cfg(feature = "redis")]
#[test]
fn only_the_faulty_option_is_blamed() {
    for options in ["prefx=p password=hunter2", "password=hunter2 prefx=p", "cert=c prefx=p key=k"] {
        assert!(refusal("redis://h", options).starts_with("cannot use the option `prefx`: "), "{options}");
    }
    let error = refusal("redis://h?password=hunter2&hunter3=x", "prefix=p db=1");
    assert!(error.starts_with("cannot use the engine URL with `prefix`, `db`: "), "{error}");
}

#[test]
fn misplaced_options_are_refused() {
    assert!(refusal("sqlite:a.db", "mode=rw MODE=rwc").contains("`MODE` contradicts"));
    assert!(refusal("config:a.toml", "schema=s").contains("no option `schema`; add it to an engine's URL"));
    assert!(refusal("", "schema=s").contains("the engine URL is empty"));
    let error = url_with_options("sqlite:a.db", [("password=hunter2", "")]).unwrap_err().to_string();
    assert!(error.contains("its name and its value separately") && !error.contains("hunter2"), "{error}");
}

#[test]
fn a_client_locks_where_the_url_that_is_joined_by_hand_locks() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}%3F.db", folder.path().join("locks").display());
    let by_hand = blocking::connect(&format!("{url}?min_in_flight=9")).unwrap();
    let beside = blocking::connect(&join(&format!("{url}\n"), "mode=rw").unwrap()).unwrap();
    let _guard = by_hand.mutex("m").unwrap().lock().unwrap();
    assert!(beside.mutex("m").unwrap().try_lock().if_free().unwrap().is_none());
}
