//! A master with replicas, behind a plain URL: what waits for them, and what happens if one is silent, slow, dead or false.

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use leasehold_core::engine::Refusal;
use leasehold_core::examine::Severity::Warning;
use leasehold_core::{Claim, Engine, Error, ErrorKind, Hint, Manner, Name, Outcome, Standing};
use leasehold_redis::Redis;
use leasehold_testkit::findings::Findings;
use leasehold_testkit::proxy::redis::{CROSS_SLOT, DYNAMIC_KEY, NOT_ALLOWED_KEY, Relay, Rule};
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::redis::{Builder, Redis as Server};

use crate::support::*;

/// A replica, and the link over which it follows its master.
struct Follower {
    server: Server,
    link: Proxy,
}

impl Follower {
    async fn of(master: &Server) -> Self {
        Self::of_kind(&Server::builder(), master).await
    }

    async fn of_kind(kind: &Builder, master: &Server) -> Self {
        let link = Proxy::before(master.addr(), 1).unwrap();
        let address = format!("127.0.0.1 {}", link.addr().port());
        let server = kind.clone().option("replicaof", &address).start().unwrap();
        master.ask("SET probe 1");
        server.await_in_sync().unwrap();
        until("it has the probe", async || server.get("probe").is_some()).await;
        master.ask("DEL probe");
        until("the replica follows", async || server.get("probe").is_none()).await;
        // Until the master shows an acknowledgement, the replica counts as loading, and may be dropped at once.
        let shown = format!("port={},state=online,offset=", server.addr().port());
        until("the master shows its offset", async || {
            let facts = master.ask("INFO replication");
            facts.text().split_once(&shown).is_some_and(|(_, offset)| !offset.starts_with('0'))
        })
        .await;
        Self { server, link }
    }

    fn is_named_by(&self, error: &Error) {
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown), "{error:?}");
        assert!(error.to_string().contains(&format!("the replica {}", self.server.addr())), "{error}");
    }
}

/// A long timeout, so that a round ends in time on a busy machine.
async fn engine(master: &Server) -> Redis {
    open(&format!("{}?timeout=4s", master.url())).await
}

/// How many `WAIT` commands the server has run.
fn waits(server: &Server) -> usize {
    let stats = server.ask("INFO commandstats");
    let calls = stats.text().split_once("cmdstat_wait:calls=").and_then(|(_, rest)| rest.split_once(','));
    calls.map_or(0, |(calls, _)| calls.parse().unwrap())
}

fn lists_slow_replicas(master: &Server) -> bool {
    master.keys().iter().any(|key| key.ends_with(".replicas"))
}

/// Whether a new process gets a lock with its first request.
async fn grants_at_once(master: &Server, id: u128) -> bool {
    engine(master).await.try_join(claim(&format!("new/{id}"), id)).await.is_ok()
}

#[tokio::test]
async fn a_master_without_replicas_gets_no_wait_until_one_attaches() {
    let master = Server::start().unwrap();
    let engine = engine(&master).await;
    next_token(&engine, "r", 1).await;
    assert_eq!(waits(&master), 0);
    let follower = Follower::of(&master).await;
    follower.link.hold_way(Way::ToClient);
    follower.is_named_by(&engine.try_join(claim("r", 2)).await.unwrap_err());
    follower.link.heal().unwrap();
    token(&ask(async || engine.try_join(claim("r", 2)).await).await);
    assert_eq!(follower.server.get("lock:r"), Some(hex(2)));

    follower.server.kill().unwrap();
    until("the master has noticed", async || master.ask("ROLE").list()[2].list().is_empty()).await;
    until("no round is left", async || {
        let before = waits(&master);
        next_token(&engine, "other", 3).await;
        waits(&master) == before
    })
    .await;
}

