//! Tries and withdrawals: what they write, and how many requests they take.

use leasehold_consul::Consul;
use leasehold_core::engine::Refusal;
use leasehold_core::{Claim, Engine, Hint, Standing};
use leasehold_testkit::consul::Consul as Server;

use crate::support::*;

const BUSY: Standing = Standing::Refused(Refusal::Busy);

async fn try_once(engine: &Consul, claim: &Claim) -> Standing {
    engine.try_claim(std::slice::from_ref(claim)).await.remove(0).unwrap()
}

/// The index of the server's last Raft entry, which a write advances even if it fails.
fn raft_index(server: &Server) -> u64 {
    let agent = server.api("GET", "/v1/agent/self", "").unwrap().ok().unwrap();
    let agent: serde_json::Value = serde_json::from_str(&agent).unwrap();
    agent["Stats"]["raft"]["last_log_index"].as_str().unwrap().parse().unwrap()
}

/// Waits until each session has created its notification key, after which an idle engine sends no transaction.
async fn all_listen(server: &Server) {
    let listens = |session: &String| server.key(&format!(".leasehold/{session}")).unwrap().is_some();
    until("all sessions listen", async || server.sessions().unwrap().iter().all(listens)).await;
}

#[tokio::test]
async fn a_refused_try_only_reads_and_opens_no_session() {
    let server = Server::start().unwrap();
    let (one, other) = (open_without_timers(&server.url()).await, open_without_timers(&server.url()).await);
    let claims = [claim("m", 1), share("s", 2, (1, 2)), share("s", 3, (1, 2))];
    one.join_all(&[&claims[..], &[share("rw", 4, (1, 9)), share("rw", 5, (9, 9))]].concat()).await;
    all_listen(&server).await;
    let state =
        || (server.api("GET", "/v1/kv/?recurse", "").unwrap().ok().unwrap(), server.sessions().unwrap());
    let before = state();
    // The server itself writes a few Raft entries after it starts, which would mask a single try. So make 60 tries, and
    // allow far fewer entries than that.
    let first = raft_index(&server);
    for round in 1..=20 {
        for refused in
            [claim("m", round * 10), share("s", round * 10 + 1, (1, 2)), share("rw", round * 10 + 2, (1, 9))]
        {
            assert_eq!(try_once(&other, &refused).await, BUSY);
        }
    }
    assert!(raft_index(&server) < first + 20);
    assert_eq!(state(), before);
}

#[tokio::test]
async fn a_try_respects_a_foreign_lock_and_keeps_its_key() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let session = server.session(3600).unwrap();
    let theirs = |verb: &str| {
        let path = format!("/v1/kv/m/.lock?{verb}={session}&flags=3304740253564472344");
        server.api("PUT", &path, "").unwrap().ok().unwrap().trim() == "true"
    };
    for (id, share_of) in [(10, (1, 1)), (20, (1, 9))] {
        assert!(theirs("acquire"));
        assert_eq!(try_once(&engine, &share("m", id, share_of)).await, BUSY);
        assert!(theirs("release"));
        let won = share("m", id + 1, share_of);
        token(&try_once(&engine, &won).await);
        assert!(!theirs("acquire"));
        engine.release(&won).await;
        assert_eq!(server.keys("m/").unwrap(), ["m/.lock"]);
    }
    // A waiter makes its last try before it has noticed the other program's release.
    assert!(theirs("acquire"));
    ahead(&engine.join_one(&claim("m", 30)).await);
    assert!(theirs("release"));
    token(&try_once(&engine, &claim("m", 30)).await);
}

#[tokio::test]
async fn a_try_during_the_lock_delay_is_refused_without_keys() {
    let server = Server::start().unwrap();
    let url = format!("{}?lock_delay=60s", server.url());
    let (one, other) = (open(&url).await, open(&url).await);
    token(&one.join_one(&claim("m", 1)).await);
    let waiter = claim("m", 2);
    ahead(&other.join_one(&waiter).await);
    let session = lock_session(&server, "m").unwrap();
    server.api("PUT", &format!("/v1/session/destroy/{session}"), "").unwrap().ok().unwrap();
    for refused in [waiter, claim("m", 3), share("m", 4, (1, 9))] {
        assert_eq!(try_once(&other, &refused).await, BUSY);
    }
    assert_eq!(server.keys("m/").unwrap(), [""; 0]);
}

/// The owner of the lock key may have read an empty queue just before the second reader joined. Its release, simulated
/// here by a conditional delete, must then fail.
#[tokio::test]
async fn admitting_a_reader_invalidates_a_release_in_flight() {
    let server = Server::start().unwrap();
    let (one, other) = (open(&server.url()).await, open(&server.url()).await);
    let first = token(&one.join_one(&share("m", 1, (1, 9))).await);
    let index = server.key("m/.lock").unwrap().unwrap()["ModifyIndex"].clone();
    token(&other.join_one(&share("m", 2, (1, 9))).await);
    let deleted = server.api("DELETE", &format!("/v1/kv/m/.lock?cas={index}"), "").unwrap().ok().unwrap();
    assert_eq!(deleted.trim(), "false");
    assert_eq!(other.page("m").await.queues[0].claims[0].token, Some(first));
}

#[tokio::test]
async fn withdrawals_take_one_request_and_permit_handoffs_two() {
    let server = Server::builder().log_requests().start().unwrap();
    let (one, other) = (open_without_timers(&server.url()).await, open_without_timers(&server.url()).await);
    let permit = |id| share("s", id, (1, 2));
    one.join_all(&[claim("m", 1), permit(2), permit(3)]).await;
    other.join_all(&[claim("m", 4), claim("m", 5), claim("m", 6), permit(7), permit(8)]).await;
    all_listen(&server).await;
    let before = server.requests("PUT", "/v1/txn");
    assert_eq!(try_once(&other, &claim("m", 4)).await, BUSY);
    other.release(&claim("m", 5)).await;
    one.release(&permit(3)).await;
    assert!(matches!(other.hint(&permit(7)).await, Hint::Held(_)));
    let sent = server.requests("PUT", "/v1/txn") - before;
    assert!(sent <= 4, "{sent} requests");
    assert_eq!((claim_count(&one, "m").await, claim_count(&one, "s").await), (2, 3));
}

#[tokio::test]
async fn a_pause_ends_with_the_next_handoff_or_withdrawal() {
    let server = Server::start().unwrap();
    let (one, other) = (open_without_timers(&server.url()).await, open_without_timers(&server.url()).await);
    let claims = [1, 2, 3, 4, 5].map(|id| claim("m", id));
    token(&one.join_one(&claims[0]).await);
    other.join_all(&claims[1..]).await;
    let pause = format!("/v1/kv/m/.leasehold/pause?acquire={}", server.session(3600).unwrap());
    server.api("PUT", &pause, "").unwrap().ok().unwrap();
    assert_eq!(try_once(&other, &claims[1]).await, BUSY);
    assert_eq!(server.key("m/.leasehold/pause").unwrap(), None);
    assert_eq!(server.api("PUT", &pause, "").unwrap().ok().unwrap().trim(), "true");
    one.release(&claims[0]).await;
    token(&try_once(&other, &claims[2]).await);
    assert_eq!(server.key("m/.leasehold/pause").unwrap(), None);
    // After a withdrawal, a release pauses the queue itself.
    assert_eq!(try_once(&other, &claims[3]).await, BUSY);
    other.release(&claims[2]).await;
    token(&other.refresh_one(&claims[4]).await);
    assert_eq!(server.keys("m/").unwrap(), ["m/.lock"]);
}
