use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::getlock;

/// A form is a URL, optionally preceded by `NAME=VALUE ` for each environment variable.
fn url(form: &str) -> Result<EngineUrl> {
    let mut words: Vec<&str> = form.split(' ').collect();
    let url = EngineUrl::parse(words.pop().unwrap())?;
    Ok(url.with_variables(words.iter().map(|word| word.split_once('=').unwrap())))
}

/// `USER:PASSWORD@ADDRESS/DATABASE MODE`, followed by the files and the subjects of the warnings.
fn summary(config: &Config) -> String {
    let password = config.password.as_ref().or(config.default_password.as_ref()).map_or("", String::as_str);
    let (user, address, mode) = (&config.user, config.address(), config.effective_sslmode());
    let mut summary = format!("{user}:{password}@{address}/{} {mode:?}", config.database);
    let Tls { ca, identity } = config.tls.clone().unwrap_or_default();
    summary.extend(ca.map(|ca| format!(" ca={}", ca.display())));
    summary.extend(identity.map(|(cert, key)| format!(" {}+{}", cert.display(), key.display())));
    summary.extend(
        config.warnings.iter().map(|warning| format!(" !{}", warning.to_string().split('`').nth(1).unwrap())),
    );
    summary
}

const NO_VERIFY: &str = "u:@h:3306/app NoVerify !sslmode=verify-full";

