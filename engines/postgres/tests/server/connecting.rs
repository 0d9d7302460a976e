//! Connection settings on real servers, for both engines: TLS and its fallbacks, sockets and password sources.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicU32, Ordering};

use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, Env, ErrorKind, Result};
use leasehold_postgres::advisory::{self, Advisory};
use leasehold_postgres::{Config, Postgres};
use leasehold_testkit::postgres::Postgres as Server;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use crate::support::*;

type Variables<'a> = &'a [(&'a str, &'a str)];

/// A URL whose connections have an application name of their own, and that name.
fn named(url: &str, variables: Variables<'_>) -> (EngineUrl, String) {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let name = format!("client{}", NEXT.fetch_add(1, Ordering::Relaxed));
    let variables = variables.iter().copied().chain([("PGAPPNAME", name.as_str())]);
    (EngineUrl::parse(url).unwrap().with_variables(variables), name.clone())
}

/// The server's view of its connections. One session is much faster than psql for each case.
struct Observer(tokio_postgres::Client);

impl Observer {
    async fn of(server: &Server) -> Self {
        let mut config = tokio_postgres::Config::new();
        config.host_path(server.folder()).port(server.port()).user("leasehold").dbname("postgres");
        let (client, connection) = config.connect(tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        Self(client)
    }

    /// How many connections of this name are encrypted, and how many are not.
    async fn count(&self, name: &str) -> (i64, i64) {
        let count = "SELECT count(*) FILTER (WHERE ssl), count(*) FILTER (WHERE NOT ssl)
                       FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = $1";
        let row = self.0.query_one(count, &[&name]).await.unwrap();
        (row.get(0), row.get(1))
    }

    /// Opens an engine, and returns whether its connection is encrypted.
    async fn encrypts(&self, url: &str, variables: Variables<'_>) -> Result<bool> {
        let (parsed, name) = named(url, variables);
        let _engine = Postgres::open(Config::from_url(parsed)?, Env::system()).await?;
        match self.count(&name).await {
            (1, 0) => Ok(true),
            (0, 1) => Ok(false),
            mixed => panic!("{url} has {mixed:?} encrypted and plain connections"),
        }
    }

    /// Checks each case: a URL, its environment variables, and the expected result. That is either whether the connection is
    /// encrypted, or a part of the error message.
    async fn check(&self, cases: &[(String, Variables<'_>, Result<bool, &str>)]) {
        for (url, variables, expected) in cases {
            match (self.encrypts(url, variables).await, expected) {
                (Ok(encrypts), Ok(expected)) => assert_eq!(encrypts, *expected, "{url} {variables:?}"),
                (Err(error), Err(words)) => assert_says(&error.to_string(), words),
                (found, _) => panic!("{url} {variables:?} gave {found:?}, not {expected:?}"),
            }
        }
    }
}

const BOTH_REMEDIES: &str = "`sslrootcert=FILE`, or encrypt without verifying with `sslmode=no-verify`";

#[tokio::test]
async fn modes_fallbacks_sockets_and_passwords() {
    let access = [
        "hostnossl all tls_only all reject",
        "hostssl all plain_only all reject",
        "hostssl all trusted_in_plain all scram-sha-256",
        "host all secret all scram-sha-256",
        "hostssl all client all cert",
        "hostnossl all client all reject",
    ];
    let server =
        access.iter().fold(Server::builder().tls(), |builder, line| builder.access(line)).start().unwrap();
    let users = ["tls_only", "plain_only", "trusted_in_plain", "client", "secret PASSWORD 'sesame'"];
    server.sql(&users.map(|user| format!("CREATE USER {user} SUPERUSER;")).concat()).unwrap();
    let certificates = server.certificates().unwrap();
    let (ca, (cert, key)) = (certificates.authority(), certificates.client());
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join(".postgresql")).unwrap();
    for (from, to) in [(&ca, "root.crt"), (&cert, "postgresql.crt"), (&key, "postgresql.key")] {
        fs::copy(from, directory.path().join(".postgresql").join(to)).unwrap();
    }
    let (port, passfile) = (server.port(), directory.path().join(".pgpass"));
    fs::write(&passfile, format!("*:1:*:*:wrong\n127.0.0.1:{port}:postgres:secret:sesame")).unwrap();
    fs::set_permissions(&passfile, PermissionsExt::from_mode(0o600)).unwrap();
    let public = directory.path().join("public");
    fs::copy(&passfile, &public).unwrap();
    fs::set_permissions(&public, PermissionsExt::from_mode(0o644)).unwrap();
    let [ca, cert, key, public, home, socket] =
        [&*ca, &cert, &key, &public, directory.path(), server.folder()].map(|path| path.to_str().unwrap());
    let url = |user: &str, options: &str| format!("postgres://{user}@{}/postgres?{options}", server.addr());
    let other_name = |mode: &str| {
        format!(
            "postgres://leasehold@db.invalid:{port}/postgres?hostaddr=127.0.0.1&sslrootcert={ca}&sslmode={mode}"
        )
    };
    let cases: &[(_, Variables<'_>, _)] = &[
        (url("leasehold", ""), &[], Ok(true)),
        (url("leasehold", "sslmode=disable"), &[], Ok(false)),
        (url("leasehold", "sslmode=allow"), &[], Ok(false)),
        (url("tls_only", "sslmode=allow"), &[], Ok(true)),
        (url("plain_only", ""), &[], Ok(false)),
        (url("trusted_in_plain", ""), &[], Ok(false)),
        (url("plain_only", "sslmode=no-verify"), &[], Err("pg_hba.conf rejects")),
        (url("leasehold", "sslmode=require"), &[], Err(BOTH_REMEDIES)),
        (url("leasehold", "sslmode=verify-full"), &[("HOME", home)], Ok(true)),
        (url("leasehold", "sslmode=require&ca=/nonexistent"), &[], Err("/nonexistent")),
        (url("leasehold", &format!("sslmode=require&ca={cert}")), &[], Err("the CA file holds neither")),
        (url("leasehold", ""), &[("PGSSLMODE", "verify-full")], Err(BOTH_REMEDIES)),
        (other_name("verify-ca"), &[], Ok(true)),
        (other_name("verify-full"), &[], Err("skip the name with `sslmode=verify-ca`")),
        (url("client", &format!("sslrootcert={ca}&sslcert={cert}&sslkey={key}")), &[], Ok(true)),
        (url("client", ""), &[("HOME", home)], Ok(true)),
        (url("secret", "channel_binding=require"), &[("PGPASSWORD", "sesame")], Ok(true)),
        (url("leasehold", "channel_binding=require"), &[], Err("needs TLS and `scram-sha-256`")),
        (url("secret", ""), &[("HOME", home)], Ok(true)),
        (url("secret", ""), &[("PGPASSFILE", public)], Err("chmod 600")),
        (format!("postgres://leasehold@/postgres?host={socket}&port={port}&sslmode=require"), &[], Ok(false)),
    ];
    let observer = Observer::of(&server).await;
    observer.check(cases).await;

    // Both engines apply the same settings.
    let (parsed, name) = named(&url("secret", "sslmode=no-verify"), &[("HOME", home)]);
    let table = Postgres::open(Config::from_url(parsed.clone()).unwrap(), Env::system()).await.unwrap();
    let advisory = Advisory::open(advisory::Config::from_url(parsed).unwrap(), Env::system()).await.unwrap();
    for info in [table.info(), advisory.info()] {
        assert_says(&info.warnings.concat(), "certificate is not verified");
    }
    token(&table.join_one(claim("m", 1)).await);
    assert_eq!(observer.count(&name).await, (2, 0));
}

#[tokio::test]
async fn a_self_signed_certificate_works_when_it_is_named() {
    let server = Server::builder().self_signed().start().unwrap();
    let certificate = server.certificates().unwrap().authority();
    let url = |options: &str| {
        format!("postgres://leasehold@localhost:{}/postgres?hostaddr=127.0.0.1&{options}", server.port())
    };
    let cases: &[(_, Variables<'_>, _)] = &[
        (url("sslmode=require"), &[], Err(BOTH_REMEDIES)),
        (url(&format!("sslmode=require&sslrootcert={}", certificate.display())), &[], Ok(true)),
        (url(""), &[("PGSSLMODE", "require")], Ok(true)),
    ];
    Observer::of(&server).await.check(cases).await;
}

#[tokio::test]
async fn failed_handshakes_fall_back_and_search_paths_select_tables() {
    // rustls with `ring` has no key exchange on this curve.
    let server = Server::builder().tls().option("ssl_ecdh_curve", "secp521r1").start().unwrap();
    server.sql("CREATE SCHEMA one; CREATE SCHEMA two").unwrap();
    let url = |options: &str| format!("postgres://leasehold@{}/postgres?{options}", server.addr());
    let cases: &[(_, Variables<'_>, _)] = &[
        (url("options=-c%20search_path%3Done"), &[("PGOPTIONS", "-c search_path=public")], Ok(false)),
        (url("currentSchema=missing,TWO"), &[], Ok(false)),
        (url("sslmode=no-verify"), &[], Err("TLS handshake")),
    ];
    Observer::of(&server).await.check(cases).await;
    let schemas = "SELECT schemaname FROM pg_tables WHERE tablename = 'distributed_locks' ORDER BY 1";
    assert_eq!(server.sql(schemas).unwrap(), "one\ntwo");
}

#[tokio::test]
async fn direct_negotiation_starts_with_a_handshake_naming_the_protocol() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!(
        "postgres://me@{}/db?sslmode=no-verify&sslnegotiation=direct&timeout=60s",
        listener.local_addr().unwrap()
    );
    let first_record = async {
        let (mut client, _) = listener.accept().await.unwrap();
        let (kind, _version) = (client.read_u8().await.unwrap(), client.read_u16().await.unwrap());
        assert_eq!(kind, 22, "a handshake record");
        let mut hello = vec![0; client.read_u16().await.unwrap().into()];
        client.read_exact(&mut hello).await.unwrap();
        hello
    };
    let (opened, hello) = tokio::join!(try_open(&url), first_record);
    assert!(hello.windows(10).any(|bytes| bytes == b"postgresql"));
    assert_eq!(opened.unwrap_err().kind(), ErrorKind::Unavailable);
}
