//! The TLS modes, against servers with several kinds of certificate.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use leasehold_core::tls::Tls;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, Engine, Env, ErrorKind, Query, Standing, warnings};
use leasehold_mysql::getlock::{self, GetLock};
use leasehold_mysql::{Config, MySql};
use leasehold_testkit::mariadb::MariaDb as Server;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use crate::support::*;

/// Creates a user that can log in only over TLS.
const SECURE_USER: &str = "CREATE USER secure IDENTIFIED BY 'sesame' REQUIRE SSL; GRANT ALL ON *.* TO secure";

fn secure_url(server: &Server, options: &str) -> String {
    format!("mysql://secure:sesame@{}/leasehold?{options}", server.addr())
}

async fn open_getlock(url: &str) -> leasehold_core::Result<GetLock> {
    GetLock::open(getlock::Config::from_url(EngineUrl::parse(url)?)?, Env::system()).await
}

#[tokio::test]
async fn modes_with_a_private_ca() {
    const CHILD_URL: &str = "LEASEHOLD_TEST_TLS_URL";
    if let Ok(url) = std::env::var(CHILD_URL) {
        return drop(open(&url).await);
    }
    let server = Server::builder().tls().start().unwrap();
    server.run(SECURE_USER).unwrap();
    let ca = server.folder().join("ca.pem").display().to_string();
    for options in ["", "sslmode=allow", &format!("ssl-ca={ca}"), &format!("sslmode=prefer&ca={ca}")] {
        assert_eq!(open(&secure_url(&server, options)).await.info().warnings, [""; 0], "{options}");
    }
    token(&open_getlock(&secure_url(&server, "")).await.unwrap().join_one(claim("m", 1)).await);
    let unverified = secure_url(&server, "sslmode=no-verify");
    assert!(open(&unverified).await.info().warnings[0].contains("not verified"));
    assert!(open_getlock(&unverified).await.unwrap().info().warnings[0].contains("not verified"));
    assert_eq!(
        try_open(&secure_url(&server, "sslmode=disable")).await.unwrap_err().kind(),
        ErrorKind::Denied
    );
    let required = secure_url(&server, "ssl-mode=REQUIRED");
    let message = refused(&required).await;
    assert!(message.contains("`ca=FILE`") && message.contains("`sslmode=no-verify`"), "{message}");
    assert!(refused(&format!("{required}&ca=/nonexistent")).await.contains("/nonexistent"));
    // `SSL_CERT_FILE` applies to a whole process, so a child process runs this test with it set.
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "tls::modes_with_a_private_ca"])
        .envs([(CHILD_URL, &required), ("SSL_CERT_FILE", &ca)])
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&child.stdout).contains("1 passed"), "{child:?}");
}

#[tokio::test]
async fn a_dropped_engine_closes_its_encrypted_connection() {
    let server = Server::builder().tls().start().unwrap();
    server.run(SECURE_USER).unwrap();
    let url = secure_url(&server, "");
    let (table, getlock) = (open(&url).await, open_getlock(&url).await.unwrap());
    for id in 1..20 {
        token(&table.join_one(claim(&id.to_string(), id)).await);
        token(&getlock.join_one(claim(&id.to_string(), id)).await);
    }
    drop((table, getlock));
    let sessions = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'secure'";
    leasehold_testkit::events::until("the sessions end", async || server.run(sessions).unwrap() == "0").await;
}

#[tokio::test]
async fn a_renewed_certificate_is_used_and_all_certificates_are_examined() {
    let (server, directory) = (Server::builder().tls().start().unwrap(), tempfile::tempdir().unwrap());
    server.run(SECURE_USER).unwrap();
    let [cert, key] = ["cert", "key"].map(|name| directory.path().join(name).display().to_string());
    let require = |subject: &str| {
        fs::copy(server.folder().join(format!("{subject}.pem")), &cert).unwrap();
        fs::copy(server.folder().join(format!("{subject}.key")), &key).unwrap();
        server.run(&format!("ALTER USER secure REQUIRE SUBJECT '/CN={subject}'")).unwrap();
    };
    require("server");
    let url = secure_url(&server, &format!("ca={}/ca.pem&cert={cert}&key={key}", server.folder().display()));
    let (engine, findings) = warnings::examine(open(&url)).await;
    for name in ["the client certificate", "the certificate of the server", "the CA certificate"] {
        assert!(findings.iter().any(|found| found.message.starts_with(name)), "{name}: {findings:?}");
    }
    require("client");
    // `inspect` opens a second connection.
    assert!(engine.inspect(Query::exactly(&claim("m", 1).name), None).await.unwrap().queues.is_empty());
}

