use super::*;

fn parse(url: &str) -> Result<Config> {
    parse_with(url, &[])
}

fn parse_with(url: &str, variables: &[(&str, &str)]) -> Result<Config> {
    Config::from_url(EngineUrl::parse(url)?.with_variables(variables.iter().copied()))
}

fn header_of(config: &Config) -> Result<Option<HeaderValue>> {
    authorization(&read_login(config.url.clone())?)
}

#[test]
fn each_host_gets_the_scheme_port_and_path() {
    for (url, addresses) in [
        ("leasehold://a", &["http://a:7421"][..]),
        ("leasehold://a:1,[::1]/", &["http://a:1", "http://[::1]:7421"]),
        ("leaseholds://a:443,b/locks/eu/", &["https://a:443/locks/eu", "https://b:7421/locks/eu"]),
        ("leasehold://a?ca=ca.pem", &["https://a:7421"]),
    ] {
        assert_eq!(parse(url).unwrap().addresses, addresses, "{url}");
    }
}

#[test]
fn token_in_the_url_overrides_the_environment_variable() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "from-file\n").unwrap();
    for (options, header) in [
        (String::new(), "Bearer from-variable"),
        ("?token=from-url".into(), "Bearer from-url"),
        (format!("?token_file={}", file.path().display()), "Bearer from-file"),
    ] {
        let config =
            parse_with(&format!("leaseholds://a{options}"), &[(TOKEN_VARIABLE, "from-variable")]).unwrap();
        assert_eq!(header_of(&config).unwrap().unwrap(), header);
        assert!(!format!("{config:?} {:?}", header_of(&config)).contains("from-"));
    }
    assert_eq!(header_of(&parse("leasehold://a").unwrap()).unwrap(), None);
}

#[test]
fn a_bearer_token_in_plain_text_warns_beyond_loopback() {
    for (url, warnings) in [
        ("leasehold://localhost,a?token=t", 1),
        ("leasehold://localhost,127.0.0.2,[::1]?token=t", 0),
        ("leaseholds://a?token=t", 0),
        ("leasehold://a", 0),
    ] {
        assert_eq!(parse(url).unwrap().warnings.len(), warnings, "{url}");
    }
}

#[test]
fn invalid_urls_are_refused_without_their_secrets() {
    let errors = [
        "leasehold:",
        "leasehold://",
        "leasehold://a,",
        "leasehold://a:port",
        "leasehold://a/b c",
        "leasehold://me:hunter2@a",
        "leasehold://a?token=",
        "leasehold://a?token=hunter2%0D%0AHost:b",
        "leasehold://a?token=hunter2&token_file=f",
        "leasehold://a?token_file=/no/hunter2",
        "leasehold://a?tokn=hunter2",
        "leasehold://a?timeout=0s",
        "leaseholds://a?sslmode=disable",
    ]
    .map(|url| {
        let error = parse(url).and_then(|config| header_of(&config)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{url}");
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
        format!("{url}\n    {error}")
    });
    insta::assert_snapshot!(errors.join("\n"));
}
