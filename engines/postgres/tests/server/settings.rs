//! Inherited settings do not change what the statements mean.

use leasehold_core::Engine;
use leasehold_testkit::postgres::{Pooler, Postgres as Server};

use crate::support::*;

const LEGACY_STRINGS: &str = "ALTER ROLE leasehold SET standard_conforming_strings = off";

#[tokio::test]
async fn backslash_escapes_do_not_hide_a_holder() {
    let server = Server::start().unwrap();
    let holder = open(&server.url()).await;
    server.sql(LEGACY_STRINGS).unwrap();
    let pooler = Pooler::before(&server).unwrap();
    for (name, url) in [("direct", server.url()), ("pooled", pooler.url())] {
        token(&holder.join_one(claim(name, 1)).await);
        let engine = open(&url).await;
        assert_eq!(engine.names(name, 10).await, [name]);
        assert_eq!(ahead(&engine.join_one(claim(name, 2)).await), 1);
    }
}

#[tokio::test]
async fn old_functions_never_run_with_backslash_escapes() {
    let server = Server::start().unwrap();
    server.sql(RELEASED).unwrap();
    let clerk = "CREATE USER clerk; ALTER ROLE clerk SET standard_conforming_strings = off;";
    server.sql(&format!("{clerk} {}", grants("clerk").concat())).unwrap();
    let engine = open(&server.url_of("clerk")).await;
    token(&engine.join_one(claim("m", 1)).await);
    assert_eq!(ahead(&engine.join_one(claim("m", 2)).await), 1);
    // A pooled session cannot pin the setting.
    server.sql(&format!("{LEGACY_STRINGS}; ALTER ROLE leasehold SET role = clerk")).unwrap();
    let pooler = Pooler::before(&server).unwrap();
    assert_says(&refused(&pooler.url()).await, "standard_conforming_strings");
}

#[tokio::test]
async fn locks_work_under_odd_settings() {
    let server = Server::builder().odd().start().unwrap();
    let (one, two) = (open(&server.url()).await, open(&server.url()).await);
    assert_eq!(one.info().warnings, [""; 0]);
    let name = "zürich\\'{\"a\",NULL}";
    token(&one.join_one(claim(name, 1)).await);
    assert_eq!(two.names("", 10).await, [name]);
    assert_eq!(ahead(&two.join_one(claim(name, 2)).await), 1);
    one.release(&key(name, 1)).await;
    token(&two.look(&key(name, 2)).await);
    hand_overs(&one, || ()).await;
}

#[tokio::test]
async fn the_server_notices_a_dead_link_within_a_minute() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let seconds = "current_setting('tcp_keepalives_idle')::int
        + current_setting('tcp_keepalives_interval')::int * current_setting('tcp_keepalives_count')::int";
    // Keepalives are not sent while a reply is unacknowledged.
    let unacknowledged = "current_setting('tcp_user_timeout')";
    before_each("INSERT", &server, &format!("RAISE 'after % s or % ms', {seconds}, {unacknowledged}"));
    let error = engine.join(&[claim("m", 1)]).await.remove(0).unwrap_err();
    assert_says(&error.to_string(), "after 60 s or 60000 ms");
}

#[tokio::test]
async fn pipelined_requests_report_why_their_session_ended() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    before_each("INSERT", &server, "PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60)");
    // Two statements on one connection: the queue of `m`, and the lock `n`.
    for answer in engine.join(&[claim("m", 1), claim("m", 2), claim("n", 3)]).await {
        assert_says(&answer.unwrap_err().to_string(), "terminating connection due to administrator command");
    }
}