#[tokio::test]
async fn a_self_signed_ca_certificate_is_verified() {
    let directory = tempfile::tempdir().unwrap();
    let [own, other] = ["own", "other"].map(|name| {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let (key, file) = (KeyPair::generate().unwrap(), directory.path().join(name).display().to_string());
        fs::write(&file, params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(format!("{file}.key"), key.serialize_pem()).unwrap();
        file
    });
    let server =
        Server::builder().option("ssl-cert", &own).option("ssl-key", &format!("{own}.key")).start().unwrap();
    server.run(SECURE_USER).unwrap();
    let by_address = |mode, ca| secure_url(&server, &format!("sslmode={mode}&ca={ca}"));
    let engine = open(&by_address("verify-full", &own).replace("127.0.0.1", "localhost")).await;
    // Exercise the tunnel with a request that spans many TLS records, and with a second connection.
    let claims: Vec<_> = (1..=256).map(|id| claim(&format!("{id:0200}"), id)).collect();
    for held in engine.join(&claims).await {
        token(&held.unwrap());
    }
    assert_eq!(engine.inspect(Query::exactly(&claims[0].name), None).await.unwrap().queues.len(), 1);
    let sessions = open_getlock(&by_address("verify-ca", &own)).await.unwrap();
    token(&sessions.join_one(claim("m", 1)).await);
    assert!(refused(&by_address("verify-full", &own)).await.contains("not valid for name"));
    assert!(refused(&by_address("verify-ca", &other)).await.contains("invalid peer certificate"));
    let wrong = try_open(&by_address("verify-ca", &own).replace("sesame", "wrong")).await.unwrap_err();
    assert_eq!(wrong.kind(), ErrorKind::Denied, "{wrong}");
    // The end of a connection passes through the relay in both directions.
    server.run(&format!("KILL {}", server.run("SELECT IS_USED_LOCK('m')").unwrap())).unwrap();
    let mut ttl = 3600 * SECOND;
    until("the loss is noticed", async || {
        ttl += SECOND;
        matches!(sessions.try_refresh(&key("m", 1), ttl).await, Ok(Standing::Gone))
    })
    .await;
    let reason = sessions.gone_reason(&key("m", 1)).unwrap().to_string();
    assert!(reason.contains("`KILL`") || reason.contains("killed"), "{reason}");
    token(&ask(async || sessions.try_join(Claim { ttl, ..claim("n", 2) }).await).await);
    drop(sessions);
    until_query(&server, "SELECT IS_USED_LOCK('n')", "NULL").await;
}

/// A proxy that announces TLS, and answers each handshake with a fatal alert. It counts the handshakes.
fn broken_tls_before(server: SocketAddr) -> (SocketAddr, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, handshakes) = (listener.local_addr().unwrap(), Arc::new(AtomicU32::new(0)));
    let counter = handshakes.clone();
    let serve = move |mut client: TcpStream| -> io::Result<()> {
        let mut server = TcpStream::connect(server)?;
        let mut greeting = crate::proxy::packet(&mut server)?;
        let version_end = 4 + greeting[4..].iter().position(|byte| *byte == 0).unwrap();
        greeting[version_end + 15] |= 0x08;
        client.write_all(&greeting)?;
        let login = crate::proxy::packet(&mut client)?;
        if login[5] & 0x08 != 0 {
            counter.fetch_add(1, Ordering::SeqCst);
            client.write_all(&[21, 3, 3, 0, 2, 2, 40])?;
            return client.read_to_end(&mut Vec::new()).map(drop);
        }
        server.write_all(&login)?;
        crate::proxy::forward(&server, &client)?;
        io::copy(&mut client, &mut server)?;
        server.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(client));
        }
    });
    (address, handshakes)
}

