//! Invalid input and unusable servers: checks the error messages, and that nothing is changed on the server.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join;
use leasehold_core::{Claim, Engine, Error, ErrorKind, Hint, Manner, Name, Outcome, Query};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

/// Checks that the failed request was not applied, and returns the error's text without the parts that differ between
/// runs.
fn not_applied_text(server: &Server, error: &Error) -> String {
    assert_eq!(error.outcome(), Outcome::NotApplied, "{error:?}");
    stable_text(server, error)
}

fn stable_text(server: &Server, error: &Error) -> String {
    format!("{}: {error}", error.kind())
        .replace(&server.addr().to_string(), "SERVER")
        .replace(&server.folder().display().to_string(), "FOLDER")
}

/// Checks that connecting to `url` fails, and returns the error's text.
async fn refused(server: &Server, url: &str) -> String {
    let error = try_open(url).await.map(drop).expect_err(url);
    not_applied_text(server, &error)
}

#[tokio::test]
async fn a_key_of_another_type_is_reported_and_unchanged() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let mut all = Vec::new();
    for (kind, make) in [
        ("hash", "HSET lock:r a 1"),
        ("list", "RPUSH lock:r a"),
        ("set", "SADD lock:r a"),
        ("zset", "ZADD lock:r 1 a"),
        ("stream", "XADD lock:r 1-1 a 1"),
    ] {
        server.ask("DEL lock:r");
        server.ask(make);
        let before = server.ask("DUMP lock:r");
        let mutex = engine.try_join(claim("r", 1)).await.unwrap_err();
        all.push(not_applied_text(&server, &mutex));
        let permit = engine.try_join(share("r", 1, (1, 3))).await.unwrap_err();
        let refresh = engine.try_refresh(&key("r", 1), SECOND).await.unwrap_err();
        let leave = engine.try_leave(&key("r", 1), Manner::Release).await.unwrap_err();
        for error in [mutex, permit, refresh, leave] {
            assert_eq!(
                (error.kind(), error.outcome()),
                (ErrorKind::Refused, Outcome::NotApplied),
                "{kind}: {error:?}"
            );
        }
        // No leasehold claim has been stored.
        let page = engine.inspect(Query::exactly(&Name::new("r").unwrap()), None).await.unwrap();
        assert!(page.queues.is_empty());
        assert_eq!((server.ask("DUMP lock:r"), server.pttl("lock:r")), (before, -1));
        assert_eq!(server.keys(), ["lock:r"]);
    }
    insta::assert_debug_snapshot!(all);
}

#[tokio::test]
async fn one_bad_key_does_not_fail_the_others() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    server.ask("HSET lock:bad a 1");
    let standings = engine.join(&[claim("a", 1), claim("bad", 2), claim("b", 3)]).await;
    assert_eq!([0, 1, 2].map(|at: usize| standings[at].is_ok()), [true, false, true]);
    let asks = [("a", 1), ("bad", 2), ("b", 3)].map(|(name, id)| leasehold_core::Refresh {
        claim: key(name, id),
        ttl: LONG,
        raise: None,
    });
    let standings = engine.refresh(&asks).await;
    assert_eq!([0, 1, 2].map(|at: usize| standings[at].is_ok()), [true, false, true]);
    let error = standings[1].as_ref().unwrap_err();
    assert!(error.to_string().contains("`lock:bad` is a hash"), "{error:?}");
}

