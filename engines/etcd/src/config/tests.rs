//! Tests how URLs and environment variables are parsed.

use leasehold_core::Result;
use leasehold_core::url::EngineUrl;

use super::*;

/// A file that exists. Parsing does not read it.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");

/// Parses `URL NAME=VALUE …`, where each name stands for `ETCDCTL_NAME`.
fn parse(form: &str) -> Result<Config> {
    let mut words = form.split(' ');
    let url = EngineUrl::parse(words.next().unwrap())?;
    let variables = words.map(|word| word.split_once('=').unwrap());
    let variables = variables.map(|(name, value)| (format!("ETCDCTL_{name}"), value.replace("FILE", FILE)));
    Config::from_url(url.with_variables(variables))
}

/// The members, and whatever differs from the defaults.
fn summary(config: &Config) -> String {
    let mut parts = vec![config.members.join(",")];
    parts.extend(config.login.as_ref().map(|(user, password)| format!("login={user}/{password}")));
    if let Some(tls) = &config.tls {
        parts.push(format!("{:?}", config.tls_mode));
        parts.extend(tls.ca.as_ref().map(|ca| format!("ca={}", ca.display())));
        parts.extend(config.also_system_cas.then(|| "+system".to_owned()));
        parts.extend(
            tls.identity.as_ref().map(|(cert, key)| format!("cert={}/{}", cert.display(), key.display())),
        );
    }
    parts.extend((config.prefix != PREFIX_DEFAULT).then(|| format!("prefix={}", config.prefix)));
    parts.extend((config.timeout != TIMEOUT_DEFAULT).then(|| format!("timeout={:?}", config.timeout)));
    parts.join(" ").replace(FILE, "FILE")
}

#[test]
fn accepted_forms() {
    for (form, expected, warning) in [
        (
            "etcd://a,b:1,[::1],[::2]:3/?prefix=&timeout=500ms",
            "a:2379,b:1,[::1]:2379,[::2]:3 prefix= timeout=500ms",
            "",
        ),
        ("etcd://a:1\n", "a:1", ""),
        ("etcd://a:1?prefix=app/\n", "a:1 prefix=app/", ""),
        ("etcd://a:1?dial-timeout=3s&keepalive-time=2s", "a:1 timeout=3s", ""),
        // Members with a scheme.
        ("etcd://http://a:1,http://b:2/", "a:1,b:2", ""),
        ("etcd://https://a:1", "a:1 VerifyFull", ""),
        ("etcds://me:hunter2@https://a:1", "a:1 login=me/hunter2 VerifyFull", ""),
        // TLS.
        ("etcds://a:1?ca=ca&cert=c&key=k", "a:1 VerifyFull ca=ca cert=c/k", ""),
        ("etcds://a:1?cacert=ca", "a:1 VerifyFull ca=ca", ""),
        ("etcd://a:1?ca=ca", "a:1 VerifyFull ca=ca", ""),
        ("etcd://a:1?sslmode=verify-ca&ca=ca", "a:1 VerifyCa ca=ca", ""),
        ("etcd://a:1?sslmode=disable", "a:1", ""),
        ("etcds://a:1?sslmode=no-verify", "a:1 NoVerify", "not verified"),
        ("etcds://a:1?insecure-skip-tls-verify=true", "a:1 NoVerify", "not verified"),
        // Logins.
        ("etcd://me:p%40s%3A/s@a:1", "a:1 login=me/p@s:/s", ""),
        ("etcd://a:1?user=me:hunter2", "a:1 login=me/hunter2", ""),
        ("etcd://a:1?user=me&password=hunter2", "a:1 login=me/hunter2", ""),
        ("etcd://a:1 USER=me:hunter2", "a:1 login=me/hunter2", ""),
        ("etcd://a:1 USER=me PASSWORD=hunter2", "a:1 login=me/hunter2", ""),
        ("etcd://me@a:1 PASSWORD=hunter2", "a:1 login=me/hunter2", ""),
        ("etcd://me:pw@a:1 USER=root:hunter2", "a:1 login=me/pw", ""),
        ("etcd://a:1 USER=me", "a:1", "`ETCDCTL_USER` is ignored"),
        // A URL without hosts interprets the variables as etcdctl does.
        ("etcd:// ENDPOINTS=http://a:1,b", "a:1,b:2379", ""),
        ("etcd:// ENDPOINTS=https://a:1 CACERT=ca CERT=c KEY=k", "a:1 VerifyFull ca=ca cert=c/k", ""),
        ("etcd:// ENDPOINTS=a:1 CACERT=ca", "a:1 VerifyFull ca=ca", ""),
        ("etcd:// ENDPOINTS=http://a:1 CACERT=ca", "a:1", ""),
        ("etcd://?sslmode=disable ENDPOINTS=a:1 CACERT=ca", "a:1", ""),
        ("etcd://?prefix=p/ ENDPOINTS=a:1 USER=me:hunter2", "a:1 login=me/hunter2 prefix=p/", ""),
        // A URL with hosts keeps working, whichever cluster the variables are for.
        ("etcd://localhost:1 ENDPOINTS=b,127.0.0.1:1 USER=me:hunter2", "localhost:1 login=me/hunter2", ""),
        ("etcds://a:1 ENDPOINTS=b:1 USER=me:hunter2 CACERT=FILE", "a:1 VerifyFull", "other members"),
        ("etcd://a:1 ENDPOINTS=unix://me:hunter2", "a:1", "other members"),
        ("etcd://a:1 CACERT=FILE CERT=FILE KEY=FILE", "a:1", "`ETCDCTL_CACERT` makes etcdctl use TLS"),
        ("etcd://a:1 ENDPOINTS=https://a:1", "a:1", "`ETCDCTL_ENDPOINTS` makes etcdctl use TLS"),
        ("etcd:// ENDPOINTS=a:1 INSECURE_TRANSPORT=false", "a:1", "makes etcdctl use TLS"),
        ("etcd://a:1 ENDPOINTS=http://a:1 CACERT=FILE", "a:1", ""),
        ("etcds://a:1 CACERT=FILE CERT=FILE KEY=FILE", "a:1 VerifyFull ca=FILE +system cert=FILE/FILE", ""),
        ("etcds://a:1?ca=ca&cert=c&key=k CACERT=FILE USER=me:hunter2", "a:1 VerifyFull ca=ca cert=c/k", ""),
        ("etcds://a:1 CACERT=missing", "a:1 VerifyFull", "`ETCDCTL_CACERT` is ignored"),
        ("etcds://a:1 CERT=FILE", "a:1 VerifyFull", "only one of"),
        // The environment's password obeys the variables beside it, unless the URL says otherwise.
        ("etcds://a:1 CACERT=ca USER=me:hunter2", "a:1 login=me/hunter2 VerifyFull ca=ca", ""),
        ("etcd://a:1?sslmode=disable CACERT=ca USER=me:hunter2", "a:1 login=me/hunter2", ""),
        ("etcd://me:pw@a:1 CACERT=ca USER=me:hunter2", "a:1 login=me/pw", "makes etcdctl use TLS"),
    ] {
        let config = parse(form).unwrap_or_else(|error| panic!("{form}: {error}"));
        assert_eq!(summary(&config), expected, "{form}");
        let warnings: String = config.warnings.iter().map(ToString::to_string).collect();
        assert!(
            warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
            "{form}: {warnings}"
        );
        assert!(!format!("{config:?}{warnings}").contains("hunter2"), "{form}");
    }
}

