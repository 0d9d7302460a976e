//! Candidates and followers while their engine is down, frozen or refusing.

use leasehold_testkit::events::until;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use nix::sys::signal::Signal;

use super::{SERVE, elect, term};
use crate::support::{Running, World};

const BEGIN: &str = "; retrying";
const END: &str = "the engine is reachable again";

fn follow(world: &World, url: &str) -> Running {
    Running::start(world.leasehold(&["leader", "e", "--follow", "--engine", url]))
}

#[test]
#[ignore = "needs redis"]
fn a_follower_waits_for_its_engine_and_reports_a_frozen_one() {
    let (world, server) = (World::new(), Redis::start().unwrap());
    server.kill().unwrap();
    // The engine's own timeout outlasts the test.
    let mut follower = follow(&world, &format!("{}?timeout=1h", server.url()));
    follower.says(BEGIN);
    server.restart().unwrap();
    assert!(follower.says("`e` has no leader").contains(END));
    server.pause().unwrap();
    follower.says("the engine did not answer within");
    server.resume().unwrap();
    follower.says(END);
    assert_eq!(follow(&world, &format!("{}?prefxi=a", server.url())).end().code(), 64);
}

#[test]
#[ignore = "needs redis"]
fn an_outage_that_outlasts_a_term_is_logged_once() {
    let (world, server) = (World::new(), Redis::start().unwrap());
    let mut steps = world.fifo("steps");
    let mut a = elect(&world, &["--ttl", "4s", "--engine", &server.url()], "a", SERVE);
    term(&steps.line(), "a");
    server.kill().unwrap();
    a.says(BEGIN);
    let during = a.says("standing again");
    server.restart().unwrap();
    let log = during + &a.says("leading `e`");
    assert_eq!((log.matches(BEGIN).count(), log.matches(END).count()), (0, 1), "{log}");
}

#[tokio::test]
#[ignore = "needs postgres"]
async fn refusals_end_only_a_candidate_that_is_denied_and_does_not_keep_trying() {
    let (world, server) = (World::new(), Postgres::start().unwrap());
    server.sql("create role app login superuser").unwrap();
    server.sql("create database app").unwrap();
    let url = format!("postgres://app@{}/app", server.addr());
    let refuse = |statement: &str| {
        server.sql(statement).unwrap();
        server.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'").unwrap();
    };
    let mut steps = world.fifo("steps");
    let mut follower = follow(&world, &url);
    follower.says("`e` has no leader");
    let leader = elect(&world, &["--engine", &url], "a", SERVE);
    term(&steps.line(), "a");
    let mut plain = elect(&world, &["--engine", &url], "b", SERVE);
    let mut patient = elect(&world, &["--engine", &url, "--keep-trying"], "c", SERVE);
    // A marker shows that the engine has accepted the candidate's claim.
    until("both candidates wait", async || {
        let shown = world.ran(&["show", "--json", "--engine", &url, "e#leasehold-queued"]).out;
        ["\"b\"", "\"c\""].iter().all(|address| shown.contains(address))
    })
    .await;

    refuse("alter database app allow_connections false");
    for process in [&mut plain, &mut patient, &mut follower] {
        process.says(BEGIN);
    }
    server.sql("alter database app allow_connections true").unwrap();
    for process in [&mut plain, &mut patient, &mut follower] {
        process.says(END);
    }

    refuse("alter role app nologin");
    assert_eq!(plain.end().code(), 69);
    assert_eq!(elect(&world, &["--engine", &url, "--keep-trying"], "d", SERVE).end().code(), 69);
    follower.says(BEGIN);
    server.sql("alter role app login").unwrap();
    follower.says(END);
    leader.signal(Signal::SIGTERM);
    term(&steps.line(), "c");
}

/// Such a standby waits in the server, and its renewals send nothing.
#[test]
#[ignore = "long: waits for slow polls"]
fn a_standby_on_postgres_advisory_locks_logs_an_outage() {
    let (world, server) = (World::new(), Postgres::start().unwrap());
    let url = server.url().replacen("postgres", "postgres+advisory", 1);
    let mut steps = world.fifo("steps");
    let _leader = elect(&world, &["--engine", &url], "a", SERVE);
    term(&steps.line(), "a");
    let mut standby = elect(&world, &["--engine", &url, "--verbose"], "b", SERVE);
    standby.says("queued for `e`");
    server.stop().unwrap();
    standby.says(BEGIN);
    server.restart().unwrap();
    standby.says(END);
}

#[test]
#[ignore = "needs redis"]
fn a_new_cause_of_an_outage_is_logged() {
    let (world, server) = (World::new(), Redis::start().unwrap());
    server.command(["acl", "setuser", "app", "on", ">secret", "~*", "&*", "+@all"]).unwrap();
    let (url, mut steps) = (server.url().replace("//", "//app:secret@"), world.fifo("steps"));
    let _leader = elect(&world, &["--engine", &server.url()], "a", SERVE);
    term(&steps.line(), "a");
    let mut standby = elect(&world, &["--engine", &url, "--keep-trying"], "b", SERVE);
    standby.says("`a` leads `e`");
    server.kill().unwrap();
    standby.says(BEGIN);
    server.restart().unwrap();
    standby.says("password");
}