#[tokio::test]
async fn bad_logins_and_missing_permissions_are_explained() {
    let server = Server::builder()
        .user("default", "off")
        .user("weak", "on >secret ~other:* &* +@all")
        .user("mute", "on >secret ~* resetchannels +@all")
        .user("poor", "on >secret ~* &* +@all -@scripting")
        .start()
        .unwrap();
    let (at, mut all) = (server.addr(), Vec::new());
    all.push(refused(&server, &format!("redis://{at}")).await);
    all.push(refused(&server, &format!("redis://weak:wrong@{at}")).await);
    all.push(refused(&server, &format!("redis://nobody:secret@{at}")).await);
    all.push(refused(&server, &format!("redis://mute:secret@{at}")).await);
    for user in ["weak", "poor"] {
        let engine = open(&format!("redis://{user}:secret@{at}")).await;
        let error = engine.try_join(claim("r", 1)).await.unwrap_err();
        all.push(not_applied_text(&server, &error));
    }
    assert_eq!(server.keys(), [""; 0]);
    let server = Server::builder().password("secret").start().unwrap();
    all.push(refused(&server, &format!("redis://{}", server.addr())).await);
    all.push(refused(&server, &format!("redis://:wrong@{}", server.addr())).await);
    // Removes the server's own message in parentheses, because it differs between versions.
    let redact = |text: &String| match text.split_once("denies this request (").zip(text.split_once("); ")) {
        Some(((before, _), (_, after))) => format!("{before}denies this request (…); {after}"),
        None => text.clone(),
    };
    insta::assert_debug_snapshot!(all.iter().map(redact).collect::<Vec<_>>());
}

#[tokio::test]
async fn an_unknown_database_is_refused() {
    let server = Server::start().unwrap();
    insta::assert_snapshot!(refused(&server, &format!("{}/16", server.url())).await);
}

#[tokio::test]
async fn connecting_to_a_replica_is_refused() {
    let master = Server::start().unwrap();
    let replica = Server::builder().replica_of(&master).start().unwrap();
    let refused = refused(&replica, &replica.url()).await;
    insta::assert_snapshot!(refused.replace(&master.addr().to_string(), "MASTER"));
}

#[tokio::test]
async fn a_loading_server_is_unavailable() {
    let server = Server::builder()
        .option("key-load-delay", "1000")
        .option("loading-process-events-interval-bytes", "1024")
        .start()
        .unwrap();
    server.command(["EVAL", "for n = 1, 20000 do redis.call('SET', n, n) end", "0"]).unwrap();
    server.ask("SAVE");
    server.kill().unwrap();
    server.launch().unwrap();
    let mut why = None;
    until("it listens, and loads", async || {
        why = match try_open(&server.url()).await {
            Ok(engine) => engine.try_join(claim("r", 1)).await.err(),
            Err(error) => Some(error).filter(|error| !error.to_string().contains("refused")),
        };
        why.is_some()
    })
    .await;
    insta::assert_snapshot!(not_applied_text(&server, &why.unwrap()));
}

#[tokio::test]
async fn a_full_server_refuses_only_new_locks() {
    let server = Server::builder().option("maxmemory-policy", "noeviction").start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("held", 1)).await);
    token(&engine.join_one(claim("waited", 2)).await);
    engine.join_one(claim("waited", 3)).await;
    server.ask("CONFIG SET maxmemory 1");
    let error = engine.try_join(claim("r", 1)).await.unwrap_err();
    insta::assert_snapshot!(not_applied_text(&server, &error));
    token(&engine.look(&key("held", 1)).await);
    // A release still works, and frees memory.
    engine.release(&key("held", 1)).await;
    assert_eq!(server.get("lock:held"), None);
    server.ask("CONFIG SET maxmemory 0");
    token(&engine.join_one(claim("r", 1)).await);
    token(&engine.look(&key("waited", 2)).await);
}

#[tokio::test]
async fn a_join_refused_for_memory_notifies_no_waiter() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    server.ask("SET lock:r somebody");
    assert_eq!(ahead(&engine.join_one(claim("r", 1)).await), 1);
    assert_eq!(ahead(&engine.join_one(claim("r", 2)).await), 2);
    let mut hints = engine.watch(&key("r", 1));
    server.ask("DEL lock:r");
    server.ask("CONFIG SET maxmemory 1");
    server.ask("CONFIG RESETSTAT");
    engine.try_join(claim("r", 2)).await.unwrap_err();
    let stats = server.ask("INFO commandstats");
    assert!(!stats.text().contains("cmdstat_publish:"), "the first is told that it holds");
    server.ask("CONFIG SET maxmemory 0");
    assert_eq!(ahead(&engine.look(&key("r", 2)).await), 1);
    let hint = within("the first is told", hints.next()).await;
    assert_eq!(hint, Some(Hint::Held(token(&engine.look(&key("r", 1)).await))));
}

