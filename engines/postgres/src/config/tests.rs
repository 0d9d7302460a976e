//! Connection strings as other clients print them, with the configuration or the error that each gives.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use leasehold_core::ErrorKind;

use super::*;

/// `$HOME` in a form stands for a directory with these files.
const FILES: &[(&str, u32, &str)] = &[
    (
        "with/.pg_service.conf",
        0o644,
        "[other]\nhost=no\n\n[locks]\n# comment\nhost=svc\nport=7\ndbname=app\nuser=svc\nsslmode=verify-full\nclient_encoding=UTF8\n\
         [typo]\nhots=h\n[broken]\nhunter2\n[crl]\nsslcrl=/crl",
    ),
    ("with/.pgpass", 0o600, "*:*:*:*:hunter2"),
    ("with/.postgresql/root.crt", 0o644, ""),
    ("with/.postgresql/postgresql.crt", 0o644, ""),
    ("with/.postgresql/postgresql.key", 0o600, ""),
    ("public", 0o644, "*:*:*:*:hunter2"),
];

/// Parses `FORM` or `VARIABLE=VALUE;VARIABLE=VALUE | FORM`, and describes the result.
fn outcome(case: &str, home: &str) -> String {
    let case = case.replace("$HOME", home);
    let (variables, form) = case.split_once(" | ").unwrap_or(("", &case));
    let variables = variables.split(';').filter_map(|variable| variable.split_once('='));
    let config = url_from_keywords(form)
        .and_then(|url| EngineUrl::parse(url.as_deref().unwrap_or(form)))
        .and_then(|url| Config::from_url(url.with_variables(variables)));
    let (text, debug) = match config {
        Ok(config) => (describe(&config), format!("{config:?}")),
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{case}");
            (format!("error: {error}"), format!("{error:?}"))
        }
    };
    assert!(!format!("{text} {debug}").contains("hunter2"), "{case} shows its password: {text} {debug}");
    text.replace(home, "$HOME")
}

/// The address, the TLS mode, and every setting that differs from the default.
fn describe(config: &Config) -> String {
    let settings = |config: &Config| {
        let (server, files) = (&config.server, config.tls_in_effect().1);
        let password = server.get_password().map(|password| password.starts_with(b"hunter2"));
        [
            format!("password={:?}", password.map(|is_right| if is_right { "right" } else { "other" })),
            format!("passfile={:?}", config.passfile),
            format!("hostaddr={:?}", server.get_hostaddrs()),
            format!("options={:?}", server.get_options()),
            format!("name={:?}", server.get_application_name().unwrap_or("leasehold")),
            format!("ca={:?}", files.ca),
            format!("identity={:?}", files.identity),
            format!("default_ca={:?}", config.tls_settings.default_files.ca),
            format!("default_identity={}", config.tls_settings.default_files.identity.is_some()),
            format!("sni={}", config.tls_settings.sni),
            format!("negotiation={:?}", server.get_ssl_negotiation()),
            format!("channel_binding={:?}", server.get_channel_binding()),
            format!("connect_timeout={:?}", server.get_connect_timeout()),
            format!("keepalives={}", server.get_keepalives()),
            format!("idle={:?}", server.get_keepalives_idle()),
            format!("interval={:?}", server.get_keepalives_interval()),
            format!("count={:?}", server.get_keepalives_retries()),
            format!("tcp_user_timeout={:?}", server.get_tcp_user_timeout()),
            format!("timeout={:?}", config.timeout),
            format!("listen={}", config.listen),
            format!("schema={:?}", config.schema),
            format!("search_path={:?}", config.search_path),
        ]
    };
    let defaults = settings(&Config::new(tokio_postgres::Config::new()));
    let (user, database) =
        (config.server.get_user().unwrap(), config.server.get_dbname().unwrap_or_default());
    let mut parts = vec![format!("{user}@{}/{database} {:?}", config.address(), config.tls_in_effect().0)];
    parts.extend(settings(config).into_iter().filter(|setting| !defaults.contains(setting)));
    parts.extend(config.warnings.iter().map(|warning| format!("\n    warning: {warning}")));
    parts.join(" ").replace(" \n", "\n")
}