async fn only_what_a_failover_could_lose_waits(kind: &Builder) {
    let master = kind.start().unwrap();
    let (_healthy, follower) =
        (Follower::of_kind(kind, &master).await, Follower::of_kind(kind, &master).await);
    let (engine, name) = (engine(&master).await, Name::new("job").unwrap());
    let long = |name, id| Claim { ttl: LONG, ..claim(name, id) };
    for claim in [long("renewed", 1), long("released", 2)] {
        token(&engine.join_one(claim).await);
    }
    assert_eq!(master.keys().len(), 2, "a round leaves no key");
    follower.link.hold_way(Way::ToClient);
    let (jobs, renewed) = (engine.jobs().unwrap(), key("renewed", 1));
    let others = async {
        engine.release(&key("released", 2)).await;
        assert_eq!(ahead(&engine.join_one(claim("renewed", 6)).await), 1);
        let tried = engine.try_claim(&[claim("renewed", 7)]).await.remove(0);
        assert_eq!(tried.unwrap(), Standing::Refused(Refusal::Busy));
    };
    let (grant, renewal, record, ()) = tokio::join!(
        engine.try_join(claim("new", 5)),
        engine.try_refresh(&renewed, LONG),
        jobs.swap(&name, None, Some("ran")),
        others,
    );
    for error in [grant.err(), renewal.err(), record.err()] {
        follower.is_named_by(
            &error.unwrap_or_else(|| panic!("it did not wait: {}", master.ask("INFO replication"))),
        );
    }
}

/// Nobody repeats the end of a reservation, so it waits until the replica has it, or has been dropped.
#[tokio::test]
async fn a_revocation_and_an_eviction_outlast_a_late_replica() {
    let master = Server::start().unwrap();
    let (follower, engine) = (Follower::of(&master).await, engine(&master).await);
    for (id, manner) in [(1, Manner::Evict), (2, Manner::Revoke)] {
        let (name, is_ended) = (&format!("r{id}"), Cell::new(false));
        token(&engine.join_one(claim(name, id)).await);
        follower.link.hold_way(Way::ToClient);
        let ending = async {
            engine.try_leave(&key(name, id), manner).await.unwrap();
            is_ended.set(true);
        };
        let recovering = async {
            follower.is_named_by(&engine.try_join(claim("other", 9)).await.unwrap_err());
            assert!(!is_ended.get());
            follower.link.heal().unwrap();
        };
        join(ending, recovering).await;
    }
    assert_eq!(follower.server.get("lock:r1"), None);
    follower.server.pause().unwrap();
    engine.try_leave(&key("r2", 2), Manner::Evict).await.unwrap();
}

#[tokio::test]
async fn with_wait_replicas_an_end_succeeds_although_too_few_answer() {
    let master = Server::start().unwrap();
    let plain = engine(&master).await;
    let counting = open(&format!("{}?wait_replicas=1&timeout=4s", master.url())).await;
    for (id, manner) in [(1, Manner::Evict), (2, Manner::Revoke)] {
        let name = &format!("r{id}");
        token(&plain.join_one(claim(name, id)).await);
        let before = waits(&master);
        counting.try_leave(&key(name, id), manner).await.unwrap();
        assert!(waits(&master) > before, "it did not wait");
    }
    assert_eq!(master.get("lock:r1"), None);
}

#[tokio::test]
async fn grants_renewals_and_records_wait_but_releases_and_refusals_do_not() {
    only_what_a_failover_could_lose_waits(&Server::builder()).await;
}

/// From Redis 7.2 on, `WAIT` ignores the writes of other connections.
#[tokio::test]
#[ignore = "long: needs other versions of Redis"]
async fn other_versions_wait_too() {
    for kind in Builder::other_versions() {
        only_what_a_failover_could_lose_waits(&kind).await;
    }
}

#[tokio::test]
async fn a_waiter_polls_for_its_grant_whoever_releases() {
    let master = Server::start().unwrap();
    let follower = Follower::of(&master).await;
    let (own, other) = (engine(&master).await, engine(&master).await);
    for (holder, id) in [(&own, 10), (&other, 20)] {
        let name = &format!("r{id}");
        token(&holder.join_one(claim(name, id)).await);
        assert_eq!(ahead(&own.join_one(claim(name, id + 1)).await), 1);
        let mut hints = own.watch(&key(name, id + 1));
        follower.link.hold_way(Way::ToClient);
        holder.release(&key(name, id)).await;
        assert_eq!(within("it is notified", hints.next()).await, Some(Hint::Look));
        follower.is_named_by(&own.try_refresh(&key(name, id + 1), LONG).await.unwrap_err());
        follower.link.heal().unwrap();
        ask(async || own.try_join(claim(name, id + 1)).await).await;
    }
}

