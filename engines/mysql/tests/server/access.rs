//! Users, their rights and their passwords.

use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, Env, ErrorKind};
use leasehold_mysql::{Config, MySql, SCHEMA};
use leasehold_testkit::mariadb::MariaDb as Server;

use crate::support::*;

#[tokio::test]
async fn a_user_without_privileges_is_told_to_install_the_schema() {
    let server = Server::start().unwrap();
    server.run("CREATE USER guest").unwrap();
    let url = url_of(&server, "guest");
    insta::assert_snapshot!(mask_port(&server, &refused(&url).await));
    // Now the user can open the database, but still cannot create tables.
    server.run("CREATE TABLE other (x INT); GRANT SELECT ON other TO guest").unwrap();
    insta::assert_snapshot!(mask_port(&server, &refused(&url).await));
    server.run(&SCHEMA).unwrap();
    let grants = grants("guest");
    assert_eq!(grants.len(), 10);
    let (work, tables): (Vec<_>, Vec<_>) = grants.into_iter().partition(|grant| grant.contains("PROCEDURE"));
    server.run(&tables.join("\n")).unwrap();
    insta::assert_snapshot!(mask_port(&server, &refused(&url).await));
    server.run(&work.join("\n")).unwrap();
    let engine = open(&url).await;
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    engine.release(&key("m", 1)).await;
    token(&engine.look(&key("m", 2)).await);
}

/// A waiter must advance `leasehold_wait`. If it queued without doing so, the fast path would skip the check for a queue
/// and overtake it.
#[tokio::test]
async fn a_join_that_cannot_record_its_wait_is_denied() {
    let server = Server::start().unwrap();
    server.run(&format!("CREATE USER guest; {}", *SCHEMA)).unwrap();
    let mut grants = grants("guest");
    grants.retain(|grant| !grant.contains("leasehold_wait"));
    grants.push("GRANT SELECT ON leasehold_wait TO guest;".to_owned());
    server.run(&grants.join("\n")).unwrap();
    token(&open(&server.url()).await.join_one(claim("m", 1)).await);
    let engine = open(&url_of(&server, "guest")).await;
    let waits = Claim { at_least: SECOND, ..claim("m", 2) };
    for _ in 0..2 {
        assert_eq!(engine.try_join(&waits).await.unwrap_err().kind(), ErrorKind::Denied);
    }
}

#[tokio::test]
async fn wrong_passwords_are_refused_and_never_printed() {
    let server = Server::start().unwrap();
    server.run("CREATE USER guest IDENTIFIED BY 'ses@me'; GRANT ALL ON leasehold.* TO guest").unwrap();
    token(&open(&url_of(&server, "guest:ses%40me")).await.join_one(claim("m", 1)).await);
    for user in ["guest:wrong", "guest", "nobody"] {
        insta::assert_snapshot!(mask_port(&server, &refused(&url_of(&server, user)).await));
    }
    let unknown = server.url().replace("/leasehold", "/nowhere");
    insta::assert_snapshot!(mask_port(&server, &refused(&unknown).await));
    let error = try_open(&url_of(&server, "guest:wrong")).await.err().unwrap();
    assert!(!format!("{error:?}").contains("wrong"));
    let with_variable = async |user, password| {
        let url = EngineUrl::parse(&url_of(&server, user))?.with_variables([("MYSQL_PWD", password)]);
        MySql::open(Config::from_url(url)?, Env::system()).await
    };
    with_variable("guest", "ses@me").await.unwrap();
    let error = with_variable("guest", "wrong").await.unwrap_err();
    assert!(
        error.to_string().contains("using password: YES") && !format!("{error:?}").contains("wrong"),
        "{error:?}"
    );
    // An account without a password keeps working when the variable is meant for another one.
    with_variable("root", "ses@me").await.unwrap();
}

#[tokio::test]
async fn a_unix_socket_works_and_unavailable_tls_is_refused() {
    let server = Server::start().unwrap();
    let socket = server.folder().join("socket");
    let url = format!("mariadb://root@/leasehold?socket={}", socket.display());
    token(&open(&url).await.join_one(claim("m", 1)).await);
    insta::assert_snapshot!(mask_port(
        &server,
        &refused(&format!("{}?sslmode=verify-full", server.url())).await
    ));
}