const FORMS: &[(&str, &str)] = &[
    ("mysql://u:p%40s%3As@h:7/app", "u:p@s:s@h:7/app Prefer"),
    ("mysql://u:pw@h:3306/app\n", "u:pw@h:3306/app Prefer"),
    ("mariadb://u@[::1]:9,b/app", "u:@[::1]:9,b:3306/app Prefer"),
    // MySQL's manual, and sqlx.
    ("mysql://u@h/app?ssl-mode=REQUIRED", "u:@h:3306/app VerifyFull"),
    ("mysql://u@h/app?sslmode=REQUIRED", "u:@h:3306/app VerifyFull"),
    ("mysql://u@h/app?sslmode=require", "u:@h:3306/app VerifyFull"),
    ("mysql://u@h/app?sslmode=no-verify", NO_VERIFY),
    ("mysql://u@h/app?ssl-mode=DISABLED&get-server-public-key=true", "u:@h:3306/app Disable"),
    ("mysql://u@h/app?ssl-mode=PREFERRED&statement-cache-capacity=0", "u:@h:3306/app Prefer"),
    ("mysql://u@h/app?ssl-mode=VERIFY_IDENTITY&ssl-ca=/ca.pem", "u:@h:3306/app VerifyFull ca=/ca.pem"),
    ("mysql://u@h/app?ssl-mode=VERIFY_CA&ssl-ca=(/ca.pem)", "u:@h:3306/app VerifyCa ca=/ca.pem"),
    (
        "mysql://u@h/app?ssl-mode=VERIFY_CA&ssl-ca=file%3A+%2Fa+b%2B&charset=a&charset=b",
        "u:@h:3306/app VerifyCa ca=/a b+",
    ),
    ("mysql://u@h/app?sslcert=c&sslkey=k", "u:@h:3306/app Prefer c+k"),
    ("mysql://u@/app?socket=/run/my.sock", "u:@/run/my.sock/app Prefer"),
    ("mysql://u@(/run/my.sock)/app", "u:@/run/my.sock/app Prefer"),
    ("mysql://u@/run%2Fmy.sock/app", "u:@/run/my.sock/app Prefer"),
    ("mysql://u@%2Frun%2Fmy.sock/app", "u:@/run/my.sock/app Prefer"),
    // Connector/J of MySQL and of MariaDB.
    ("jdbc:mysql://h:3306/app?user=u&password=pw", "u:pw@h:3306/app Prefer"),
    (
        "jdbc:mysql://h/app?user=u@azure&sslMode=REQUIRED&enabledTLSProtocols=TLSv1.2",
        "u@azure:@h:3306/app VerifyFull",
    ),
    (
        "jdbc:mysql://u@h/app?useSSL=false&allowPublicKeyRetrieval=true&serverTimezone=UTC",
        "u:@h:3306/app Disable",
    ),
    ("jdbc:mysql://u@h/app?useSSL=true&requireSSL=false", "u:@h:3306/app VerifyFull"),
    ("jdbc:mysql://u@h/app?useSSL=true&requireSSL=true&verifyServerCertificate=false", NO_VERIFY),
    ("jdbc:mysql://address=(host=::1)(port=7)(type=source),b/app?user=u", "u:@[::1]:7,b:3306/app Prefer"),
    ("jdbc:mariadb:sequential://a,b:7/app?user=u", "u:@a:3306,b:7/app Prefer"),
    ("jdbc:mariadb://u@h/app?sslMode=trust", NO_VERIFY),
    ("jdbc:mariadb://u@h/app?useSsl=true&trustServerCertificate=true", NO_VERIFY),
    (
        "jdbc:mariadb://u@h/app?serverSslCert=ca&disableSslHostnameVerification=true",
        "u:@h:3306/app VerifyCa ca=ca",
    ),
    ("jdbc:mariadb://localhost/app?user=u&localSocket=/s", "u:@/s/app Prefer"),
    // Prisma.
    ("mysql://u@h/app?sslaccept=strict&connection_limit=5&pool_timeout=2", "u:@h:3306/app VerifyFull"),
    ("mysql://u@h/app?sslaccept=accept_invalid_certs", NO_VERIFY),
    ("mysql://u@h/app?sslcert=ca.pem", "u:@h:3306/app VerifyFull ca=ca.pem"),
    ("mysql://u@localhost/app?socket=(/s)", "u:@/s/app Prefer"),
    ("jdbc:mysql://u@h/app?sessionVariables=sql_mode='';wait_timeout=5", "u:@h:3306/app Prefer"),
    // SQLAlchemy.
    ("mysql://u@h/app?charset=utf8mb4", "u:@h:3306/app Prefer"),
    ("mysql://u@/app?unix_socket=/cloudsql/p:r:i", "u:@/cloudsql/p:r:i/app Prefer"),
    ("mysql://u@h/app?ssl_ca=ca&ssl_check_hostname=false", "u:@h:3306/app VerifyCa ca=ca"),
    ("mysql://u@h/app?ssl_verify_cert=true&ssl_verify_identity=true", "u:@h:3306/app VerifyFull"),
    ("mysql://u@h/app?ssl_disabled=True", "u:@h:3306/app Disable"),
    // mysql2, and Go.
    (r#"mysql://u@h/app?ssl={"rejectUnauthorized":true}"#, "u:@h:3306/app VerifyFull"),
    ("mysql://u@h/app?reconnect=true&connectionLimit=10", "u:@h:3306/app Prefer"),
    ("mysql://u@h/app?socketPath=/s", "u:@/s/app Prefer"),
    ("mysql://u@tcp(h:7)/app?parseTime=true", "u:@h:7/app Prefer"),
    // The environment.
    ("MYSQL_PWD=env mysql://u@h/app", "u:env@h:3306/app Prefer"),
    ("MYSQL_PWD=env mysql://u:pw@h/app", "u:pw@h:3306/app Prefer"),
    ("MYSQL_PWD=env mysql://u:@h/app", "u:@h:3306/app Prefer"),
    ("MYSQL_HOST=e MYSQL_TCP_PORT=7 MYSQL_UNIX_PORT=/s mysql://u@/app", "u:@e:7/app Prefer"),
    ("MYSQL_TCP_PORT=7 mysql://u@/app", "u:@localhost:7/app Prefer"),
    ("MYSQL_HOST=localhost MYSQL_UNIX_PORT=/s mysql://u@/app", "u:@/s/app Prefer"),
    ("MYSQL_HOST=H MYSQL_TCP_PORT=3306 mysql://u@h/app", "u:@h:3306/app Prefer"),
    ("MYSQL_HOST=e MYSQL_TCP_PORT=7 mysql://u@h/app", "u:@h:3306/app Prefer !MYSQL_HOST !MYSQL_TCP_PORT"),
    ("MYSQL_UNIX_PORT=/e mysql://u@/app?socket=/s", "u:@/s/app Prefer !MYSQL_UNIX_PORT"),
];

/// Forms that are refused, and a part of the error.
const REFUSED: &[(&str, &str)] = &[
    ("mysql:localhost", "no `//`"),
    ("mysql://u:secret@/app", "names no server"),
    ("mysql://h/app?password=secret", "names no user"),
    ("mysql://u@h,/app", "names no host"),
    ("mysql://u:secret@h/a/b", "one database name"),
    ("mysql://u:secret/app", "`u:…`"),
    ("mysql://u@[::1/app", "not a valid `HOST`"),
    ("mysql://u@(host=h,port=7)/app", "in parentheses"),
    ("mysql://u@address=(host=h)(password=secret)/app", "takes only"),
    ("mysql://u:secret@h/app?password=secret2", "another in `password=`"),
    ("mysql://u@h/app?password=a&secret=b", "unknown option"),
    ("mysql://u@h/app?timeuot=1s", "did you mean `timeout`?"),
    ("mysql://u@h/app?ssl-crl=crl.pem", "no option `ssl-crl`"),
    ("mysql://u@h/app?charset=utf8;useSSL=true", "has a `;`"),
    ("mysql://u@h/app?timeout=0s", "must not be zero"),
    ("mysql://u@h/app?listen=maybe", "`listen"),
    ("mysql://u@h/app?sslmode=require&cert=c", "go together"),
    ("mysql://u@h/app?sslcert=c&ca=ca", "needs `sslkey`"),
    ("mysql://u@h/app?sslmode=prefer&requireSSL=true", "contradict"),
    ("mysql://u@h/app?sslmode=no-verify&ssl_verify_cert=true", "contradict"),
    ("mysql://u@h/app?ssl=true&ssl_disabled=true", "contradict"),
    ("mysql://u@h/app?requireSSL=maybe", "`true` or `false`"),
    ("mysql://u@h/app?tls-version=TLSv1.3", "cannot be enforced"),
    ("mysql://u@/app?socket=/s&sslmode=require", "Unix socket"),
    ("MYSQL_TCP_PORT=many mysql://u@/app", "`MYSQL_TCP_PORT` a port"),
];

#[test]
fn both_engines_parse_the_same_url_forms() {
    let both = |form| {
        let by_sessions = url(form).and_then(getlock::Config::from_url).map(|config| config.server);
        [url(form).and_then(Config::from_url), by_sessions]
    };
    for (form, expected) in FORMS {
        for config in both(form) {
            assert_eq!(summary(&config.expect(form)), *expected, "{form}");
        }
    }
    for (form, expected) in REFUSED {
        for config in both(form) {
            let error = config.expect_err(form);
            assert!(error.to_string().contains(expected), "{form}: {error}");
            assert!(!format!("{error:?}").replace("a secret", "").contains("secret"), "{error:?}");
        }
    }
}

#[test]
fn each_engine_parses_only_its_own_options() {
    let tables = |form| Config::from_url(url(form).unwrap());
    let sessions = |form| getlock::Config::from_url(url(form).unwrap());
    let config = tables("mysql://u@h/app?timeout=500ms&listen=off").unwrap();
    assert_eq!((config.timeout, config.listen), (Duration::from_millis(500), false));
    assert!(tables("mysql://u@h/app?max_connections=0").unwrap_err().to_string().contains("positive number"));
    assert!(tables("mysql://u@h").unwrap_err().to_string().contains("database name"));
    assert_eq!(sessions("mysql+getlock://u@h").unwrap().waiters, 8);
    assert_eq!(sessions("mysql+getlock://u@h?waiters=3").unwrap().waiters, 3);
    for (form, expected) in [
        ("mysql+getlock://u@h?waiters=0", "from 1 to 1000"),
        ("mysql+getlock://u@h?waiters=many", "from 1 to 1000"),
        ("mysql+getlock://u@h?wiaters=2", "did you mean `waiters`?"),
        ("mysql+getlock://u@h?listen=off", "only to `mysql://`"),
        ("mysql+getlock://u@h?max_connections=2", "use `waiters`"),
    ] {
        assert!(sessions(form).unwrap_err().to_string().contains(expected), "{form}");
    }
}

#[test]
fn passwords_are_not_printed() {
    for form in
        ["mysql://u:secret@h/app", "mysql://u@h/app?password=secret", "MYSQL_PWD=secret mysql://u@h/app"]
    {
        let config = Config::from_url(url(form).unwrap()).unwrap();
        assert!(summary(&config).contains("secret") && !format!("{config:?}").contains("secret"), "{form}");
    }
}

#[test]
fn setting_certificate_files_requires_verified_tls() {
    for form in ["mysql://u@h/app", "mysql://u@h/app?sslmode=disable"] {
        let config = Config { tls: Some(Tls::default()), ..Config::from_url(url(form).unwrap()).unwrap() };
        assert_eq!(config.effective_sslmode(), Mode::VerifyFull);
    }
}

#[test]
fn the_password_is_read_from_the_option_file() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join(".my.cnf");
    let password = |text: &str, mode| {
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        let variables = [("HOME", home.path().to_str().unwrap()), ("MYSQL_PWD", "env")];
        Config::from_url(url("mysql://u@h/app").unwrap().with_variables(variables))
            .unwrap()
            .default_password
            .unwrap()
    };
    for (text, expected) in [
        ("[client]\npassword=pw", "pw"),
        (
            "!includedir /x\n[Client] # all\r\nuser = u\r\npassword = p=w # note\r\n[mysqldump]\npassword=other",
            "p=w",
        ),
        ("[client]\npassword=\"p#w\\\" '\" # note", "p#w\" '"),
        ("[client]\npassword='a\\sb\\\\c\\x'", "a b\\c\\x"),
        ("[client]\npassword=pw\nuser=other", "env"),
        ("[client]\n#password=pw\npassword\n[mysqld]\npassword=pw", "env"),
    ] {
        assert_eq!(password(text, 0o600), expected, "{text}");
    }
    assert_eq!(password("[client]\npassword=pw", 0o666), "env");
}