#[tokio::test]
async fn a_failed_handshake_falls_back_to_plain_text_only_by_default() {
    let server = Server::start().unwrap();
    let (proxy, handshakes) = broken_tls_before(server.addr());
    let url = format!("mysql://root@{proxy}/leasehold");
    let engine = open(&url).await;
    assert!(engine.info().warnings[0].contains("not encrypted"), "{:?}", engine.info().warnings);
    let held = claim("m", 1);
    token(&engine.join_one(&held).await);
    // `inspect` opens a second connection, which does not try TLS again.
    assert_eq!(engine.inspect(Query::exactly(&held.name), None).await.unwrap().queues.len(), 1);
    assert_eq!(handshakes.load(Ordering::SeqCst), 1);
    assert!(refused(&format!("{url}?sslmode=no-verify")).await.contains("HandshakeFailure"));
    assert!(refused(&url.replace("root@", "root:wrong@")).await.contains("TLS was tried first"));
}

/// A URL without a password, for a user whose `~/.my.cnf` has this text.
fn with_option_file(url: &str, home: &Path, text: &str) -> EngineUrl {
    fs::write(home.join(".my.cnf"), text).unwrap();
    EngineUrl::parse(url).unwrap().with_variables([("HOME", home.to_str().unwrap())])
}

#[test]
fn the_option_file_sets_the_tls_of_its_own_password() {
    let home = tempfile::tempdir().unwrap();
    let included = home.path().join("tls.cnf");
    fs::write(&included, "[client-server]\nssl-mode=REQUIRED").unwrap();
    for (settings, options, expected) in [
        ("ssl-mode=REQUIRED", "", "NoVerify"),
        ("ssl-mode=verify_ca\nssl-ca=/ca", "", "VerifyCa /ca"),
        ("ssl_mode=VERIFY_IDENTITY\nssl-ca=/ca\nssl-cert=/c\nssl-key=/k", "", "VerifyFull /ca /c"),
        ("ssl-mode=VERIFY_IDENT", "", "VerifyFull"),
        ("ssl-ca=/ca", "", "VerifyCa /ca"),
        ("ssl", "", "NoVerify"),
        ("[client-mariadb]\nssl-verify-server-cert", "", "VerifyFull"),
        ("loose-ssl-mode=PREFERRED\nloose-ssl-verify-server-cert=1", "", "VerifyFull"),
        ("ssl-mode=REQUIRED\n[mysql]\nssl-mode=DISABLED", "", "NoVerify"),
        (&format!("!include {}", included.display()), "", "NoVerify"),
        // The file demands nothing, or the password is not the file's.
        ("ssl-mode=PREFERRED\nssl-ca=/ca", "", ""),
        ("ssl-ca=/ca\nskip-ssl", "", ""),
        ("ssl-verify-server-cert=off\n[mysqld]\nssl-ca=/ca", "", ""),
        ("ssl\nuser=other", "", ""),
        ("ssl", "password=own", ""),
        // The URL says otherwise.
        ("ssl-verify-server-cert\nssl-ca=/ca", "sslmode=disable", "Disable"),
        ("ssl-verify-server-cert\nssl-ca=/ca", "sslmode=prefer", "Prefer"),
        ("ssl-verify-server-cert\nssl-ca=/ca", "socket=/s", ""),
        ("ssl-ca=/ca", "sslmode=verify-full", "VerifyFull /ca"),
        ("ssl-ca=/ca", "ca=/own", "VerifyFull /own"),
        ("ssl-ca=/ca", "sslrootcert=system", "VerifyFull"),
        ("ssl-ca=/ca\nssl-crl=/crl", "sslmode=verify-full", "VerifyFull /ca"),
        // The engine cannot enforce these.
        ("ssl-ca=/ca\nssl-crl=/crl", "", "refused `ssl-crl`"),
        ("ssl-capath=/cas", "", "refused `ssl-capath`"),
        ("ssl-fp=ab:cd", "", "refused `ssl-fp`"),
        ("ssl\nssl-cipher=AES256-SHA", "", "refused `ssl-cipher`"),
        ("ssl\ntls-version=TLSv1.3", "", "refused `tls-version`"),
    ] {
        let text = format!("[client]\npassword=sesame\n{settings}");
        let url = with_option_file(&format!("mysql://u@localhost/app?{options}"), home.path(), &text);
        let found = match Config::from_url(url) {
            Ok(Config { sslmode, tls, .. }) => {
                let Tls { ca, identity } = tls.unwrap_or_default();
                let files = ca.into_iter().chain(identity.map(|(cert, _)| cert));
                let mode = sslmode.map(|mode| format!("{mode:?}")).unwrap_or_default();
                files.fold(mode, |text, file| format!("{text} {}", file.display()))
            }
            Err(error) => format!("refused `{}`", error.to_string().split('`').nth(1).unwrap()),
        };
        assert_eq!(found, expected, "{settings} with {options}");
    }
}