const FORMS: &[&str] = &[
    // URLs
    "postgres://u:hunter2@h:5432/app",
    "postgres://u:hunter2%40@a:7,[::1]/app?timeout=500ms&listen=off&application_name=job",
    "postgres://u:hunter2/x@h/app",
    "postgres://u@h/app\r\n",
    "postgres://u@h/app/",
    "postgres://u@h/app%2F",
    "postgres://u@h/app?sslmode=require\n",
    "postgresql://h/app?user=u&password=hunter2",
    "postgresql://x:y@x:1/x?host=h&port=7&dbname=app&user=u&password=hunter2",
    "postgresql://u@/app?host=a,b&port=7,8&hostaddr=127.0.0.1,::1",
    "postgresql://u@/app?host=a:7&host=[::1]:8&host=c",
    // Sockets
    "postgres://u@%2Frun%2Fa%2Cb/app",
    "postgresql:///app?host=/run/pg&user=u&password=hunter2",
    "postgresql://u:hunter2@/app?host=/cloudsql/project:region:1",
    "postgresql://u:hunter2@localhost/app?host=/run/pg",
    "postgresql://u@/app?unix_sock=/cloudsql/p:r:i/.s.PGSQL.5433",
    // TLS
    "postgres://u@h/app?sslmode=disable",
    "postgres://u@h/app?sslmode=allow",
    "postgres://u@h/app?sslmode=prefer",
    "postgres://u@h/app?sslmode=no-verify",
    "postgres://u@h/app?ssl=true",
    "postgres://u@h/app?sslmode=verify-ca&sslrootcert=/ca.pem",
    "postgres://u@h/app?sslmode=verify-full&sslrootcert=/ca.pem&sslcert=/c.pem&sslkey=/c.key",
    "postgres://u@h/app?sslcert=/c.pem&sslkey=/c.key&sslcertmode=disable",
    "postgres://u@h/app?sslmode=require&channel_binding=require&sslnegotiation=direct&sslsni=0",
    // libpq's other parameters
    "postgres://u@h/app?sslmode=require&options=endpoint%3Dep-x",
    "postgres://u@h/app?options=-c%20search_path%3Ds1&connect_timeout=10&fallback_application_name=f",
    "postgres://u@h/app?keepalives=0&keepalives_idle=30&keepalives_interval=3&keepalives_count=2&tcp_user_timeout=900",
    "postgres://u@h/app?target_session_attrs=read-write&gssencmode=disable&client_encoding=utf8&connect_timeout=0",
    // Other clients
    "postgresql://u@h/app?schema=public&pgbouncer=true&connection_limit=1&pool_timeout=0",
    "postgresql://u@h/app?sslmode=require&sslcert=/ca.pem&sslaccept=strict",
    "postgresql://u@h/app?sslmode=require&sslaccept=accept_invalid_certs",
    "jdbc:postgresql://h/app?user=u@server&password=hunter2&currentSchema=a,b&ApplicationName=j&prepareThreshold=0",
    "jdbc:postgresql://h/app?user=u&ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory",
    "jdbc:postgresql://h/app?user=u&sslmode=verify-full&sslfactory=org.postgresql.ssl.NonValidatingFactory",
    // The keyword form
    "host=h port=5432 dbname=app user=u password=hunter2",
    "host=h dbname=app user=u password=hunter2:x hostaddr=::1",
    r" host = h dbname='my \'app\'' user=a\ b password='hunter2 @&=' options='-c a=b' sslrootcert=/ca.pem ",
    "host=old user=u host=h",
    // The environment
    "PGHOST=h;PGPORT=7;PGUSER=u;PGPASSWORD=hunter2;PGDATABASE=app;PGOPTIONS=-c a=b;PGAPPNAME=job | postgres://",
    "PGHOST=h;PGPORT=7;PGDATABASE=other | postgres://u@:8/app",
    "PGUSER=u;PGPASSWORD=hunter2 | postgres://h/app",
    "PGUSER=other;PGPASSWORD=other | postgres://u:hunter2@h/app",
    "PGUSER=u | postgres://h",
    "PGHOST=h;PGPORT=5432;PGDATABASE=u | postgres://u@h",
    "PGHOST=other;PGHOSTADDR=::1;PGPORT=7 | postgres://u@h/app",
    "PGDATABASE=app;PGOPTIONS=-c password=hunter2;PGSERVICE=locks | postgres://u@h",
    "PGSSLMODE=verify-full;PGSSLROOTCERT=/ca.pem;PGCHANNELBINDING=require | postgres://u@h/app",
    "PGSSLMODE=require | postgres://u@h/app",
    "PGSSLMODE=require;PGSSLROOTCERT=/ca.pem | postgres://u@h/app",
    "PGSSLMODE=require | postgres://u@h/app?sslmode=disable",
    "PGSSLROOTCERT=system | postgres://u@h/app",
    "PGSSLROOTCERT=/ca.pem | postgres://u@h/app?sslmode=verify-full&sslrootcert=system",
    "PGSSLROOTCERT=$HOME/missing;PGSSLCERT=$HOME/missing;PGSSLCRL=/crl | postgres://u@h/app",
    "PGSSLKEY=$HOME/public | postgres://u@h/app?sslcert=/c.pem",
    // Files
    "HOME=$HOME/with | postgres://u@h/app?sslmode=require",
    "HOME=$HOME/without | postgres://u@h/app",
    "PGPASSFILE=$HOME/public | postgres://u@h/app",
    "PGSERVICEFILE=$HOME/with/.pg_service.conf;PGSERVICE=locks;PGUSER=other | postgres://",
    "HOME=$HOME/with | postgres://u:hunter2@h?service=locks&sslmode=disable",
    // Variables that protect a password
    "PGPASSWORD=hunter2;PGREQUIREAUTH=scram-sha-256 | postgres://u@h/app",
    "HOME=$HOME/with;PGREQUIREAUTH=scram-sha-256 | postgres://u@h/app",
    "PGREQUIREAUTH=none | postgres://u@h/app",
    "PGREQUIREAUTH=scram-sha-256 | postgres://u:hunter2@h/app",
    "PGPASSWORD=hunter2;PGREQUIREAUTH=scram-sha-256 | postgres://u@h/app?require_auth=",
    "PGPASSWORD=hunter2;PGREQUIREAUTH=scram-sha-256 | postgres://u@h/app?channel_binding=require",
    "PGPASSWORD=hunter2;PGREQUIRESSL=1 | postgres://u@h/app",
    "PGPASSWORD=hunter2;PGREQUIRESSL=1 | postgres://u@h/app?sslmode=require",
    "PGPASSWORD=hunter2;PGGSSENCMODE=require | postgres://u@h/app",
    "PGPASSWORD=hunter2;PGSSLCRL=/crl | postgres://u@h/app?sslmode=verify-full",
    "PGPASSWORD=hunter2;PGSSLMINPROTOCOLVERSION=TLSv1.3 | postgres://u@h/app",
    "PGPASSWORD=hunter2;PGREQUIREPEER=postgres | postgres://u@/app?host=/run/pg",
    "PGPASSWORD=hunter2;PGREQUIREPEER=postgres;PGTARGETSESSIONATTRS=standby | postgres://u@h/app",
    // Errors
    "postgres://u@h/app?application_name=job;sslmode=require",
    "postgres:localhost",
    "\"postgres://u:hunter2@h/app\"",
    "postgres://u:hunter2@h:port/app",
    "postgres://u:hunter2/app",
    "postgres://u@h?timeuot=1s",
    "postgres://u@h?timeout=0s",
    "postgres://u@h?listen=maybe",
    "postgres://u@h?max_connections=0",
    "postgres://u@h?max_connections=many",
    "postgres://u@h?search_path=",
    "postgres://u@h?sslmode=verify_ful",
    "postgres://u@h?sslmode=require&cert=a.pem",
    "postgres://u@h?sslnegotiation=direct",
    "postgres://u@h?sslfactory=com.example.Factory",
    "postgres://u@h?sslpassword=hunter2",
    "postgres://u@h?target_session_attrs=standby",
    "postgres://u@h?require_auth=scram-sha-256",
    "postgres://u@h?channel_binding=yes",
    "postgres://u@h?port=1,2",
    "postgres://u@a,b?hostaddr=::1",
    "PGHOST=h;PGPORT=tcp://h:5432 | postgres://u@/app",
    "PGHOST=postgres://u:hunter2@h | postgres://u@/app",
    "PGHOST=h;PGDATABASE=postgres://u:hunter2@h | postgres://u@",
    "PGSSLMODE=yes | postgres://u@h",
    "HOME=$HOME/with;PGSYSCONFDIR=$HOME | service=none",
    "HOME=$HOME/with | service=typo",
    "HOME=$HOME/with | service=broken",
    "HOME=$HOME/with | service=crl",
    "host=h user=u password=my hunter2",
    "host=h user=u password=my hunter2=x",
    "host=h user=u password='hunter2",
    "host= password=hunter2",
    "Host=h;Username=u;Password=hunter2",
];

