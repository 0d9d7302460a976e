use super::*;

fn parse(url: &str) -> EngineUrl {
    EngineUrl::parse(url).unwrap()
}

#[test]
fn a_comment_or_fragment_never_selects_other_locks_in_silence() {
    let warnings = |text| {
        let mut url = EngineUrl::parse(text)?;
        url.warn_of_hash_in_path();
        url.ignore(&["prefix", "password"]);
        url.finish().map(|warnings| warnings.len())
    };
    for text in ["sqlite:/a.db  # all jobs", "zk://u:p@h/a\t#", "redis://h?prefix=a # b"] {
        assert!(has_comment(text) && warnings(text).unwrap_err().to_string().contains("a comment"), "{text}");
    }
    for (text, is_comment, count) in [
        ("sqlite:/a.db #jobs", true, 1),
        ("sqlite:/a.db#jobs", false, 1),
        ("redis://h?prefix=a#b", false, 1),
        ("sqlite:/a %23 b.db", false, 0),
        ("redis://:a # b@h?password=a # b", false, 0),
    ] {
        assert_eq!((has_comment(text), warnings(text).unwrap()), (is_comment, count), "{text}");
    }
}

#[test]
fn rereading_replaces_only_the_login() {
    for (first, changed, raw) in [
        ("x://a:b@h/1?token=t", "y://c:d@other/2?user=u", "//c:d@h/1"),
        ("x:aurora://a@h/1?token=t", "x://h/1?user=u", "aurora://h/1"),
        ("x:///run/a@b", "x:///run/c@d?user=u", "///run/a@b"),
    ] {
        let credentials =
            crate::credentials::Credentials::default().rereading_url("", || Some(changed.into()));
        let mut url = EngineUrl::parse(first).unwrap().with_credentials(credentials).reread().unwrap();
        assert_eq!((url.take("user").as_deref(), url.scheme(), url.raw()), (Some("u"), "x", raw));
        url.finish().unwrap();
    }
}

#[test]
fn a_url_is_split_and_decoded() {
    let mut url = parse("sqlite:/var/my%20locks.db?a=1&b=x%26y");
    assert_eq!((url.scheme(), url.rest()), ("sqlite", "/var/my locks.db"));
    assert_eq!(url.take("b").as_deref(), Some("x&y"));
    assert_eq!(url.take("a").as_deref(), Some("1"));
    url.finish().unwrap();
    EngineUrl::parse("sqlite:///home/me@work/locks.db").expect("there is no login in it");
    assert_eq!(parse("JDBC:PostgreSQL://h/db"), parse("postgresql://h/db"));
}

#[test]
fn an_at_sign_is_allowed_in_options_after_a_login() {
    let mut url = parse("x://me:pw@h/db?name=worker@host&ca=/x@1/ca.pem");
    assert_eq!(url.login_hosts_path("x://h").unwrap(), (Some("me:pw"), "h", "db"));
    assert_eq!(url.take("name").as_deref(), Some("worker@host"));
    assert_eq!(url.take("ca").as_deref(), Some("/x@1/ca.pem"));
    for ambiguous in ["x://h?name=worker@host", "x://me:p?w=1@h", "x://me:p@w@h", "x://me:1/p?w=1@h"] {
        EngineUrl::parse(ambiguous).expect_err(ambiguous);
    }
}

#[test]
fn an_at_sign_is_allowed_in_a_login_that_is_given_as_options() {
    let mut url = parse("jdbc:x://h:1/db?user=me@server&password=p@ss");
    assert_eq!(url.take("user").as_deref(), Some("me@server"));
    assert_eq!(url.take("password").as_deref(), Some("p@ss"));
}

#[test]
fn a_slash_in_a_login_is_refused_where_it_could_begin_a_path() {
    let url = parse("x://key:a/b@h");
    assert_eq!(url.behind_slashes("x://h").unwrap(), "key:a/b@h");
    url.login_hosts_path("x://h").expect_err("the host could be `key`");
}

#[test]
fn only_addresses_have_a_percent_sign() {
    assert_eq!(host_and_port("[fe80::1%eth0]", 7, "h").unwrap(), ("fe80::1%eth0".to_owned(), 7));
    host_and_port("a%20b", 7, "h").expect_err("that is no host");
}

#[test]
fn white_space_around_a_url_is_removed() {
    for text in ["x:a.db ", "x://h\n", "x://h/app\r\n", " x://h/app?prefix=a/\n"] {
        assert_eq!(parse(text), parse(text.trim()));
    }
    assert_eq!(parse("\u{feff}x://h"), parse("x://h"));
}

#[test]
fn the_last_alias_wins_and_only_the_first_name_is_suggested() {
    let mut url = parse("x://h?password=a&pass=b&poolSize=3&zzzzzz=1");
    assert_eq!(url.take_any(&["password", "pass"]).as_deref(), Some("b"));
    url.ignore(&["poolsize"]);
    assert!(url.finish().unwrap_err().to_string().ends_with("expected one of `password`"));
}

#[test]
fn injected_variables_replace_the_environment() {
    assert!(parse("x:").variable("PATH").is_some());
    let url = parse("x:").with_variables([("A", "1"), ("EMPTY", "")]);
    assert_eq!(["A", "EMPTY", "PATH"].map(|name| url.variable(name)), [Some("1".to_owned()), None, None]);
}