/// The summary of the login and its TLS, or the error, for a home directory with these files. `HOME` stands for its path.
fn with_files<N: AsRef<str>, T: AsRef<[u8]>>(form: &str, files: &[(N, T)]) -> String {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().to_str().unwrap();
    fs::create_dir(home.path().join("d")).unwrap();
    for (name, bytes) in files {
        let bytes = str::from_utf8(bytes.as_ref())
            .map_or(bytes.as_ref().into(), |text| text.replace("HOME", path).into_bytes());
        let file = home.path().join(name.as_ref());
        fs::write(&file, bytes).unwrap();
        let mode = if name.as_ref() == "public" { 0o666 } else { 0o600 };
        fs::set_permissions(file, fs::Permissions::from_mode(mode)).unwrap();
    }
    match Config::from_url(url(form).unwrap().with_variables([("HOME", path)])) {
        Ok(config) => summary(&config).replace("@h:3306/app", ""),
        Err(error) => error.to_string().replace(path, "HOME"),
    }
}

#[test]
fn an_included_password_comes_with_the_tls_of_all_files() {
    for (text, expected) in [
        ("!include HOME/login", "u:pw Prefer"),
        ("! include ~/login \n!include HOME/missing\n!includedir HOME/missing", "u:pw Prefer"),
        ("!includedir HOME/d", "u:second NoVerify"),
        // The last value wins, and a group continues after an include.
        ("[client]\npassword=own\n!include HOME/login", "u:pw Prefer"),
        ("[client]\n!include HOME/login\npassword=own", "u:own Prefer"),
        ("!include HOME/login\n[client]\npassword=own\n!include HOME/login", "u:pw Prefer"),
        ("!include HOME/login\n[client]\nuser=other", "u: Prefer"),
        ("!include HOME/login\n[client]\nssl-ca=/ca", "u:pw VerifyCa ca=/ca"),
        ("!include HOME/circle\n!include HOME/d/../.my.cnf", "u:pw VerifyFull"),
        ("!include HOME/public", "u: Prefer"),
    ] {
        let files = [
            (".my.cnf", text),
            ("login", "[client]\npassword=pw\n[mysqld]"),
            ("public", "[client]\npassword=pw"),
            ("circle", "!include HOME/.my.cnf\n!include HOME/login\n[mysql]\nssl-verify-server-cert"),
            ("d/1.cnf", "[client]\npassword=first\nssl"),
            ("d/2.cnf", "[client]\npassword=second\n!includedir HOME/d"),
            ("d/3.txt", "[client]\npassword=third"),
        ];
        assert_eq!(with_files("mysql://u@h/app", &files), expected, "{text}");
    }
}

