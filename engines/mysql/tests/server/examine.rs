//! `examine` on servers that are misconfigured on purpose.

use std::net::SocketAddr;

use leasehold_core::examine::Severity::{Unsafe, Warning};
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, Env, ErrorKind};
use leasehold_mysql::{SCHEMA, getlock};
use leasehold_testkit::findings::assert_finds;
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};
use mysql_async::prelude::Queryable;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::support::*;

async fn try_getlock(url: &str) -> leasehold_core::Result<getlock::GetLock> {
    let url = EngineUrl::parse(&url.replacen("mysql:", "mysql+getlock:", 1)).unwrap();
    getlock::GetLock::open(getlock::Config::from_url(url).unwrap(), Env::system()).await
}

async fn open_getlock(url: &str) -> getlock::GetLock {
    try_getlock(url).await.unwrap()
}

/// Starts a proxy that announces a connection id of its own, as a pooling proxy does.
async fn proxy_before(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serve = async move |mut client: TcpStream| {
        let mut server = TcpStream::connect(server).await?;
        let mut greeting = vec![0; server.read_u32_le().await? as usize];
        server.read_exact(&mut greeting).await?;
        let id = greeting.iter().position(|byte| *byte == 0).unwrap() + 1;
        greeting[id + 2] ^= 1;
        client.write_all(&[&(greeting.len() as u32).to_le_bytes(), &greeting[..]].concat()).await?;
        tokio::io::copy_bidirectional(&mut client, &mut server).await
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(async move { serve(client).await });
        }
    });
    address
}

#[tokio::test]
async fn each_misconfiguration_is_found_after_connecting() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.run(&format!("CREATE USER guest; {}", *SCHEMA)).unwrap();
    server.run(&grants("guest").join("\n")).unwrap();
    let url = format!("{}?timeout=60s&sslmode=disable", url_of(&server, "guest"));
    let engine = open(&url).await;
    assert_finds(&engine, &[]).await;
    let named = open_getlock(&url.replace("guest@", "root@")).await;
    assert_finds(&named, &[]).await;

    let proxy = proxy_before(server.addr()).await.to_string();
    let proxied =
        open_getlock(&url.replace("guest@", "root@").replace(&server.addr().to_string(), &proxy)).await;
    assert_finds(&proxied, &[("pooler", Warning, "a proxy is in between")]).await;

    server
        .run(
            "SET GLOBAL innodb_flush_log_at_trx_commit = 2, GLOBAL auto_increment_increment = 2;
             CREATE DATABASE staging; CREATE TABLE staging.distributed_locks (x INT); GRANT SELECT ON staging.* TO guest;
             REVOKE UPDATE, DELETE ON distributed_locks FROM guest; REVOKE INSERT ON leasehold_wait FROM guest;
             ALTER USER guest WITH MAX_USER_CONNECTIONS 5",
        )
        .unwrap();
    server.shift_clock(-3600.0).unwrap();
    let expected = [
        ("clock", Warning, "behind"),
        ("persistence", Unsafe, "`innodb_flush_log_at_trx_commit` is 2"),
        ("replication", Warning, "`auto_increment_increment`"),
        ("lock-space", Warning, "another set in `staging`"),
        (
            "rights",
            Warning,
            "lacks UPDATE on `distributed_locks`, DELETE on `distributed_locks`, INSERT on `leasehold_wait`,",
        ),
        ("limits", Warning, "of the 5 connections that `max_user_connections`"),
    ];
    // A session learns its account's limit when it logs in.
    assert_finds(&open(&url).await, &expected).await;
    assert_finds(&named, &expected[..1]).await;
}

#[tokio::test]
async fn both_engines_refuse_a_read_only_server_and_a_list_skips_it() {
    let (reader, writer) = (Server::start().unwrap(), Server::start().unwrap());
    let both = format!("{}?timeout=60s", writer.url().replace('@', &format!("@{},", reader.addr())));
    for (id, change) in [
        (1, "SET GLOBAL read_only = ON"),
        (2, "SET GLOBAL read_only = OFF; SET GLOBAL TRANSACTION READ ONLY"),
    ] {
        reader.run(change).unwrap();
        for error in
            [try_open(&reader.url()).await.unwrap_err(), try_getlock(&reader.url()).await.unwrap_err()]
        {
            assert!(error.is_transient() && error.to_string().contains("refused as: read-only"), "{error}");
        }
        token(&open(&both).await.join_one(claim(&format!("m{id}"), id)).await);
    }
    assert_eq!(writer.run("SELECT COUNT(*) FROM distributed_locks").unwrap(), "2");
}

#[tokio::test]
async fn an_expired_password_and_a_locked_account_are_denied_with_a_remedy() {
    let server = Server::start().unwrap();
    for (user, state, remedy) in
        [("old", "PASSWORD EXPIRE", "set a new one"), ("gone", "ACCOUNT LOCK", "ACCOUNT UNLOCK")]
    {
        server
            .run(&format!(
                "CREATE USER {user} IDENTIFIED BY 'pw' {state}; GRANT ALL ON leasehold.* TO {user}"
            ))
            .unwrap();
        let url = url_of(&server, &format!("{user}:pw"));
        for error in [try_open(&url).await.unwrap_err(), try_getlock(&url).await.unwrap_err()] {
            assert!(error.kind() == ErrorKind::Denied && error.to_string().contains(remedy), "{error:?}");
        }
    }
}

#[tokio::test]
#[ignore = "long: commits 100,000 transactions"]
async fn an_old_snapshot_that_blocks_purging_is_found() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    let (mut reader, mut writer) = (connect(&server).await, connect(&server).await);
    writer.query_drop("CREATE TABLE counter (n INT); INSERT INTO counter VALUES (0)").await.unwrap();
    reader.query_drop("START TRANSACTION WITH CONSISTENT SNAPSHOT").await.unwrap();
    let churn = "SET GLOBAL innodb_flush_log_at_trx_commit = 0;
                 FOR i IN 1..100000 DO UPDATE counter SET n = i; END FOR;
                 SET GLOBAL innodb_flush_log_at_trx_commit = 1";
    writer.query_drop(churn).await.unwrap();
    assert_finds(&engine, &[("compaction", Warning, "innodb_trx")]).await;
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn on_mysql_examine_names_the_grants_that_it_lacks() {
    let server = Server::builder().flavour(Flavour::MySql).start().unwrap();
    assert_finds(&open(&format!("{}?timeout=60s", server.url())).await, &[]).await;
    server.run("CREATE USER guest; GRANT ALL ON leasehold.* TO guest").unwrap();
    let findings = open(&format!("{}?timeout=60s", url_of(&server, "guest"))).await.examine().await.unwrap();
    assert!(findings.iter().all(|finding| finding.warning().is_none()), "{findings:#?}");
    assert!(
        findings.iter().any(|finding| finding.remedy.as_deref() == Some("grant PROCESS")),
        "{findings:#?}"
    );
}
