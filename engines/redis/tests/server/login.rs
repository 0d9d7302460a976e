//! Passwords from the URL and from the environment.

use std::collections::BTreeMap;

use leasehold_core::url::EngineUrl;
use leasehold_core::{Env, ErrorKind, Result};
use leasehold_redis::{Config, Redis};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

async fn open_with(url: &str, variables: &[(&str, &str)]) -> Result<Redis> {
    let url = EngineUrl::parse(url)?.with_variables(variables.iter().copied());
    Redis::open(Config::from_url(url)?, Env::system()).await
}

/// The user of each engine's connection, oldest first. The engines' connections are the subscribed ones. They are
/// sorted by id, because the server rotates its list of clients.
fn users(server: &Server) -> Vec<String> {
    let id_and_user = |client: &str| {
        let of = |key| client.split(' ').find_map(|fact| fact.strip_prefix(key)).unwrap();
        (of("id=").parse().unwrap(), of("user=").to_owned())
    };
    let by_id: BTreeMap<u64, String> =
        server.ask("CLIENT LIST TYPE pubsub").text().lines().map(id_and_user).collect();
    by_id.into_values().collect()
}

#[tokio::test]
async fn passwords_from_the_environment_or_without_a_user_are_accepted() {
    let server = Server::builder()
        .user("default", "on >hunter2 ~* &* +@all")
        .user("me", "on >hunter3 ~* &* +@all")
        .start()
        .unwrap();
    let (at, socket) = (server.addr(), server.socket().display().to_string());
    let mut engines = Vec::new();
    for (url, variable, user) in [
        (format!("redis://{at}"), ("REDISCLI_AUTH", "hunter2"), "default"),
        (format!("redis://{at}"), ("VALKEYCLI_AUTH", "hunter2"), "default"),
        (format!("redis://me@{at}"), ("REDISCLI_AUTH", "hunter3"), "me"),
        (format!("redis+unix:{socket}?user=me"), ("REDISCLI_AUTH", "hunter3"), "me"),
        (format!("redis://hunter2@{at}"), ("REDISCLI_AUTH", ""), "default"),
        (format!("redis://hunter2@{at}"), ("REDISCLI_AUTH", "for another server"), "default"),
        (format!("redis://me:hunter3@{at}"), ("REDISCLI_AUTH", "for another server"), "me"),
        (format!("redis://{at}?username=me&password=hunter3"), ("REDISCLI_AUTH", "hunter2"), "me"),
    ] {
        let engine = open_with(&url, &[variable]).await.expect(&url);
        assert_eq!(users(&server)[engines.len()..], [user], "{url}");
        assert!(!format!("{engine:?}").contains("hunter"), "{engine:?}");
        engines.push(engine);
    }
    server.ask("CLIENT KILL TYPE pubsub");
    until("every engine has logged in again", async || users(&server).len() == engines.len()).await;
}

#[tokio::test]
async fn no_password_is_sent_unless_the_server_demands_one() {
    let server = Server::builder().user("me", "on >hunter3 ~* &* +@all").start().unwrap();
    let at = server.addr();
    let variable = [("REDISCLI_AUTH", "hunter3")];
    let _plain = open_with(&format!("redis://{at}"), &variable).await.unwrap();
    let _named = open_with(&format!("redis://me@{at}"), &variable).await.unwrap();
    assert!(server.ask("ACL LOG").list().is_empty());
    let _demanded = open_with(&format!("redis://me:@{at}"), &variable).await.unwrap();
    assert_eq!(users(&server), ["default", "default", "me"]);
}

#[tokio::test]
async fn a_rejection_names_the_source_but_not_the_password() {
    let server = Server::builder().password("hunter2").start().unwrap();
    let at = server.addr();
    for (url, password, words) in [
        (format!("redis://{at}"), "", "set `REDISCLI_AUTH`"),
        (format!("redis://{at}"), "hunter3", "from `REDISCLI_AUTH`"),
        (format!("redis://hunter3@{at}"), "", "the text before `@`"),
        (format!("redis://:hunter3@{at}"), "hunter2", "rejected the user name or password"),
    ] {
        let error = open_with(&url, &[("REDISCLI_AUTH", password)]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied, "{url}: {error}");
        assert!(error.to_string().contains(words), "{url}: {error}");
        assert!(!format!("{error} {error:?}").contains("hunter"), "{error:?}");
    }
}

/// The server quotes the arguments of a command that it does not know.
#[tokio::test]
async fn an_unknown_hello_error_does_not_reveal_the_password() {
    let server = Server::builder().option("rename-command", "HELLO \"\"").start().unwrap();
    let error = try_open(&format!("redis://:hunter2@{}", server.addr())).await.unwrap_err();
    assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
}