#[test]
fn a_url_has_at_most_64_kib() {
    let longest = format!("x://h?{}=1", "k".repeat((64 << 10) - 8));
    assert_eq!(parse(&longest).scheme(), "x");
    let error = EngineUrl::parse(&(longest + "1")).unwrap_err();
    assert_eq!(error.to_string(), "the engine URL has 65537 bytes, and the limit is 64 KiB; check its value");
}

#[test]
fn a_url_has_at_most_a_thousand_hosts() {
    let url = |count| format!("x://me:a,b@{}/c,d?e=f,g", vec!["h"; count].join(","));
    assert_eq!(parse(&url(1000)).scheme(), "x");
    assert!(EngineUrl::parse(&url(1001)).unwrap_err().to_string().contains("more than 1000 hosts"));
}

#[test]
fn huge_words_get_a_suggestion() {
    let word = "é".repeat(1 << 20);
    assert!(suggestion(&format!("{word}a"), ["b", &word], "").starts_with("did you mean `é"));
}

#[test]
fn debug_shows_no_secret() {
    let url = parse("x://me:hunter2@h/db?token=hunter2").with_variables([("PASSWORD", "hunter2")]);
    assert!(!format!("{url:?}").contains("hunter2"));
}

#[test]
fn errors_name_the_remedy_and_quote_no_secret() {
    let refused = |text| EngineUrl::parse(text).unwrap_err().to_string();
    let unknown = |text, known| {
        let mut url = parse(text);
        url.take(known);
        url.finish().unwrap_err().to_string()
    };
    for (error, remedy) in [
        (refused(" \n"), "is empty"),
        (refused("\"redis://:hunter2@h\""), "quotes"),
        (refused("/var/locks.db"), "no scheme"),
        (refused("10.0.0.1:6379"), "no scheme"),
        (refused("host=h password=hunter2:x"), "no scheme"),
        (refused("sqlite:/x?hunter2"), "`option=value`"),
        (unknown("sqlite:/x?sycn=full", "sync"), "no option `sycn`; did you mean `sync`?"),
        (unknown("x://h?pass=a&hunter2=b", "pass"), "`%26`"),
        (host_and_port("me:hunter2", 1, "x://HOST").unwrap_err().to_string(), "write `x://HOST`"),
        (host_and_port("", 1, "x://HOST").unwrap_err().to_string(), "names no host"),
    ] {
        assert!(error.contains(remedy) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_second_question_mark_is_refused_if_it_swallows_an_option() {
    for query in [
        "a=1?schema=hunter2",
        "a=?prefix=",
        "?schema=a",
        "a=1&?b=2",
        "a=1?anything=hunter2&password=x",
        "a=1?options%5Bsearch_path%5D=x",
        "passfile=f?anything=1",
        "allowNativePasswords=true?anything=1",
        "password=hunter2?currentSchema=locks",
        "password=hunter2?useSSL=true",
        "token=hunter2?ca=f",
    ] {
        let error = EngineUrl::parse(&format!("x://h/db?{query}")).expect_err(query).report();
        assert!(error.contains("a second `?`") && !error.contains("hunter2"), "{query}: {error}");
    }
    for (query, value) in [
        ("password=hunter2?x=1", "hunter2?x=1"),
        ("password=hun?ter2", "hun?ter2"),
        ("a=1%3Fschema=locks", "1?schema=locks"),
        ("a=why?&password=x", "why?"),
    ] {
        let mut url = parse(&format!("x://me:p%3Fschema=w@h/db?{query}"));
        assert_eq!(url.take_all(&["a", "password"])[0].1, value);
        assert_eq!(url.finish().unwrap(), []);
    }
}

#[test]
fn a_semicolon_is_refused_if_it_swallows_a_known_option() {
    let finish = |rest: &str| {
        let mut url = parse(&format!("x://me:p;schema=w@h/db{rest}"));
        url.take_all(&["name", "password", "schema", "listen", "sslmode"]);
        url.ignore(&["variables", "pool"]);
        url.finish()
    };
    for rest in [
        "?name=hunter2;schema=a",
        "?name=a;b=1;Listen=off",
        "?schema=a;pool=1",
        "?variables=a=1;sslmode=require",
        "?password=hunter2;sslmode=require",
        ";schema=a",
    ] {
        let error = finish(rest).expect_err(rest).report();
        assert!(error.contains("a `;`") && error.contains("`%3B`") && !error.contains("hunter2"), "{error}");
    }
    for rest in [
        "?name=a%3Bschema=b",
        "?name=a;schema",
        "?variables=a=1;wait_timeout=5;pool=2",
        "?password=hunter2;listen=1",
        ";v=2",
    ] {
        assert_eq!(finish(rest).expect(rest), []);
    }
}

#[test]
fn urls_are_compared_without_their_secrets() {
    let url = parse("x://me:hunter2@h/db?b=2&token=hunter2&client_secret=hunter2&a=1");
    assert_eq!(url.without_secrets(), "x://h/db a=1 b=2");
}