#[test]
fn option_files_are_read_up_to_their_limits_and_refused_beyond() {
    const LOGIN: &str = "[client]\npassword=pw\n";
    // Each file includes the next `times` times, and the last has this text.
    let chain = |depth: usize, times: usize, last: &str| -> Vec<(String, Vec<u8>)> {
        let name = |nth: usize| if nth == 0 { ".my.cnf".to_owned() } else { nth.to_string() };
        let text = |nth| {
            if nth == depth { last.into() } else { format!("!include HOME/{}\n", nth + 1).repeat(times) }
        };
        (0..=depth).map(|nth| (name(nth), text(nth).into_bytes())).collect()
    };
    let large = format!("{LOGIN}{}", "skip-ssl\n".repeat(60_000));
    for (files, expected) in [
        (chain(10, 1, LOGIN), "u:pw Prefer"),
        (chain(11, 1, LOGIN), "`HOME/11`: includes are nested more than 10 deep"),
        (chain(1, 999, LOGIN), "u:pw Prefer"),
        (chain(10, 10, LOGIN), "the limit of 1000 files and directories"),
        (chain(1, 1, &large), "u:pw Prefer"),
        (chain(1, 2, &large), "`HOME/1`: the option files together exceed the limit of 1 MiB"),
        (chain(1, 1, &large.repeat(2)), "`HOME/1`: it is larger than the limit of 1 MiB"),
    ] {
        let found = with_files("mysql://u@h/app", &files);
        assert!(found.contains(expected), "{found}");
        // A URL with a password does not need the files.
        assert_eq!(with_files("mysql://u:own@h/app", &files), "u:own Prefer");
    }
}