#[test]
fn connection_forms() {
    let home = tempfile::tempdir().unwrap();
    for (name, mode, contents) in FILES {
        let file = home.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, contents).unwrap();
        fs::set_permissions(file, PermissionsExt::from_mode(*mode)).unwrap();
    }
    let home = home.path().to_str().unwrap();
    let table: Vec<String> =
        FORMS.iter().map(|case| format!("{case:?}\n    {}", outcome(case, home))).collect();
    insta::assert_snapshot!(table.join("\n"));
}

#[test]
fn an_invalid_byte_is_refused_only_in_a_value_that_is_used() {
    let home = tempfile::tempdir().unwrap();
    for (name, contents) in [
        (".pgpass", &b"# Z\xfcrich\nlatin:*:*:*:hunter2\xe4\n*:*:*:j\xf6rg:x\n*:*:*:*:hunter2:\xe9"[..]),
        (".pg_service.conf", b"# Z\xfcrich\n[good]\nhost=h\n# \xe9\n[bad]\npassword=hunter2\xe4"),
    ] {
        fs::write(home.path().join(name), contents).unwrap();
        fs::set_permissions(home.path().join(name), PermissionsExt::from_mode(0o600)).unwrap();
    }
    for (form, expected) in [
        ("host=h", "passfile=Some"),
        ("service=good", "passfile=Some"),
        ("host=latin", "is ignored: the password for this login has a byte that is not valid UTF-8"),
        ("service=bad", "line 6 has a byte that is not valid UTF-8"),
    ] {
        let found = outcome(&format!("HOME=$HOME | {form} user=u"), home.path().to_str().unwrap());
        assert!(found.contains(expected), "{form}: {found}");
    }
}

