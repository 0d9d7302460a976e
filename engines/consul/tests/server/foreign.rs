//! Locks of other programs: `consul lock`, and clients that use the API in the same way.

use std::fs;
use std::process::{Child, Stdio};

use leasehold_core::{IfFree, Standing};
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::proxy::{Proxy, Way};

use crate::support::*;

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn consul_lock_excludes_leasehold_until_it_releases() {
    let server = Server::start().unwrap();
    let client = client(&server.url(), SHORT).await;
    let folder = leasehold_testkit::scratch().unwrap();
    let (held, done) = (folder.path().join("held"), folder.path().join("done"));
    let script = format!("touch {}; until [ -e {} ]; do sleep 0.05; done", held.display(), done.display());
    let mut theirs = consul_lock(&server, &script);
    until("consul lock holds", async || held.exists()).await;
    let mutex = client.mutex("m").unwrap();
    assert!(mutex.try_lock().await.if_free().unwrap().is_none());
    fs::write(&done, "").unwrap();
    drop(within("it is our turn", mutex.lock()).await.unwrap());
    assert!(theirs.wait().unwrap().success());
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn leasehold_excludes_consul_lock_until_it_releases() {
    let server = Server::builder().log_requests().start().unwrap();
    let client = client(&server.url(), SHORT).await;
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    let folder = leasehold_testkit::scratch().unwrap();
    let (done, held) = (folder.path().join("done"), folder.path().join("held"));
    // If `consul lock` gets the lock too early, the file `done` does not exist yet.
    let mut theirs = consul_lock(&server, &format!("[ -e {} ] && touch {}", done.display(), held.display()));
    let looked = |how| server.requests("GET", &format!("/v1/kv/m/.lock?{how}="));
    until("consul lock has looked", async || looked("wait") > 0).await;
    fs::write(&done, "").unwrap();
    guard.release().await.unwrap();
    assert!(theirs.wait().unwrap().success());
    assert!(looked("index") > 0 && held.exists(), "it has not waited for us");
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn a_foreign_lock_blocks_waiters_until_it_is_released() {
    let server = Server::start().unwrap();
    let session = server.session(10).unwrap();
    let take = format!("/v1/kv/m/.lock?acquire={session}&flags=3304740253564472344");
    assert_eq!(server.api("PUT", &take, "").unwrap().ok().unwrap().trim(), "true");
    let engine = open(&server.url()).await;
    let claim = claim("m", 1);
    assert_eq!(ahead(&engine.join_one(&claim).await), 1);
    assert!(engine.page("m").await.queues[0].claims[0].is_foreign());
    let hint = engine.hint(&claim);
    // The release keeps the key's flags, as Consul's own client does.
    server.api("PUT", &take.replace("acquire", "release"), "").unwrap().ok().unwrap();
    hint.await;
    token(&engine.refresh_one(&claim).await);
    let taken = server.api("PUT", &take, "").unwrap().ok().unwrap();
    assert_eq!(taken.trim(), "false", "ours keeps it out");
}

/// Another program's token is the index at which it acquired the lock.
#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn tokens_are_ordered_with_those_of_foreign_locks() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let (before, after) = (claim("m", 1), claim("m", 2));
    let first = token(&engine.join_one(&before).await).get();
    engine.release(&before).await;
    let session = server.session(10).unwrap();
    let take = format!("/v1/kv/m/.lock?acquire={session}&flags=3304740253564472344");
    assert_eq!(server.api("PUT", &take, "").unwrap().ok().unwrap().trim(), "true");
    let theirs = server.key("m/.lock").unwrap().unwrap()["ModifyIndex"].as_u64().unwrap();
    server.api("PUT", &take.replace("acquire", "release"), "").unwrap().ok().unwrap();
    let second = token(&engine.join_one(&after).await).get();
    assert!(first < theirs && theirs < second, "{first}, {theirs}, {second}");
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn readers_exclude_foreign_locks_until_the_last_one_releases() {
    let server = Server::start().unwrap();
    let (one, other) = (open(&server.url()).await, open(&server.url()).await);
    let (first, second) = (share("m", 1, (1, 9)), share("m", 2, (1, 9)));
    token(&one.join_one(&first).await);
    token(&other.join_one(&second).await);
    let session = server.session(10).unwrap();
    let take = || {
        let path = format!("/v1/kv/m/.lock?acquire={session}&flags=3304740253564472344");
        server.api("PUT", &path, "").unwrap().ok().unwrap().trim().to_owned()
    };
    assert_eq!(take(), "false");
    let create_index = || {
        let key = server.api("GET", "/v1/kv/m/.lock", "").unwrap().ok().unwrap();
        let at = key.find("\"CreateIndex\":").unwrap();
        key[at..].split(',').next().unwrap().to_owned()
    };
    let before = create_index();
    one.release(&first).await;
    assert_eq!(create_index(), before, "it must not be nobody's for a moment");
    assert_eq!(take(), "false", "the second still holds");
    assert!(matches!(other.refresh_one(&second).await, Standing::Held { .. }));
    other.release(&second).await;
    assert_eq!(take(), "true");
}

/// One shared holder's session holds the lock key. When it ends, another holder must get the key before other programs do.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a foreign client"]
async fn surviving_readers_reacquire_the_lock_key_of_a_dead_one() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let urls = [server.url(), server.url(), format!("consul://{}", proxy.addr())];
    let (mut engines, mut sessions) = (Vec::new(), Vec::new());
    for (id, url) in (1..).zip(urls) {
        let engine = open(&format!("{url}?lock_delay=2s")).await;
        token(&engine.join_one(&share("m", id, (1, 9))).await);
        let its = server.sessions().unwrap().into_iter().find(|session| !sessions.contains(session));
        sessions.push(its.unwrap());
        engines.push(engine);
    }
    assert_eq!(lock_session(&server, "m").as_ref(), Some(&sessions[0]));
    let theirs = server.session(3600).unwrap();
    let take = || {
        let path = format!("/v1/kv/m/.lock?acquire={theirs}&flags=3304740253564472344");
        server.api("PUT", &path, "").unwrap().ok().unwrap().trim().to_owned()
    };
    // The newest holder is cut off, but its session has not ended yet when the lock key moves to it.
    proxy.drop_way(Way::ToServer);
    for (dead, next) in [(0, 2), (2, 1)] {
        server.api("PUT", &format!("/v1/session/destroy/{}", sessions[dead]), "").unwrap().ok().unwrap();
        until("somebody has it", async || lock_session(&server, "m").is_some()).await;
        assert_eq!(lock_session(&server, "m").as_ref(), Some(&sessions[next]));
        assert_eq!(take(), "false", "it was let in beside those who still hold");
    }
    engines[1].release(&share("m", 2, (1, 9))).await;
    assert_eq!(take(), "true");
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn readers_reacquire_even_if_the_lock_delay_exceeds_their_ttl() {
    let server = Server::start().unwrap();
    let url = format!("{}?lock_delay=11s", server.url());
    let (one, other) = (client(&url, SHORT).await, client(&url, SHORT).await);
    let _dies = one.rwlock("m").unwrap().read().await.unwrap();
    let first = lock_session(&server, "m").unwrap();
    let stays = other.rwlock("m").unwrap().read().await.unwrap();
    server.api("PUT", &format!("/v1/session/destroy/{first}"), "").unwrap().ok().unwrap();
    until("somebody has it", async || lock_session(&server, "m").is_some()).await;
    assert!(lock_session(&server, "m") != Some(first) && stays.is_valid());
}

/// The key is overwritten once with a lock's flags, and once without, as by `consul kv put`.
#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn releasing_an_overwritten_lock_key_keeps_the_new_value() {
    let server = Server::start().unwrap();
    let (one, other) = (open(&server.url()).await, open(&server.url()).await);
    for (name, flags) in [("m", "3304740253564472344"), ("n", "0")] {
        let [first, second, third] = [1, 2, 3].map(|id| claim(name, id));
        token(&one.join_one(&first).await);
        for waits in [&second, &third] {
            ahead(&other.join_one(waits).await);
        }
        // The releasing client admits the second claim, whose own client has not reread the queue.
        let hint = other.hint(&second);
        one.release(&first).await;
        hint.await;
        let key = format!("/v1/kv/{name}/.lock");
        server.api("PUT", &format!("{key}?flags={flags}"), "theirs").unwrap().ok().unwrap();
        for claim in [&third, &second] {
            other.release(claim).await;
        }
        assert_eq!(server.api("GET", &format!("{key}?raw"), "").unwrap().ok().unwrap(), "theirs");
        assert_eq!(server.key(&format!("{name}/.lock")).unwrap().unwrap()["Flags"].to_string(), flags);
        assert_eq!((server.keys(&format!("{name}/")).unwrap().len(), lock_session(&server, name)), (1, None));
    }
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn a_holder_notices_and_releases_an_overwritten_lock_key() {
    let server = Server::start().unwrap();
    let client = client(&server.url(), SHORT).await;
    // The second lock keeps the session alive.
    let (lost, _other) =
        (client.mutex("m").unwrap().lock().await, client.mutex("other").unwrap().lock().await);
    server.api("PUT", "/v1/kv/m/.lock?flags=3304740253564472344", "theirs").unwrap().ok().unwrap();
    within("it is known to be lost", lost.unwrap().lost()).await;
    until("it is nobody's", async || lock_session(&server, "m").is_none()).await;
}

/// Starts `consul lock m SCRIPT`.
fn consul_lock(server: &Server, script: &str) -> Child {
    let mut command = server.ctl_command().unwrap();
    command.args(["lock", "m", script]).stdin(Stdio::null()).spawn().unwrap()
}