#[test]
fn an_invalid_byte_is_refused_only_in_a_value_that_is_used() {
    for (text, expected) in [
        (
            &b"# Z\xfcrich\n[client]\npassword=pw # \xe9\nprompt=\xbb\n[mysqldump]\npassword=\xe4"[..],
            "u:pw Prefer",
        ),
        (b"[client]\npassword=\xe4\npassword=p\xc3\xa4", "u:pä Prefer"),
        (b"[client]\nuser=other\npassword=\xe4", "u: Prefer"),
        (b"[client]\npassword=pw\n\xa0ssl-mode\xa0=REQUIRED", "u:pw NoVerify"),
        (
            b"[client]\npassword=p\xe4",
            "`HOME/.my.cnf`: the value of `password` has a byte that is not valid UTF-8",
        ),
        (b"[client]\npassword=pw\nssl-ca=/\xe4", "the value of `ssl-ca` has a byte"),
        (b"[client]\npassword=pw\nssl-cert=/c\nssl-key=/\xe4", "the value of `ssl-key` has a byte"),
        (b"[client]\npassword=pw\n!include /\xe4", "the path of an include has a byte"),
    ] {
        let found = with_files("mysql://u@h/app", &[(".my.cnf", text)]);
        assert!(found.contains(expected), "{expected}: {found}");
    }
}