#[tokio::test]
async fn both_engines_send_the_option_files_password_only_with_its_tls() {
    let home = tempfile::tempdir().unwrap();
    let open = async |server: &Server, settings: &str| {
        let text = format!("[client]\npassword=sesame\n{settings}");
        let url = with_option_file(&format!("mysql://app@{}/leasehold", server.addr()), home.path(), &text);
        let tables = MySql::open(Config::from_url(url.clone()).unwrap(), Env::system()).await;
        let sessions = GetLock::open(getlock::Config::from_url(url).unwrap(), Env::system()).await;
        [
            tables.map(|engine| engine.info().warnings.clone()),
            sessions.map(|engine| engine.info().warnings.clone()),
        ]
    };
    let (plain, secure) = (Server::start().unwrap(), Server::builder().tls().start().unwrap());
    for server in [&plain, &secure] {
        server.run("GRANT ALL ON *.* TO app IDENTIFIED BY 'sesame'").unwrap();
    }
    let verified = format!("ssl-verify-server-cert\nssl-ca={}/ca.pem", secure.folder().display());
    for (server, settings) in [(&plain, "ssl"), (&plain, &verified), (&secure, "ssl-mode=VERIFY_IDENTITY")] {
        for opened in open(server, settings).await {
            let message = opened.expect_err(settings).to_string();
            assert!(message.contains("from ~/.my.cnf"), "{message}");
        }
    }
    for (server, settings) in [(&plain, ""), (&secure, "ssl-mode=REQUIRED"), (&secure, &verified)] {
        for opened in open(server, settings).await {
            assert_eq!(opened.expect(settings), [""; 0]);
        }
    }
}

#[tokio::test]
async fn the_option_files_client_certificate_is_used_or_named() {
    let (server, home) = (Server::builder().tls().start().unwrap(), tempfile::tempdir().unwrap());
    server.run("GRANT ALL ON *.* TO app IDENTIFIED BY 'sesame' REQUIRE X509").unwrap();
    let client = server.folder().join("client");
    let text = format!("[client]\npassword=sesame\nssl-cert={0}.pem\nssl-key={0}.key", client.display());
    let open = async |options: &str| {
        let url = format!("mysql://app@{}/leasehold?{options}", server.addr());
        MySql::open(Config::from_url(with_option_file(&url, home.path(), &text)).unwrap(), Env::system())
            .await
    };
    assert_eq!(open("").await.unwrap().info().warnings, [""; 0]);
    let refusal = open("sslmode=no-verify").await.unwrap_err().to_string();
    assert!(refusal.contains("`ssl-cert`"), "{refusal}");
}

#[tokio::test]
async fn a_rotated_password_is_not_sent_without_the_tls_that_came_with_it() {
    let (server, home) = (Server::start().unwrap(), tempfile::tempdir().unwrap());
    server.run("GRANT ALL ON *.* TO app IDENTIFIED BY 'first'").unwrap();
    let url = format!("mysql://app@{}/leasehold", server.addr());
    let config = Config::from_url(with_option_file(&url, home.path(), "[client]\npassword=first")).unwrap();
    let engine = MySql::open(config, Env::system()).await.unwrap();
    let inspect = async || engine.inspect(Query::exactly(&claim("m", 1).name), None).await;

    // `inspect` opens a second connection, with the password that worked last.
    with_option_file(&url, home.path(), "[client]\npassword=second\nssl");
    inspect().await.unwrap();
    server.run("ALTER USER app IDENTIFIED BY 'second'; KILL USER app").unwrap();
    until("the login fails", async || inspect().await.is_err_and(|error| error.kind() == ErrorKind::Denied))
        .await;
}
