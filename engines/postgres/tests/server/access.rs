//! Users, their privileges and passwords.

use leasehold_postgres::SCHEMA;
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

fn redact_port(server: &Server, message: &str) -> String {
    message.replace(&server.port().to_string(), "PORT")
}

#[tokio::test]
async fn missing_privileges_give_an_error_that_names_the_script() {
    let server = Server::start().unwrap();
    server.sql("CREATE ROLE guest LOGIN").unwrap();
    let url = server.url_of("guest");
    insta::assert_snapshot!(redact_port(&server, &refused(&url).await));
    server.sql(SCHEMA).unwrap();
    insta::assert_snapshot!(redact_port(&server, &refused(&url).await));
    let grants = grants("guest");
    assert_eq!(grants.len(), 3);
    server.sql(&grants.join("\n")).unwrap();
    let engine = open(&url).await;
    token(&engine.join_one(claim("m", 1)).await);
    engine.release(&key("m", 1)).await;
}

#[tokio::test]
async fn passwords_are_required_and_never_shown() {
    let server = Server::builder().access("host all guest all scram-sha-256").start().unwrap();
    server.sql("CREATE ROLE guest LOGIN SUPERUSER PASSWORD 'sesame'").unwrap();
    token(&open(&server.url_of("guest:sesame")).await.join_one(claim("m", 1)).await);
    for user in ["guest:wrong", "guest", "nobody"] {
        insta::assert_snapshot!(redact_port(&server, &refused(&server.url_of(user)).await));
    }
    // The server has no TLS, so no fallback repeats a failed login.
    assert_eq!(server.log().matches("password authentication failed").count(), 1);
    assert_says(&refused(&format!("{}?sslmode=no-verify", server.url())).await, "does not support TLS");
    let unknown = server.url().replace("/postgres", "/nowhere");
    insta::assert_snapshot!(redact_port(&server, &refused(&unknown).await));
    let error = try_open(&server.url_of("guest:wrong")).await.err().unwrap();
    assert!(!format!("{error:?}").contains("wrong"));
}