#[test]
fn a_password_from_outside_the_url_gets_the_tls_and_the_certificate_of_the_option_file() {
    for (text, options, expected) in [
        ("ssl-ca=/ca", "", "u:env VerifyCa ca=/ca"),
        ("user=other\npassword=pw\nssl", "", "u:env NoVerify"),
        ("ssl-ca=/ca", "sslmode=disable", "u:env Disable"),
        ("ssl-ca=/ca", "password=own", "u:own Prefer !ssl-ca"),
        ("password=pw\nssl-cert=/c\nssl-key=/k", "", "u:pw NoVerify /c+/k"),
        ("ssl-cert=/both", "", "u:env NoVerify /both+/both"),
        ("ssl-cert=/c\nssl-key=/k", "cert=c&key=k", "u:env NoVerify c+k"),
        ("ssl-cert=/c\nssl-key=/k", "sslmode=verify-full", "u:env VerifyFull !ssl-cert"),
        ("ssl-cert=/c\nssl-key=/k\nssl-mode=PREFERRED", "", "u:env Prefer /c+/k"),
        ("ssl-cert=/c\nssl-key=/k\nssl-mode=DISABLED", "", "u:env Prefer"),
        ("ssl-cert=/c\nssl-key=/k\nskip-ssl", "", "u:env Prefer"),
    ] {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join(".my.cnf"), format!("[client]\n{text}")).unwrap();
        let form = format!("HOME={} MYSQL_PWD=env mysql://u@h/app?{options}", home.path().display());
        let found = summary(&Config::from_url(url(&form).unwrap()).unwrap());
        assert_eq!(found.replace("@h:3306/app", ""), expected, "{text} with {options}");
    }
}

#[test]
fn stricter_tls_in_an_option_file_is_a_warning() {
    let home = tempfile::tempdir().unwrap();
    let (file, directory) = (home.path().join(".my.cnf"), home.path().join("conf.d"));
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("tls.cnf"), "[client-server]\nssl-mode=REQUIRED").unwrap();
    let includes = format!("!includedir {}\n!include {}", directory.display(), file.display());
    for (text, options, expected) in [
        ("[client]\nssl-mode=VERIFY_IDENTITY\nssl-ca=/ca", "", "Prefer !ssl-mode"),
        ("[client]\nssl-mode=VERIFY_IDENTITY", "cert=c&key=k", "Prefer c+k !ssl-mode"),
        ("[mysql]\nloose_ssl_ca = /ca", "", "Prefer !loose_ssl_ca"),
        ("[client-mariadb]\nssl-verify-server-cert # on", "", "Prefer !ssl-verify-server-cert"),
        (&includes, "", "Prefer !ssl-mode"),
        ("[client]\nssl-ca=/ca", "sslmode=verify-full", "VerifyFull !ssl-ca"),
        ("[client]\nssl-crl=/crl\ntls-version=TLSv1.3", "ca=f", "VerifyFull ca=f !ssl-crl !tls-version"),
        ("[client]\nssl-mode=VERIFY_IDENTITY\nssl-ca=/ca", "ca=f", "VerifyFull ca=f"),
        ("[client]\nssl-mode=REQUIRED", "sslmode=prefer", "Prefer"),
        ("[client]\nssl-mode=REQUIRED", "socket=/s", "Prefer"),
        ("[client]\nssl-mode=PREFERRED\nssl-ca=/ca", "", "Prefer"),
        (
            "[client]\nssl\nskip-ssl\nssl-verify-server-cert=off\n#ssl-ca=/ca\n[mysqld]\nssl-ca=/ca",
            "",
            "Prefer",
        ),
    ] {
        fs::write(&file, text).unwrap();
        let form = format!("HOME={} mysql://u:pw@localhost/app?{options}", home.path().display());
        let found = summary(&Config::from_url(url(&form).unwrap()).unwrap());
        assert_eq!(found.split_once(' ').unwrap().1, expected, "{text} with {options}");
    }
}