#[tokio::test]
async fn concurrent_grants_share_their_waits() {
    let master = Server::start().unwrap();
    let (follower, engine) = (Follower::of(&master).await, engine(&master).await);
    next_token(&engine, "first", 1).await;
    let before = waits(&master);
    let claims: Vec<_> = (0..200).map(|nth| claim(&format!("r{nth}"), 100 + nth)).collect();
    join_all(claims.iter().map(async |claim| token(&engine.join_one(claim).await))).await;
    assert_eq!(follower.server.keys().iter().filter(|key| key.starts_with("lock:")).count(), 200);
    assert!(waits(&master) - before < 50, "{}", waits(&master) - before);
}

#[tokio::test]
async fn a_silent_replica_delays_grants_once_and_costs_no_holder_its_lock() {
    let master = Server::start().unwrap();
    let follower = Follower::of(&master).await;
    let (engine, holder) = (engine(&master).await, client(&master.url(), 6 * SECOND).await);
    let guard = holder.mutex("held").unwrap().lock().await.unwrap();
    follower.server.pause().unwrap();
    follower.is_named_by(&engine.try_join(claim("r", 1)).await.unwrap_err());
    token(&ask(async || engine.try_join(claim("r", 1)).await).await);
    assert!(grants_at_once(&master, 2).await && guard.is_valid());
    Findings::of(&engine).await.has("replication", Warning, "is behind");

    follower.server.resume().unwrap();
    until("the replica has caught up", async || follower.server.get("lock:new/2").is_some()).await;
    // A round that ran while it was catching up may have listed it as slow, and only a later round takes that back.
    until("a round has found it live", async || {
        let is_live = || master.ask("INFO replication").text().contains("lag=0");
        is_live() && engine.try_join(claim("again", 4)).await.is_ok() && !lists_slow_replicas(&master)
    })
    .await;
    Findings::of(&engine).await.passes(&["replication"]);
    follower.link.hold_way(Way::ToClient);
    assert!(!grants_at_once(&master, 3).await, "it counts again");
}

#[tokio::test]
async fn a_replica_that_answers_but_stays_behind_is_dropped_for_all_until_it_recovers() {
    let master = Server::start().unwrap();
    let (follower, engine) = (Follower::of(&master).await, engine(&master).await);
    let is_listed = || lists_slow_replicas(&master);
    follower.link.delay(3 * SECOND, Duration::ZERO);
    follower.is_named_by(&engine.try_join(claim("r", 1)).await.unwrap_err());
    token(&ask(async || engine.try_join(claim("r", 1)).await).await);
    assert!(is_listed() && grants_at_once(&master, 2).await);
    follower.link.heal().unwrap();
    until("it is live again", async || engine.try_join(claim("again", 3)).await.is_ok() && !is_listed())
        .await;
    follower.link.hold_way(Way::ToClient);
    follower.is_named_by(&engine.try_join(claim("s", 4)).await.unwrap_err());
}

#[tokio::test]
async fn a_backup_tool_is_no_replica() {
    let master = Server::start().unwrap();
    let mut tool = TcpStream::connect(master.addr()).unwrap();
    tool.write_all(b"SYNC\r\n").unwrap();
    tool.read_exact(&mut [0; 20]).unwrap();
    until("the tool is online", async || master.ask("INFO replication").text().contains("state=online"))
        .await;
    assert!(grants_at_once(&master, 1).await);
    let follower = Follower::of(&master).await;
    follower.link.hold_way(Way::ToClient);
    follower.is_named_by(&engine(&master).await.try_join(claim("r", 2)).await.unwrap_err());
}

#[tokio::test]
async fn nothing_waits_if_the_url_or_the_server_rules_it_out() {
    let master = Server::builder()
        .user("default", "on nopass ~* &* +@all")
        .user("app", "on >secret ~* &* +@all -wait");
    let renamed = Server::builder().option("rename-command", "WAIT \"\"");
    for (kind, login, options) in
        [(&master, "", "?wait_replicas=0"), (&master, "app:secret@", ""), (&renamed, "", "")]
    {
        let master = kind.start().unwrap();
        let follower = Follower::of(&master).await;
        follower.link.hold_way(Way::ToClient);
        let engine = open(&format!("redis://{login}{}{options}", master.addr())).await;
        assert!(engine.info().warnings.concat().contains("asynchronous replica"));
        token(&engine.try_join(claim("r", 1)).await.unwrap());
    }
}