/// This case is not in the snapshot, because the user and the socket directory differ between machines.
#[test]
fn a_missing_host_and_user_get_libpq_defaults() {
    let text = outcome("postgres:///app", "$HOME");
    let is_default =
        |directory| text.starts_with(&format!("{}@{directory}:5432/app", whoami::username().unwrap()));
    assert!(crate::system::SOCKET_DIRECTORIES.into_iter().any(is_default), "{text}");
    assert!(text.contains("warning: exclusion at risk: the URL names no host"), "{text}");
}

#[test]
fn the_public_tls_field_overrides_the_url() {
    for (mode, tls, expected) in [
        ("disable", Some(Tls::default()), Mode::VerifyFull),
        ("no-verify", Some(Tls::default()), Mode::VerifyFull),
        ("require", None, Mode::Disable),
    ] {
        let url = EngineUrl::parse(&format!("postgres://u@h?sslmode={mode}")).unwrap();
        let config = Config { tls, ..Config::from_url(url.with_variables([("", ""); 0])).unwrap() };
        assert_eq!(config.tls_in_effect().0, expected, "{mode}");
    }
}

#[test]
fn sqlx_urls_parse_like_their_libpq_equivalents() {
    use sqlx::ConnectOptions;

    let own = "postgres://u:hunter2@h:7/app?sslmode=verify-full&sslrootcert=/a%20b%2Bc.pem&sslcert=/c.pem&sslkey=/c.key";
    let written = own.parse::<sqlx::postgres::PgConnectOptions>().unwrap().to_url_lossy();
    for (theirs, own) in [
        (written.as_str(), own),
        (
            "postgres://u@h/app?ssl-mode=verify-ca&ssl-root-cert=/a+b",
            "postgres://u@h/app?sslmode=verify-ca&ca=/a%2Bb",
        ),
        (
            "postgres://u@h/app?options=-c%20a=1&options[search_path]=x,+y&options%5Bb%5D=2",
            r"postgres://u@h/app?options=-c%20a=1%20-c%20search_path=x,\%20y%20-c%20b=2",
        ),
    ] {
        let parsed = outcome(theirs, "/home");
        assert!(!parsed.starts_with("error"), "{theirs}: {parsed}");
        assert_eq!(parsed, outcome(own, "/home"));
    }
}