#[test]
fn refused_forms() {
    for (form, remedy) in [
        ("etcd:localhost", "write `etcd://a:2379,b:2379,c:2379`"),
        ("etcd://", "or set `ETCDCTL_ENDPOINTS`"),
        ("etcd:// ENDPOINTS=me:hunter2@a", "(variable: ETCDCTL_ENDPOINTS)"),
        ("etcd:// ENDPOINTS=unix://socket", "Unix sockets are not supported"),
        ("etcd://me:hunter2", "write `etcd://a:2379,b:2379,c:2379`"),
        ("etcd://a,,b", "write `etcd://a:2379,b:2379,c:2379`"),
        ("etcd://[::1", "write `etcd://a:2379,b:2379,c:2379`"),
        ("etcd://a:2379/myapp", "write `?prefix=myapp/`"),
        ("etcd://http://a,https://b", "use one of them for all"),
        ("etcds://http://a", "write `https://`"),
        ("etcd://me@a", "set `ETCDCTL_PASSWORD`"),
        ("etcd://me@a USER=root:hunter2", "set `ETCDCTL_PASSWORD`"),
        ("etcd://me@a ENDPOINTS=b PASSWORD=hunter2", "set `ETCDCTL_PASSWORD`"),
        ("etcd://a ENDPOINTS=https://a USER=me:hunter2", "write `etcds://`"),
        ("etcd://me@a CACERT=ca PASSWORD=hunter2", "write `etcds://`"),
        ("etcd:// ENDPOINTS=a INSECURE_TRANSPORT=false USER=me:hunter2", "write `etcds://`"),
        ("etcd://:hunter2@a", "no user"),
        ("etcd://me:hunter2@a?user=you", "remove one"),
        ("etcd://a?prefxi=a", "did you mean `prefix`?"),
        ("etcd://a?timeout=0s", "write `timeout=2s`"),
        ("etcds://a?cert=c", "`cert` and `key` go together"),
        ("etcds://a?sslmode=disable", "remove one"),
        ("etcd://a?sslmode=disable&insecure-skip-tls-verify=true", "remove one"),
        ("etcd://a?sslmode=prefer", "cannot negotiate TLS"),
    ] {
        let error = parse(form).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{form}");
        assert!(error.to_string().contains(remedy), "{form}: {error}");
        assert!(!format!("{error:?}").contains("hunter2"), "{form}: {error:?}");
    }
}