#[tokio::test]
async fn a_full_server_and_one_without_a_spare_connection_still_confirm() {
    let master = Server::start().unwrap();
    let (follower, engine) = (Follower::of(&master).await, engine(&master).await);
    let mut operator = master.connect().unwrap();
    operator.command(["CONFIG", "SET", "maxclients", "1"]).unwrap();
    token(&engine.join_one(Claim { ttl: LONG, ..claim("r", 1) }).await);
    assert_eq!(follower.server.get("lock:r"), Some(hex(1)));
    operator.command(["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    token(&ask(async || engine.try_refresh(&key("r", 1), 2 * LONG).await).await);
    assert!(follower.server.pttl("lock:r") > 3_600_001);
}

/// The roles change twice, so that the client's connection stays open and leads to a master again.
#[tokio::test]
async fn a_failover_starts_a_pause_only_if_it_has_lost_a_hold() {
    for is_lossy in [false, true] {
        let master = Server::start().unwrap();
        let follower = Follower::of(&master).await;
        let options = if is_lossy { "?wait_replicas=0" } else { "" };
        let holder = open(&format!("{}{options}", master.url())).await;
        // The token counter is then on the replica.
        next_token(&engine(&master).await, "r", 1).await;
        if is_lossy {
            follower.link.hold_way(Way::ToClient);
        }
        token(&holder.join_one(Claim { ttl: LONG, ..claim("r", 2) }).await);
        if !is_lossy {
            engine(&master).await.try_leave(&key("r", 2), Manner::Evict).await.unwrap();
        }
        follower.server.ask("REPLICAOF NO ONE");
        master.ask(&format!("REPLICAOF 127.0.0.1 {}", follower.server.port()));
        master.await_in_sync().unwrap();
        master.ask("REPLICAOF NO ONE");
        assert_eq!(ask(async || holder.try_refresh(&key("r", 2), LONG).await).await, Standing::Gone);
        let is_paused = || master.pttl("leasehold:{off}:lock:") > 0;
        until("the check has ended", async || is_paused() == is_lossy).await;
        let tried = ask(async || holder.try_claim(&[claim("r", 3)]).await.remove(0)).await;
        assert_eq!(tried == Standing::Refused(Refusal::Busy), is_lossy);
    }
}

/// A new replication id stands for another server, to which a proxy has switched.
#[tokio::test]
async fn a_round_that_another_master_answers_confirms_nothing() {
    let master = Server::builder().option("enable-debug-command", "yes").start().unwrap();
    let follower = Follower::of(&master).await;
    let engine = open(&format!("{}?timeout=12s", master.url())).await;
    follower.link.hold_way(Way::ToClient);
    let switching = async {
        until("both are stored", async || master.get("lock:r").and(master.get("lock:s")).is_some()).await;
        master.ask("DEBUG CHANGE-REPL-ID");
    };
    let (first, second, ()) =
        tokio::join!(engine.try_join(claim("r", 1)), engine.try_join(claim("s", 2)), switching);
    for error in [first.unwrap_err(), second.unwrap_err()] {
        assert!(error.to_string().contains("another server"), "{error}");
    }
}

#[tokio::test]
async fn grants_wait_behind_each_hosted_rule_that_shows_scripts_the_replicas() {
    let sharded = [Rule::OneSlot(CROSS_SLOT), Rule::DeclaredKeys(DYNAMIC_KEY), Rule::LastHashTag];
    let hidden = [Rule::NotInScripts("INFO")];
    for (rules, waits) in
        [(&sharded[..], true), (&[Rule::DeclaredWrites(NOT_ALLOWED_KEY)], true), (&hidden, false)]
    {
        let master = Server::start().unwrap();
        let (follower, relay) = (Follower::of(&master).await, Relay::before(master.addr()).await.unwrap());
        rules.iter().for_each(|rule| relay.play(*rule));
        let engine = open(&format!("redis://{}?timeout=4s", relay.addr())).await;
        assert_eq!(engine.info().warnings.concat().contains("hides its replicas"), !waits, "{rules:?}");
        next_token(&engine, "r", 1).await;
        follower.link.hold_way(Way::ToClient);
        assert_eq!(engine.try_join(claim("r", 2)).await.is_err(), waits, "{rules:?}");
    }
}