#[tokio::test]
async fn a_release_succeeds_on_a_full_server_despite_concurrent_joins() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("r", 1)).await);
    assert_eq!(ahead(&engine.join_one(claim("r", 2)).await), 1);
    server.ask("CONFIG SET maxmemory 1");
    let (left, joined) =
        join(engine.try_leave(&key("r", 1), Manner::Release), engine.try_join(claim("r", 3))).await;
    left.unwrap();
    assert_eq!(joined.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(server.get("lock:r"), Some(hex(2)));
}

#[tokio::test]
async fn too_few_replicas_cause_a_warning_and_no_grant() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?wait_replicas=2&timeout=200ms", server.url())).await;
    insta::assert_debug_snapshot!(engine.info().warnings);
    let error = engine.try_join(claim("r", 1)).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown), "{error:?}");
    // The leave is retried, because on a busy machine the server itself may exceed the timeout, and the engine then
    // reconnects first.
    until("it is left", async || engine.try_leave(&key("r", 1), Manner::Release).await.is_ok()).await;
    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test]
async fn an_unreachable_server_is_unavailable() {
    let server = Server::builder().tls().unwrap().start().unwrap();
    let (socket, ca) = (server.socket(), server.certificates().unwrap().authority());
    server.kill().unwrap();
    let mut all = Vec::new();
    for url in [
        format!("redis://{}", server.addr()),
        format!("{}?ca={}", server.url(), ca.display()),
        format!("redis+unix:{}", socket.display()),
        format!("redis+unix:{}", server.folder().join("none.sock").display()),
    ] {
        let error = try_open(&url).await.map(drop).expect_err(&url);
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
        all.push(stable_text(&server, &error));
    }
    insta::assert_debug_snapshot!(all);
}

#[tokio::test]
async fn mismatched_plain_and_encrypted_settings_are_explained() {
    let start = || Server::builder().tls().unwrap().start().unwrap();
    let (server, other, plain) = (start(), start(), Server::start().unwrap());
    let tls = server.url();
    let ca = |server: &Server| server.certificates().unwrap().authority().display().to_string();
    let encrypted = format!("rediss://{}?ca={}&timeout=1s", plain.addr(), ca(&server));
    let error = try_open(&encrypted).await.map(drop).expect_err(&encrypted);
    let mut all = vec![stable_text(&plain, &error)];
    for url in [
        format!("{}?timeout=1s", tls.replace("rediss:", "redis:")),
        format!("{tls}?ca={}", ca(&other)),
        tls.clone(),
        format!("{tls}?ca={}/none.pem", server.folder().display()),
        format!("{tls}?ca={}/redis.conf", server.folder().display()),
    ] {
        let error = try_open(&url).await.map(drop).expect_err(&url);
        all.push(stable_text(&server, &error));
    }
    server.ask("CONFIG SET tls-auth-clients yes");
    let error = match try_open(&format!("{tls}?ca={}", ca(&server))).await {
        Ok(engine) => engine.try_join(claim("r", 1)).await.unwrap_err(),
        Err(error) => error,
    };
    all.push(stable_text(&server, &error));
    insta::assert_debug_snapshot!(all);
}

#[tokio::test]
async fn a_ttl_is_accepted_only_within_the_limits() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let locks = leasehold_core::Client::new(engine.clone()).unwrap();
    let short = locks.mutex("r").unwrap().ttl(Duration::from_millis(10)).lock().await.unwrap_err();
    assert_eq!(short.kind(), ErrorKind::InvalidInput);
    insta::assert_snapshot!(short);
    // The longest TTL that the engine advertises is accepted, and gives the key a valid expiry.
    let longest = engine.info().ttl_max;
    token(&engine.join_one(Claim { ttl: longest, ..claim("r", 1) }).await);
    assert!(server.pttl("lock:r") > 0);
    assert_eq!(ahead(&engine.join_one(Claim { ttl: longest, ..claim("r", 2) }).await), 1);
    assert!(server.pttl("lock:r") > 0);
}
